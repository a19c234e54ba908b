//! The page of commands: the command table, and the notes of `command_notes.txt`.

use std::collections::BTreeMap;

use fulmar::reference_page as page;
use fulmar_commands::table::{COMMANDS, CommandSpec, Flags, Keys, Scope};
use fulmar_protocol::command::glob;

const HEAD: &str = "\
# Commands

A command without a note behaves as in Redis, apart from the [general differences](differences.md). That page also lists the missing commands. [Concepts](../concepts.md) explains terms such as *shard* and *range*.
In the syntax, `[ ]` marks an optional part, `( | )` a choice, and `...` a part that can be repeated. In the column *cost*, N is the number of elements in the key, unless stated otherwise.
The column *rights* lists ACL categories. There, *like X* means that an ACL rule for the command X also applies to this command, unless a rule names this command itself.

The column *spread* says where a command runs when a [plain client](differences.md#plain-clients) sends it to a cluster with the layout `spread`:

| word | the command is executed |
|---|---|
| key | at its key's node |
| one node | at the node that has all its keys. If the keys are on different nodes, the command gets `CROSSSLOT`; a common `{hash tag}` prevents that |
| any keys | at each node that has some of its keys; each node's part is atomic |
| all nodes | at every node |
| here | at the node that the client is connected to, unless a note says otherwise |
| never | nowhere, since a spread cluster has only database 0 |
";

/// Paragraphs whose first line has patterns of names.
fn notes() -> Vec<(Vec<String>, String)> {
    let text = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/src/reference/command_notes.txt"
    ))
    .expect("the notes");
    let note = |paragraph: &str| {
        let (names, text) = paragraph.split_once('\n').expect("names and a text");
        (
            names.split(' ').map(String::from).collect(),
            text.trim().into(),
        )
    };
    text.split("\n\n").map(note).collect()
}

fn is_named(spec: &CommandSpec, pattern: &str) -> bool {
    glob::is_match(pattern.as_bytes(), spec.name.as_bytes())
}

fn title(name: &str) -> String {
    name.to_uppercase().replace('|', " ")
}

fn place(spec: &CommandSpec) -> &'static str {
    let is_pop =
        spec.blocks.is_some() && spec.name.contains("pop") && matches!(spec.keys, Keys::One(_));
    match spec.keys {
        _ if is_pop || spec.name == "watch" => "any keys",
        _ if matches!(
            spec.name,
            "delmatch" | "prefixes" | "overview" | "mcdump" | "share|set" | "share|del"
        ) =>
        {
            "all nodes"
        }
        _ if matches!(spec.name, "swapdb" | "move") => "never",
        _ if spec.scope == Scope::Script => "one node",
        Keys::None => "here",
        Keys::One(_) if spec.has_one_key || spec.is_subcommand() => "key",
        Keys::One(_) | Keys::Together(_) => "one node",
        Keys::Apart(..) | Keys::Combined(_) => "any keys",
        Keys::All(_) => "all nodes",
    }
}

fn row(spec: &CommandSpec, notes: &[(Vec<String>, String)]) -> String {
    let usage = format!(
        "`{}`",
        format!("{} {}", title(spec.name), spec.syntax).trim()
    );
    let mut lines = vec![format!("{}.", spec.summary.trim_end_matches('.'))];
    let own = notes
        .iter()
        .filter(|(patterns, _)| patterns.iter().any(|one| is_named(spec, one)));
    lines.extend(own.map(|(_, text)| text.clone()));
    lines.extend(
        spec.flags
            .contains(Flags::NO_MULTI)
            .then(|| "Not in a transaction.".into()),
    );
    let mut rights: Vec<String> = spec
        .categories()
        .map(|one| format!("@{}", one.name()))
        .collect();
    rights.extend(
        spec.ruled_like
            .map(|name| format!("like `{}`", title(name))),
    );
    page::row(&[
        &usage,
        &lines.join("<br>"),
        &spec.complexity.replace('*', "\\*"),
        &rights.join(" "),
        place(spec),
    ])
}

#[test]
fn commands() {
    let (notes, mut groups) = (notes(), BTreeMap::<_, BTreeMap<_, _>>::new());
    // COMMAND is a container and a command.
    let listed = || {
        COMMANDS
            .iter()
            .filter(|spec| !spec.is_container() || spec.takes(1))
    };
    for pattern in notes.iter().flat_map(|(patterns, _)| patterns) {
        assert!(
            listed().any(|spec| is_named(spec, pattern)),
            "no command is named {pattern}"
        );
    }
    for spec in listed() {
        groups
            .entry(spec.group.name())
            .or_default()
            .insert(spec.name, row(spec, &notes));
    }
    let links: Vec<String> = groups
        .keys()
        .map(|name| format!("[{name}](#{name})"))
        .collect();
    let mut text = format!("{HEAD}\nGroups: {}.\n", links.join(", "));
    for (name, rows) in groups {
        text += &format!(
            "\n## {name}\n{}",
            page::head(&["command", "meaning and notes", "cost", "rights", "spread"])
        );
        text.extend(rows.into_values());
    }
    page::require_current("commands.md", &text);
}
