//! `fulmar top`: the live page in a terminal.

mod screen;

use std::io::{self, IsTerminal};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;
use std::{process, thread};

use clap::Args;
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, KeyCode, KeyModifiers};
use ratatui::crossterm::{ExecutableCommand, cursor};
use serde_json::Value;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use self::screen::Screen;
use crate::node::{Node, NodeError};
use crate::tool::{Ending, Target};

const REFRESH: Duration = Duration::from_secs(1);
const REPLY_MAX: Duration = Duration::from_secs(10);
/// How long it waits for a key before it looks for news.
const POLL: Duration = Duration::from_millis(200);

#[derive(Args)]
pub(crate) struct Arguments {
    /// Show only this node, and not its whole cluster
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    target: Target,
}

impl Arguments {
    pub(crate) fn run(self) -> Result<Ending, Box<dyn std::error::Error>> {
        if !io::stdout().is_terminal() {
            return Err(
                "top needs a terminal; OVERVIEW and /-/overview have its figures as JSON".into(),
            );
        }
        let mut node = None;
        let screen = Screen::new(self.fetch(&mut node)?);
        let (sender, news) = sync_channel(1);
        // A node that hangs must not keep the keys from working.
        thread::spawn(move || {
            while sender.send(self.fetch(&mut node)).is_ok() {
                thread::sleep(REFRESH);
            }
        });
        exit_at_signal()?;
        let shown = show(&mut ratatui::try_init()?, screen, &news);
        ratatui::restore();
        Ok(shown.map(|()| Ending::Well)?)
    }

    /// After a failure it connects again.
    fn fetch(&self, kept: &mut Option<Node>) -> Result<Value, NodeError> {
        let mut node = kept.take().map_or_else(|| self.target.connect(), Ok)?;
        let text: String = node.query(
            &["OVERVIEW", "LOCAL"][..=usize::from(self.local)],
            REPLY_MAX,
        )?;
        let overview = serde_json::from_str(&text).map_err(|_| node.unknown());
        *kept = Some(node);
        overview
    }
}

/// A thread waits for the signal, since reading a key never returns once the terminal is closed.
fn exit_at_signal() -> io::Result<()> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM])?;
    thread::spawn(move || {
        signals.forever().next();
        // The lock keeps the screen from being drawn again.
        let mut out = io::stdout().lock();
        let _ = ratatui::try_restore();
        let _ = out.execute(cursor::Show);
        process::exit(0);
    });
    Ok(())
}

fn show(
    terminal: &mut DefaultTerminal,
    mut screen: Screen,
    news: &Receiver<Result<Value, NodeError>>,
) -> io::Result<()> {
    loop {
        news.try_iter()
            .for_each(|overview| screen.update(overview.map_err(|error| error.to_string())));
        terminal.draw(|frame| screen.draw(frame))?;
        let Some(key) = event::poll(POLL)?
            .then(event::read)
            .transpose()?
            .and_then(|event| event.as_key_press_event())
        else {
            continue;
        };
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => break,
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => break,
            KeyCode::Tab | KeyCode::Right => screen.turn(1),
            KeyCode::BackTab | KeyCode::Left => screen.turn(-1),
            KeyCode::Down => screen.scroll(1),
            KeyCode::Up => screen.scroll(-1),
            KeyCode::Char('s') => screen.sort_by_next(),
            _ => {}
        }
    }
    Ok(())
}
