//! What the checkers need to know of each command that a connection sends.

use fulmar_commands::table::{CommandId, Flags, Scope, lookup};

use super::Command;
use crate::checkers::replies::Traits;

/// A command that has no reply yet, or the commands of a transaction.
#[derive(Clone, Default)]
pub(super) struct Sent {
    pub(super) id: Option<CommandId>,
    /// `None`: it concerns all nodes.
    pub(super) keys: Option<Vec<String>>,
    pub(super) traits: Traits,
    pub(super) at: u64,
    pub(super) bytes_count: usize,
    /// How long its connection had waited for errors by then.
    pub(super) waited_before_us: u64,
}

/// What a connection's earlier commands mean for its later ones.
#[derive(Default)]
pub(super) struct Mode {
    has_map: bool,
    /// All commands since WATCH or MULTI.
    transaction: Option<Sent>,
}

impl Mode {
    pub(super) fn describe(&mut self, command: &Command) -> Sent {
        let mut sent = Sent::of(command);
        let name = sent.id.map_or("", |id| id.spec().name);
        self.has_map |= matches!(
            name,
            "readonly" | "cluster|slots" | "cluster|shards" | "cluster|nodes"
        );
        sent.traits.follows_map = self.has_map;
        sent.traits.is_watching = name == "watch";
        sent.traits.is_scan = name == "scan";
        if let Some(before) = &self.transaction {
            sent.add_keys(before);
            sent.traits.stores |= before.traits.stores;
            sent.traits.may_take_much |= before.traits.may_take_much;
            sent.traits.is_watching |= before.traits.is_watching;
        }
        let is_open = self.transaction.is_some()
            || matches!(sent.id, Some(CommandId::MULTI | CommandId::WATCH));
        self.transaction = (is_open && sent.id != Some(CommandId::EXEC)).then(|| sent.clone());
        sent
    }
}

impl Sent {
    pub(super) fn may_share_key(&self, other: &Self) -> bool {
        let both = self.keys.as_ref().zip(other.keys.as_ref());
        both.is_none_or(|(own, others)| own.iter().any(|key| others.contains(key)))
    }

    fn of(command: &Command) -> Self {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let (spec, text) = (lookup(&args).ok(), |key: &[u8]| {
            String::from_utf8_lossy(key).into_owned()
        });
        let keys = match spec {
            Some(spec) if matches!(spec.name, "multi" | "exec" | "echo") => Some(Vec::new()),
            Some(spec) => Some(spec.keys_in(&args).map(text).collect::<Vec<_>>())
                .filter(|keys| !keys.is_empty()),
            // One of memcached's meta commands.
            None => args.get(1).map(|key| vec![text(key)]),
        };
        let stores = spec.is_none_or(|spec| {
            spec.flags.contains(Flags::DENY_OOM)
                || spec.scope == Scope::Script
                || spec.name == "guard"
        });
        Self {
            id: spec.map(|spec| spec.id),
            keys,
            traits: Traits {
                stores,
                needs_reserve: matches!(args[..], [b"GETEX", _, _, ..] | [b"RENAME", ..]),
                may_take_much: spec.is_some_and(|spec| {
                    spec.is_on_data() && spec.returns_data(&args) && spec.blocks.is_none()
                }),
                ..Traits::default()
            },
            ..Self::default()
        }
    }

    pub(super) fn may_be_news(&self) -> bool {
        let container = self.id.and_then(|id| id.spec().name.split_once('|'));
        matches!(
            container,
            Some(("acl" | "config" | "function" | "script", _))
        )
    }

    pub(super) fn add_keys(&mut self, other: &Self) {
        self.keys = self
            .keys
            .take()
            .zip(other.keys.as_ref())
            .map(|(mut own, other)| {
                own.extend_from_slice(other);
                own.sort_unstable();
                own.dedup();
                own
            });
    }
}
