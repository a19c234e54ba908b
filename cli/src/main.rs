//! `fulmar`: the server's command line.
#![deny(clippy::print_stdout, clippy::print_stderr)]

#[macro_use]
mod output;

mod cluster;
mod drop;
mod line;
mod log;
mod migrate;
mod node;
mod notify;
mod ping;
mod plan;
#[cfg(test)]
mod reference;
mod restart;
mod settings;
mod share;
mod size;
mod tool;
mod top;

use std::env;
use std::error::Error;
use std::ffi::OsString;
use std::io::{Write, stdout};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use fulmar::{hidden, manual};
use fulmar_server::machine::Granted;
use fulmar_server::{Losses, Server, Shutdown, Summary};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::Signals;

use crate::log::{Format, Log};
use crate::settings::{Reloader, Settings, defaults};

/// The exit code of a node that stopped without handing over all its keys.
const GAVE_UP: u8 = 4;
/// That of a node that could not write its last snapshot, or the rules of its shares.
const NOT_SAVED: u8 = 5;
/// That of a node whose place another process has taken.
const SUPERSEDED: u8 = 6;

/// A distributed in-memory cache. With no command, runs a server with default settings.
#[derive(Parser)]
#[command(version, about)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Serve RESP and HTTP until SIGTERM or SIGINT; a second signal exits without waiting for the cluster or a snapshot. SIGHUP
    /// reloads the configuration file.
    Serve(Box<Settings>),
    /// Inspect or manage a running cluster.
    Cluster(cluster::Arguments),
    /// Copy the keys of an RDB file or a running Redis, Valkey or memcached into Fulmar; exit with 1 if keys were left out.
    Import(migrate::Import),
    /// Copy all keys to an RDB file, or to a running Redis or Valkey; exit with 1 if keys were left out.
    Export(migrate::Export),
    /// Convert a redis.conf, sentinel.conf or memcached.conf to a Fulmar configuration file on stdout; exit with 1 if some lines need your decision.
    Convert {
        /// Redis, Valkey, Sentinel or memcached configuration file
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Delete the keys that match a pattern, on all nodes.
    Drop(drop::Arguments),
    /// Manage shares: groups of keys with their own memory limits and eviction policy.
    #[command(subcommand)]
    Share(share::Action),
    /// Show a live view of traffic, memory, key prefixes and nodes.
    Top(top::Arguments),
    /// Estimate how many nodes a workload needs.
    Plan(plan::Arguments),
    /// Check whether a server responds; exit with 0 if it does, or with 3 if it is unreachable or replies with an error other than LOADING.
    Ping(ping::Arguments),
    /// Print a shell completion script.
    Completions {
        /// Shell to generate completions for
        shell: Shell,
    },
    /// Generate manual pages.
    Man {
        /// Output directory, such as ~/.local/share/man/man1
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

impl Arguments {
    /// Parses a command line and the environment, or exits.
    fn read(words: impl IntoIterator<Item = OsString>) -> Self {
        let serve = |serve: clap::Command| serve.mut_args(ignore_service_link);
        let matches = Self::command()
            .mut_subcommand("serve", serve)
            .get_matches_from(words);
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }
}

/// Kubernetes and Docker set `NAME_PORT=tcp://...` for each service that a container can reach. That is no setting.
fn ignore_service_link(flag: Arg) -> Arg {
    let name = flag.get_env().and_then(|name| name.to_str());
    let value = name
        .filter(|name| name.ends_with("_PORT"))
        .and_then(|name| env::var(name).ok());
    let is_link = |value: String| {
        ["tcp://", "udp://", "sctp://"]
            .iter()
            .any(|scheme| value.starts_with(scheme))
    };
    match value.is_some_and(is_link) {
        true => flag.env(None),
        false => flag,
    }
}

/// Only wrong underscores count, as in Redis's `maxmemory`. Containers get many other variables that begin with `FULMAR_`.
fn warn_of_misspelt_variables() {
    let command = Arguments::command();
    let flags =
        (command.find_subcommand("serve").into_iter()).flat_map(clap::Command::get_arguments);
    let given = Vec::from_iter(env::vars_os().filter_map(|(name, _)| name.into_string().ok()));
    for right in flags.filter_map(|flag| flag.get_env()?.to_str()) {
        let is_wrong =
            |name: &&String| *name != right && name.replace('_', "") == right.replace('_', "");
        for wrong in given.iter().filter(is_wrong) {
            tracing::warn!("the variable {wrong} is ignored; did you mean {right}?");
        }
    }
}

fn main() -> ExitCode {
    let code = run();
    let Some(error) = output::failure() else {
        return code;
    };
    errln!("fulmar: cannot print the result: {error}");
    ExitCode::from(tool::FAILED)
}

fn run() -> ExitCode {
    let words = Vec::from_iter(env::args_os());
    let arguments = Arguments::read(words.clone());
    if let Err(error) = hidden::hide_arguments(&["--requirepass", "--password"]) {
        errln!(
            "fulmar: other users can see the password in the process list ({error}); give it in a file"
        );
    }
    let settings = match arguments.command {
        Some(Command::Serve(settings)) => *settings,
        Some(Command::Cluster(arguments)) => return tool::exit_code(cluster::run(&arguments)),
        Some(Command::Import(arguments)) => return tool::exit_code(arguments.run()),
        Some(Command::Export(arguments)) => return tool::exit_code(arguments.run()),
        Some(Command::Convert { file }) => {
            return tool::exit_code(settings::convert::run(&file));
        }
        Some(Command::Share(action)) => return tool::exit_code(action.run()),
        Some(Command::Drop(arguments)) => return tool::exit_code(arguments.run()),
        Some(Command::Top(arguments)) => return tool::exit_code(arguments.run()),
        Some(Command::Plan(arguments)) => return plan::run(&arguments),
        Some(Command::Ping(arguments)) => return ping::run(&arguments, environment),
        Some(Command::Completions { shell }) => {
            return manual::print_completions(Arguments::command(), shell);
        }
        Some(Command::Man { directory }) => {
            return manual::write_pages(Arguments::command(), &directory);
        }
        None => environment(),
    };
    let mut settings = settings;
    let started = settings.read_pipes().and_then(|()| settings.with_file());
    let log = started.as_ref().unwrap_or(&settings).start_log();
    let ended = started
        .map_err(Box::from)
        .and_then(|started| serve(&words, settings, started, &log));
    match (ended, log.format) {
        (Ok(losses), _) if losses.is_superseded => return ExitCode::from(SUPERSEDED),
        (Ok(losses), _) if losses.has_failed_to_save => return ExitCode::from(NOT_SAVED),
        (Ok(losses), _) if losses.drain.is_some() => return ExitCode::from(GAVE_UP),
        (Ok(_), _) => return ExitCode::SUCCESS,
        (Err(error), Format::Text) => errln!("fulmar: {error}"),
        (Err(error), Format::Json) => tracing::error!("{error}"),
    }
    ExitCode::FAILURE
}

/// The settings of a server that is started without flags.
fn environment() -> Settings {
    match Arguments::read(["fulmar", "serve"].map(OsString::from)).command {
        Some(Command::Serve(settings)) => *settings,
        _ => Settings::default(),
    }
}

/// Runs a server, and returns what it lost by stopping. `started` is `settings` merged with the configuration file.
fn serve(
    words: &[OsString],
    settings: Settings,
    started: Settings,
    log: &Arc<Log>,
) -> Result<Losses, Box<dyn Error>> {
    let config = started.resolve();
    let mut config = config.map_err(|error| settings.locate(error))?;
    started.warn_of_odd_password();
    warn_of_misspelt_variables();
    config.file = settings.file()?;
    config.log = Some(log.clone());
    if let Some(snapshots) = &mut config.snapshots {
        snapshots.may_restart = restart::is_possible(words);
    }
    let mut reloader = Reloader::new(settings, started)?;
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let mut stops = Signals::new([SIGINT, SIGTERM])?;
    // A write beyond the limit of file sizes then fails, instead of ending the process.
    signal_hook::flag::register(SIGXFSZ, Arc::default())?;
    let server = Server::start(config)?;
    let summary = server.summary();
    let status = status(summary);
    match log.format {
        // The server runs even if nobody can read this.
        Format::Text => drop(writeln!(stdout(), "{}", greeting(&server))),
        Format::Json => tracing::info!(
            version = env!("CARGO_PKG_VERSION"),
            shards = summary.shards,
            memory_bytes_max = summary.memory_bytes_max,
            "{status}"
        ),
    }
    notify::ready(&status);
    let (shutdown, tuner) = (server.shutdown(), server.tuner());
    let is_hurried = Arc::new(AtomicBool::new(false));
    let hurries = Arc::clone(&is_hurried);
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            let reload = || {
                notify::reloading();
                reloader.reload(&tuner);
                notify::ready(&status);
            };
            handle_signals(&mut signals, &shutdown, reload);
            hurries.store(true, Ordering::SeqCst);
            shutdown.hurry();
        })?;
    server.wait_for_drain();
    if let Some(shards) = server.wanted_shards() {
        server.join()?;
        return match stops.pending().next() {
            Some(_) => Ok(Losses::default()),
            None => Err(restart::with_shards(words, shards).into()),
        };
    }
    notify::stopping();
    // After a second signal the loss is what the operator asked for. It is only logged.
    let losses = server.join()?;
    Ok(if is_hurried.load(Ordering::SeqCst) {
        Losses::default()
    } else {
        losses
    })
}

