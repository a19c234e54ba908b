//! Generates the reference pages of commands, settings and tools, and tests that they are current.

mod commands;

use clap::{Args, Command, CommandFactory};
use fulmar::reference_page as page;

use crate::Arguments;
use crate::settings::{Settings, config_set_name, is_reloaded};
use crate::tool::Target;

#[test]
fn settings() {
    let mut text = String::from(
        "# Settings\n\n\
        Each setting of `fulmar serve` can be given as a flag, an environment variable or a key in the TOML file, in this order of precedence.\n\
        The last column says how to change the setting on a [running server](../tasks/configure.md#change-a-running-server). If that column is empty, a change needs a restart. Two settings count only when a cluster is founded: `--replicas` can't be changed later, and `--layout` is changed with `fulmar cluster layout`.\n\n\
        A `SIZE` is a number of bytes, with an optional unit: `KiB`, `MiB`, `GiB`, `K`, `M` and `G` are binary, `KB`, `MB` and `GB` decimal.\n\
        `CONFIG SET` has Redis's units instead, in which `mb` is binary and `m` decimal.\n",
    );
    let (serve, mut topic) = (Settings::augment_args(Command::new("serve")), "");
    for flag in serve.get_arguments() {
        if let Some(next) = flag.get_help_heading().filter(|&next| next != topic) {
            topic = next;
            text += &format!("\n## {topic}\n");
            text += &page::head(&["flag, variable, key", "meaning", "default", "at run time"]);
        }
        let (key, [name, meaning, default]) = (flag.get_id().as_str(), page::describe(flag));
        let names = [
            Some(name),
            Some(page::variable(flag)),
            (key != "config").then(|| format!("`{key}`")),
        ];
        let ways = [
            is_reloaded(key).then(|| "SIGHUP".into()),
            config_set_name(key).map(|name| format!("`CONFIG SET {name}`")),
        ];
        let lines = |all: &[Option<String>]| {
            all.iter()
                .flatten()
                .cloned()
                .collect::<Vec<_>>()
                .join("<br>")
        };
        text += &page::row(&[&lines(&names), &meaning, &default, &lines(&ways)]);
    }
    page::require_current("settings.md", &text);
}

#[test]
fn tools() {
    let target = Target::augment_args(Command::new("target"));
    let mut text = String::from(
        "# Tools\n\n\
        This page lists the subcommands of `fulmar`, except `serve`, which has [its own page](settings.md).\n\
        The tools exit with 0 on success, 1 if the check or operation\n\
        failed, 2 if the command line can't be parsed, 3 after an error such as a rejected value or an unreachable node, and 130 if Ctrl-C interrupts their work.\n\
        Ctrl-C ends only the tool: an operation that the cluster has already begun, such as a drain or a rebalance, continues.\n\n\
        ## Connecting\n\nAll tools that talk to a server take these arguments:\n",
    );
    text += &page::flags(target.get_arguments());
    add_tools("fulmar", &Arguments::command(), &target, &mut text);
    page::require_current("tools.md", &text);
}

fn add_tools(path: &str, parent: &Command, target: &Command, text: &mut String) {
    for command in parent
        .get_subcommands()
        .filter(|one| one.get_name() != "serve")
    {
        let path = format!("{path} {}", command.get_name());
        *text += &format!("\n## {path}\n\n{}", page::about(command));
        let own = command.get_arguments().filter(|flag| {
            target
                .get_arguments()
                .all(|common| common.get_help() != flag.get_help())
        });
        *text += &page::flags(own);
        add_tools(&path, command, target, text);
    }
}
