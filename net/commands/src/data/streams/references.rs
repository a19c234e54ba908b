//! Removes entries with regard to the groups that still need them: XDELEX, XACKDEL, and the same options of trimming.

use fulmar_protocol::command::number::parse_i64;

use super::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("xdelex", -5), Group::Stream, FAST, Repeat::Never, Keys::first(&["RW", "delete"]), |call| delete(call, None))
        .syntax("key [KEEPREF|DELREF|ACKED] IDS numids id...")
        .ruled_like("xdel")
        .docs("8.2.0", "O(log² N) for each entry and group", "Remove entries, and optionally drop them from the groups' lists of pending entries"),
    write(("xackdel", -6), Group::Stream, FAST, Repeat::Never, Keys::first(&["RW", "update", "delete"]), |call| delete(call, Some(call.args[2])))
        .syntax("key group [KEEPREF|DELREF|ACKED] IDS numids id...")
        .ruled_like("xdel")
        .docs("8.2.0", "O(log² N) for each entry and group", "Acknowledge entries and remove them"),
];

/// What a removal does about the groups that have yet to acknowledge an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum References {
    /// The entry's id stays pending.
    Keep,
    /// The id is no longer pending.
    Delete,
    /// The entry stays.
    Await,
}

/// What has become of an entry, with its number in replies.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    Missing = -1,
    Removed = 1,
    Needed = 2,
}

impl References {
    pub(super) fn named(word: &[u8]) -> Option<Self> {
        match word {
            _ if is(word, b"KEEPREF") => Some(Self::Keep),
            _ if is(word, b"DELREF") => Some(Self::Delete),
            _ => is(word, b"ACKED").then_some(Self::Await),
        }
    }

    /// The groups that a removal has to look at.
    pub(super) fn groups(self, stream: &Stream<'_>) -> Vec<ConsumerGroup> {
        match self {
            Self::Keep => Vec::new(),
            _ => books::groups(stream)
                .into_iter()
                .map(|(_, group)| group)
                .collect(),
        }
    }

    /// Removes an entry as [`stream::remove`] does.
    pub(super) fn remove(
        self,
        edit: Edit<'_, '_, '_>,
        groups: &[ConsumerGroup],
        id: Id,
        is_deletion: bool,
    ) -> Parsed<Removal> {
        for group in groups {
            if self == Self::Delete {
                books::acknowledge(edit, group.number, id);
            } else if id > group.last_id
                || books::pending(&Stream::new(edit.view()), group.number, id).is_some()
            {
                return Ok(Removal::Needed);
            }
        }
        match Stream::new(edit.view()).rank_of(id) {
            Some(rank) => {
                stream::remove(edit, rank..rank + 1, is_deletion).map(|()| Removal::Removed)
            }
            None => Ok(Removal::Missing),
        }
    }
}

fn parse<'a>(mut words: &'a [&'a [u8]]) -> Parsed<(References, &'a [&'a [u8]])> {
    let (mut references, mut ids) = (None, None);
    while let Some(word) = words.split_off_first() {
        if let (None, named @ Some(_)) = (references, References::named(word)) {
            references = named;
            continue;
        }
        let count = words
            .split_off_first()
            .filter(|_| is(word, b"IDS"))
            .ok_or(CommandError::Syntax)?;
        let Some(Ok(count @ 1..)) = parse_i64(count).map(usize::try_from) else {
            return Err(CommandError::Other(
                "Number of IDs must be a positive integer",
            ));
        };
        let too_few = "The `numids` parameter must match the number of arguments";
        ids = Some(
            words
                .split_off(..count)
                .ok_or(CommandError::Other(too_few))?,
        );
    }
    Ok((
        references.unwrap_or(References::Keep),
        ids.ok_or(CommandError::Syntax)?,
    ))
}

/// With the name of a group, only entries that are pending there are removed, and acknowledged first.
fn delete(call: &mut Call<'_>, name: Option<&[u8]>) -> Replied {
    let key = call.args[1];
    let found = peek(call, key, |stream| {
        name.and_then(|name| books::group(stream, name))
    })?;
    let (references, ids) = parse(&call.args[2 + usize::from(name.is_some())..])?;
    let (mut removals, mut has_removed) = (vec![Removal::Missing; ids.len()], false);
    if let Some(group) = found.filter(|group| group.is_some() == name.is_some()) {
        let ids: Vec<_> = ids
            .iter()
            .map(|text| Id::parse(text))
            .collect::<Parsed<_>>()?;
        edit(call, key, None, |edit| {
            let groups = references.groups(&Stream::new(edit.view()));
            for (id, removal) in ids.into_iter().zip(&mut removals) {
                if group.is_none_or(|group| books::acknowledge(edit, group.number, id)) {
                    *removal = references.remove(edit, &groups, id, true)?;
                    has_removed |= *removal == Removal::Removed;
                    if group.is_some() && *removal == Removal::Missing {
                        *removal = Removal::Removed;
                    }
                }
            }
            Ok(())
        })?;
    }
    if has_removed {
        call.keys.entry(key).report(KeyEvent::XDel);
    }
    call.reply.array(removals.len());
    removals
        .into_iter()
        .for_each(|removal| call.reply.integer(removal as i64));
    Ok(())
}