/// Returns after the second signal to stop.
fn handle_signals(signals: &mut Signals, shutdown: &Shutdown, mut reload: impl FnMut()) {
    let mut is_draining = false;
    for signal in signals.forever() {
        match signal {
            SIGHUP if is_draining => {}
            SIGHUP => reload(),
            _ if is_draining => {
                tracing::info!(signal, "stopping at once");
                return;
            }
            _ => {
                tracing::info!(signal, "draining");
                is_draining = true;
                shutdown.begin();
            }
        }
    }
}

/// The status line for a service manager.
fn status(summary: &Summary) -> String {
    let mut status = match summary.resp.port() {
        0 => "Serving on a Unix socket".to_owned(),
        _ => format!("Serving RESP on {}", summary.resp),
    };
    if let Some(http) = summary.http {
        status.push_str(&format!(", HTTP on {http}"));
    }
    if let Some(cluster) = summary.cluster {
        status.push_str(&format!(", other nodes on {cluster}"));
    }
    status
}

/// The startup banner.
fn greeting(server: &Server) -> String {
    let summary = server.summary();
    let mut text = format!(
        "fulmar {}: {} shards on CPUs {:?}, dispatch {}, eviction {}\n\
         memory: limit {} for data and connections, plus a fixed base of {} at most\n",
        env!("CARGO_PKG_VERSION"),
        summary.shards,
        summary.cpus,
        summary.dispatch.name(),
        summary.eviction.name(),
        size::Size(summary.memory_bytes_max),
        size::Size(summary.base_bytes_max),
    );
    let resp = (summary.resp_tls != Some(summary.resp)).then_some(summary.resp);
    let http = summary.http.filter(|_| summary.http_tls != summary.http);
    let port = |address: Option<SocketAddr>| address.map(|address| address.port());
    let memcached = &summary.memcached;
    let services = [
        ("resp", port(resp)),
        ("http", port(http)),
        (
            "memcached",
            memcached
                .port
                .filter(|_| memcached.port != memcached.tls_port),
        ),
        ("resp over tls", port(summary.resp_tls)),
        ("http over tls", port(summary.http_tls)),
        ("memcached over tls", memcached.tls_port),
    ];
    for (service, port) in services {
        let Some(port @ 1..) = port else {
            continue;
        };
        for &address in &summary.addresses {
            let address = SocketAddr::new(address, port);
            text.push_str(&format!("{service} listening on {address}\n"));
        }
    }
    if let Some(path) = &summary.unix_socket {
        text.push_str(&format!("unix socket listening on {}\n", path.display()));
    }
    if let Some(socket) = &memcached.unix_socket {
        let path = socket.path.display();
        text.push_str(&format!("memcached listening on {path}\n"));
    }
    text.push_str(&format!("network by {}\n", summary.io.name()));
    let limit = size::Size(summary.memory_bytes_max);
    let cpus_count = summary.cpus.len();
    if let Some(why) = defaults::explain(&Granted::read(), cpus_count, summary.shards, limit) {
        text.push_str(&format!("{why}\n"));
    }
    text.push_str(&format!(
        "try: redis-cli{} -h {} -p {} SET greeting hello\n",
        if resp.is_none() { " --tls" } else { "" },
        summary.resp.ip(),
        summary.resp.port()
    ));
    if let Some(http) = http {
        text.push_str(&format!("try: curl http://{http}/greeting\n"));
        text.push_str(&format!("live page: http://{http}/-/\n"));
    }
    text
}
