//! `fulmar drop`.

use std::error::Error;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::Args;

use crate::line::{Line, bar};
use crate::tool::{Ending, Target};

/// One for each percent.
const PARTS_COUNT: u64 = 100;
/// A part ends by itself if it makes no progress.
const PART_MAX: Duration = Duration::from_hours(1);

#[derive(Args)]
pub(crate) struct Arguments {
    /// Pattern as for KEYS, such as 'user:*:cart'; to match a prefix, end it with *
    pattern: OsString,
    /// Only count the keys
    #[arg(long)]
    dry_run: bool,
    /// Allow a pattern that begins with *, and so may match all keys
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
}

impl Arguments {
    pub(crate) fn run(&self) -> Result<Ending, Box<dyn Error>> {
        if self.pattern.as_bytes().starts_with(b"*") && !self.dry_run && !self.force {
            return Err("a pattern that begins with * matches keys of any prefix; count them with --dry-run, then use --force".into());
        }
        let (mut node, mut line, mut count) = (self.target.connect()?, Line::new()?, 0);
        let (mut ending, lacked_quorum) = (Ok(Ending::Well), node.lacks_quorum());
        for part in 0..PARTS_COUNT {
            if line.is_terminal {
                line.show(format!("{}, {count} keys", bar(part, PARTS_COUNT)));
            }
            let mut command = redis::cmd("DELMATCH");
            command
                .arg(self.pattern.as_bytes())
                .arg("PART")
                .arg(part)
                .arg(PARTS_COUNT)
                .arg(self.dry_run.then_some("DRYRUN"));
            match node.execute::<u64>(&command, PART_MAX) {
                Ok(more) => count += more,
                Err(error) => ending = Err(error),
            }
            if line.interrupted.load(Ordering::Relaxed) {
                ending = Ok(Ending::Interrupted);
            }
            if !matches!(ending, Ok(Ending::Well)) {
                break;
            }
        }
        let is_whole = matches!(ending, Ok(Ending::Well));
        if is_whole && line.is_terminal {
            line.show(bar(1, 1));
        }
        line.end();
        let verb = if self.dry_run {
            "would drop"
        } else {
            "dropped"
        };
        outln!(
            "{verb} {count} keys{}",
            if is_whole { "" } else { " so far" }
        );
        if is_whole && (lacked_quorum || node.lacks_quorum()) {
            errln!(
                "fulmar: {} has had no quorum, so some keys may be missed or come back; run this again once it has one",
                node.address()
            );
            return Ok(Ending::Unwell);
        }
        Ok(ending?)
    }
}
