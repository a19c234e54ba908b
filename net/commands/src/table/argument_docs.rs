//! A command's [syntax](super::syntax) in the form of COMMAND DOCS, from which redis-cli makes its hints.

use fulmar_protocol::ReplySink;

use super::describe::{reply_number, reply_statuses, reply_text};
use super::{Argument, CommandSpec};

#[derive(Default)]
struct Doc {
    name: String,
    kind: &'static str,
    /// The word before it.
    token: Option<&'static str>,
    flags: Vec<&'static str>,
    parts: Vec<Self>,
}

pub(super) fn reply_arguments(spec: &CommandSpec, reply: &mut dyn ReplySink) {
    let last = spec.keys.specs().len().saturating_sub(1);
    let mut key_specs = (0..).map(|number: u8| number.min(u8::try_from(last).unwrap_or(u8::MAX)));
    reply_all(&sequence(&spec.arguments()), &mut key_specs, reply);
}

fn reply_all(all: &[Doc], key_specs: &mut dyn Iterator<Item = u8>, reply: &mut dyn ReplySink) {
    reply.bulk(b"arguments");
    reply.array(all.len());
    for doc in all {
        let key_spec = (doc.kind == "key").then(|| key_specs.next()).flatten();
        let optional = [
            key_spec.is_some(),
            doc.token.is_some(),
            !doc.flags.is_empty(),
            !doc.parts.is_empty(),
        ];
        reply.map(2 + optional.into_iter().filter(|&has| has).count());
        reply_text(reply, "name", &doc.name);
        reply_text(reply, "type", doc.kind);
        if let Some(index) = key_spec {
            reply_number(reply, "key_spec_index", index.into());
        }
        if let Some(token) = doc.token {
            reply_text(reply, "token", token);
        }
        if !doc.flags.is_empty() {
            reply.bulk(b"flags");
            reply_statuses(&doc.flags, reply);
        }
        if !doc.parts.is_empty() {
            reply_all(&doc.parts, key_specs, reply);
        }
    }
}

/// A word becomes the token of the argument behind it, unless that can be left out.
fn sequence(arguments: &[Argument]) -> Vec<Doc> {
    let mut all: Vec<Doc> = Vec::new();
    for mut doc in arguments.iter().map(describe) {
        if doc.token.is_none() && !doc.flags.contains(&"optional") {
            doc.token = all
                .pop_if(|last| last.kind == "pure-token" && last.flags.is_empty())
                .and_then(|word| word.token);
        }
        all.push(doc);
    }
    all
}

fn describe(argument: &Argument) -> Doc {
    match argument {
        Argument::Word(word) => Doc {
            name: word.to_ascii_lowercase(),
            kind: "pure-token",
            token: Some(word),
            ..Doc::default()
        },
        Argument::Named(name) => Doc {
            name: (*name).into(),
            kind: kind_of(name),
            ..Doc::default()
        },
        Argument::Choice(all) => {
            let choices = all
                .iter()
                .filter(|one| !one.is_empty())
                .map(|one| group("block", sequence(one)));
            let mut doc = group("oneof", choices.collect());
            doc.flags
                .extend(all.contains(&Vec::new()).then_some("optional"));
            doc
        }
        Argument::Repeated(one) => {
            let mut doc = describe(one);
            doc.flags.push("multiple");
            doc.flags.extend(doc.token.map(|_| "multiple_token"));
            doc
        }
    }
}

fn group(kind: &'static str, mut parts: Vec<Doc>) -> Doc {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
    Doc {
        name: names.join("_"),
        kind,
        parts,
        ..Doc::default()
    }
}

#[rustfmt::skip]
fn kind_of(name: &str) -> &'static str {
    match name {
        "key" | "destination" => "key",
        "pattern" => "pattern",
        "unix-seconds" | "unix-milliseconds" => "unix-time",
        "number" | "score" | "weight" | "timeout" | "longitude" | "latitude" | "distance" => "double",
        "integer" | "count" | "index" | "start" | "stop" | "length" | "bits" | "seconds" | "milliseconds" | "timeout-ms" | "idle-ms"
        | "numkeys" | "numfields" | "numids" | "cursor" | "database" | "slot" | "client-id" | "protocol" => "integer",
        _ => "string",
    }
}
