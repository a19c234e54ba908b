//! Determines which shards must be held to execute a command.

use fulmar_shard::{Database, Key, Placement, ShardIndex, ShardMask};

use crate::table::{CommandSpec, Scope};

/// The shards that a command needs.
#[derive(Clone, Copy, Debug)]
pub enum Route<'a> {
    /// None: the connection or the node answers.
    Connection,
    /// One shard. The key is the command's first one, already hashed, for [`Single`](fulmar_shard::Single).
    One(ShardIndex, Key<'a>),
    /// Two shards or more.
    Many(ShardMask),
    /// All shards of the node.
    All,
}

impl Route<'_> {
    /// The same in another database, since a key's shard does not depend on the database.
    #[must_use]
    pub fn in_database(self, database: Database) -> Self {
        match self {
            Self::One(shard, key) => Self::One(shard, key.in_database(database)),
            route => route,
        }
    }

    /// The shards to be held, of `shards_count` in all.
    pub fn shards(&self, shards_count: usize) -> ShardMask {
        match self {
            Self::Connection => ShardMask::EMPTY,
            Self::One(shard, _) => {
                let mut mask = ShardMask::EMPTY;
                mask.insert(*shard);
                mask
            }
            Self::Many(mask) => *mask,
            Self::All => ShardMask::first(shards_count),
        }
    }
}

/// The shards that the command `spec` with these arguments needs.
///
/// The number of arguments must have been checked. Only the first key is hashed. Of the others only the
/// ranges are computed, and not even these if there is one shard.
#[inline(always)]
pub fn route<'a>(spec: &CommandSpec, args: &[&'a [u8]], placement: &Placement<'_>) -> Route<'a> {
    match spec.scope {
        Scope::Connection => Route::Connection,
        // A script may use keys that it does not declare.
        Scope::AllShards | Scope::Script => Route::All,
        Scope::Keys if spec.has_other_keys(args) => Route::All,
        Scope::Keys => {
            let mut keys = spec.keys_in(args);
            // A command without its keys is answered with an error.
            let Some(first) = keys.next() else {
                return Route::Connection;
            };
            let (shard, key) = placement.place(first);
            if placement.homes.shards_count() == 1 {
                return Route::One(shard, key);
            }
            match keys.find(|key| placement.shard_of(key) != shard) {
                None => Route::One(shard, key),
                Some(other) => {
                    let mut mask = ShardMask::EMPTY;
                    mask.insert(shard);
                    mask.insert(placement.shard_of(other));
                    keys.for_each(|key| mask.insert(placement.shard_of(key)));
                    Route::Many(mask)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::table::CommandId;
    use fulmar_cluster::HomeTable;
    use fulmar_engine::KeyHasher;

    use super::{Route, route};
    use fulmar_shard::{Placement, RangeOf};

    #[test]
    fn commands_need_the_shards_of_their_keys() {
        let homes = HomeTable::even(4);
        let placement = Placement {
            homes: &homes,
            hasher: KeyHasher::new([1, 2, 3, 4]),
            range_of: RangeOf::Tag,
        };
        let routed =
            |id: CommandId, args: &'static [&'static [u8]]| route(id.spec(), args, &placement);
        assert!(matches!(
            routed(CommandId::named("ping"), &[b"ping"]),
            Route::Connection
        ));
        assert!(matches!(
            routed(CommandId::named("dbsize"), &[b"dbsize"]),
            Route::All
        ));
        let Route::One(shard, key) = routed(CommandId::named("get"), &[b"get", b"foo"]) else {
            panic!("one key is one shard");
        };
        assert_eq!(
            (shard, key.bytes()),
            (placement.shard_of(b"foo"), &b"foo"[..])
        );
        assert_eq!(key.hash(), placement.hasher.hash(b"foo"));
        let tagged: &[&[u8]] = &[b"mset", b"{t}a", b"foo", b"{t}b", b"bar"];
        assert!(matches!(
            routed(CommandId::named("mset"), tagged),
            Route::One(..)
        ));
        let Route::Many(mask) = routed(
            CommandId::named("mget"),
            &[b"mget", b"foo", b"bar", b"somekey", b"foo"],
        ) else {
            panic!("they are at home in different shards");
        };
        let homes = [&b"foo"[..], b"bar", b"somekey"].map(|key| placement.shard_of(key));
        assert!(homes.iter().all(|&shard| mask.contains(shard)));
        assert!(mask.iter().all(|shard| homes.contains(&shard)));
    }
}
