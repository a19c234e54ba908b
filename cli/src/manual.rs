//! Shell completions and manual pages, generated from the definition of a command line.

use std::io::{self, Write, stdout};
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap_complete::Shell;

/// Prints the completion script for a shell.
pub fn print_completions(mut command: Command, shell: Shell) -> ExitCode {
    let name = command.get_name().to_owned();
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, &name, &mut script);
    let written = stdout().write_all(&script);
    exit_code(&name, "cannot print the completions", written)
}

/// Writes a page for this command and for each of its subcommands, and creates the directory if necessary.
pub fn write_pages(command: Command, directory: &Path) -> ExitCode {
    let name = command.get_name().to_owned();
    let written = std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(command, directory));
    let what = format!("cannot write manual pages to {}", directory.display());
    exit_code(&name, &what, written)
}

fn exit_code(name: &str, what: &str, written: io::Result<()>) -> ExitCode {
    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{name}: {what}: {error}");
            ExitCode::FAILURE
        }
    }
}
