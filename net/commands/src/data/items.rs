//! A string together with its version, its time to live and its client flags. HTTP uses these commands.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::ItemState;
use fulmar_shard::{Attributes, Entry, Expiry, Freshness, Head, KeyEvent, Time, ValueSink};

use crate::arguments::{integer, is, time_option};
use crate::table::declare::*;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("getitem", -2), Group::String, FAST, Keys::first(&["RO", "access"]), get)
        .syntax("key [IFVERSION versions] [IFNOTVERSION versions]")
        .ruled_like("get")
        .docs("7.4.0", "O(1)", "Get the version, the time to live, the client flags and the value of a key"),
    write(("setitem", -3), Group::String, STORES, Repeat::If(is_unconditional), Keys::first(&["OW", "update"]), set)
        .syntax("key value [EX seconds|PX milliseconds|EXAT unix-seconds|PXAT unix-milliseconds] [GRACE milliseconds] \
            [FLAGS flags] [IFVERSION versions] [IFNOTVERSION versions]")
        .values(Span::one(2))
        .ruled_like("set")
        .reads_strings(|_| false)
        .docs("7.4.0", "O(1)", "Store a string, optionally depending on the key's current version, and return the new version"),
    write(("delitem", -2), Group::String, FAST, Repeat::Never, Keys::first(&["RM", "delete"]), delete)
        .syntax("key [IFVERSION versions] [IFNOTVERSION versions]")
        .ruled_like("del")
        .reads_strings(|_| false)
        .docs("7.4.0", "O(1)", "Delete a key, optionally depending on its version"),
];

/// Each is `*` for any item, or versions between commas.
#[derive(Clone, Copy, Default)]
pub(super) struct Conditions<'a> {
    one_of: Option<&'a [u8]>,
    none_of: Option<&'a [u8]>,
}

impl<'a> Conditions<'a> {
    /// Takes an option with its argument.
    pub(super) fn read(&mut self, option: &[u8], argument: &'a [u8]) -> Parsed<()> {
        let place = match option {
            _ if is(option, b"IFVERSION") => &mut self.one_of,
            _ if is(option, b"IFNOTVERSION") => &mut self.none_of,
            _ => return Err(CommandError::Syntax),
        };
        place
            .replace(argument)
            .map_or(Ok(()), |_| Err(CommandError::Syntax))
    }

    fn parse(options: &[&'a [u8]]) -> Parsed<Self> {
        let mut conditions = Self::default();
        for_each_option(options, |option, argument| {
            conditions.read(option, argument)
        })?;
        Ok(conditions)
    }

    /// `Fresh` if they hold for a key, which is `None` if it does not exist.
    pub(super) fn judge(&self, attributes: Option<Attributes>) -> ItemState {
        let mut digits = itoa::Buffer::new();
        let own = attributes.map(|all| {
            all.version
                .map(|version| digits.format(version.0).as_bytes())
        });
        let names = |list: &[u8]| {
            own.is_some_and(|own| {
                list == b"*" || list.split(|&byte| byte == b',').any(|one| Some(one) == own)
            })
        };
        match (
            self.one_of.is_none_or(names),
            self.none_of.is_some_and(names),
        ) {
            (false, _) => ItemState::Changed,
            (true, true) => ItemState::Unchanged,
            (true, false) => ItemState::Fresh,
        }
    }
}

/// Calls `read` with each option and its argument.
pub(super) fn for_each_option<'a>(
    options: &[&'a [u8]],
    mut read: impl FnMut(&'a [u8], &'a [u8]) -> Parsed<()>,
) -> Parsed<()> {
    options.chunks(2).try_for_each(|pair| match *pair {
        [option, argument] => read(option, argument),
        _ => Err(CommandError::Syntax),
    })
}

/// A number of 32 bits without a sign.
pub(super) fn unsigned(text: &[u8]) -> Parsed<u32> {
    integer(text)?
        .try_into()
        .map_err(|_| CommandError::NotAnInteger)
}

/// Replies with a state, a version, the milliseconds to live, client flags and, if `has_value`, the key's value.
pub(super) fn reply_item(
    entry: &mut Entry<'_, '_>,
    (state, head, has_value): (ItemState, &Head, bool),
    now: Time,
    reply: &mut dyn ValueSink,
) -> Replied {
    let ms_left = |deadline: Time| {
        deadline
            .0
            .saturating_sub(now.0)
            .try_into()
            .unwrap_or(i64::MAX)
    };
    reply.array(5);
    reply.status(state.name());
    reply_version(head.attributes, reply);
    reply.integer(if head.attributes.is_hidden() {
        0
    } else {
        head.deadline.map_or(-1, ms_left)
    });
    reply.integer(head.attributes.client_flags.into());
    // An error is the array's last element.
    match has_value.then(|| entry.reply_around(0..head.bytes_count, [&[], &[]], reply)) {
        Some(Ok(())) => {}
        Some(Err(error)) => reply.error(&error),
        None => reply.null(),
    }
    Ok(())
}

/// As a string, since many clients' numbers have fewer bits. 0 is none.
fn reply_version(attributes: Attributes, reply: &mut dyn ValueSink) {
    reply.bulk(
        itoa::Buffer::new()
            .format(attributes.version.map_or(0, |version| version.0))
            .as_bytes(),
    );
}

/// The attributes of a key that exists, whatever its type.
fn attributes_of(entry: &mut Entry<'_, '_>) -> Option<Attributes> {
    let attributes = entry.head().map_or(Some(Attributes::NONE), |head| {
        head.map(|head| head.attributes)
    });
    attributes.filter(|attributes| !attributes.is_hidden())
}

fn get(call: &mut Call<'_>) -> Replied {
    let (conditions, now) = (Conditions::parse(&call.args[2..])?, call.keys.now().time);
    let mut entry = call.keys.entry(call.args[1]);
    let head = entry
        .read_item(Head::of)
        .transpose()?
        .filter(|head| !head.attributes.is_hidden());
    let Some(head) = head.and_then(|head| entry.versioned(head)) else {
        call.reply.null_array();
        return Ok(());
    };
    let state = conditions.judge(Some(head.attributes));
    reply_item(
        &mut entry,
        (state, &head, state == ItemState::Fresh),
        now,
        call.reply,
    )
}

fn is_unconditional(args: &[&[u8]]) -> bool {
    !args[3..]
        .iter()
        .any(|word| is(word, b"IFVERSION") || is(word, b"IFNOTVERSION"))
}

fn set(call: &mut Call<'_>) -> Replied {
    let (mut conditions, mut attributes, mut time) =
        (Conditions::default(), Attributes::NONE, None);
    for_each_option(&call.args[3..], |option, argument| {
        if is(option, b"FLAGS") {
            attributes.client_flags = unsigned(argument)?;
        } else if is(option, b"GRACE") {
            attributes.freshness = Freshness::Fresh {
                grace_ms: unsigned(argument)?,
            };
        } else if conditions.read(option, argument).is_err() {
            time = Some(time_option(option, time, &mut [argument].iter())?);
        }
        Ok(())
    })?;
    let deadline = time.map(|time| time.deadline(call.name)).transpose()?;
    let expiry = deadline.map_or(Expiry::Never, |deadline| call.keys.expiry_at(deadline));
    let mut entry = call.keys.entry(call.args[1]);
    // The caller that GUARD has chosen stores its value with the version of the hidden item.
    let is_by_version = conditions.one_of.is_some_and(|list| list != b"*");
    let present = match entry.head() {
        Ok(Some(head)) if is_by_version => Some(head.attributes),
        _ => attributes_of(&mut entry),
    };
    if conditions.judge(present) != ItemState::Fresh {
        call.reply.null();
        return Ok(());
    }
    if conditions.none_of == Some(b"*") {
        entry.expect_addition();
    }
    attributes.version = Some(entry.new_version());
    entry.store_item(
        call.values.take(2)?,
        (expiry, attributes),
        Some(KeyEvent::Set),
    )?;
    reply_version(attributes, call.reply);
    Ok(())
}

fn delete(call: &mut Call<'_>) -> Replied {
    let conditions = Conditions::parse(&call.args[2..])?;
    let mut entry = call.keys.entry(call.args[1]);
    match attributes_of(&mut entry) {
        present @ Some(_) if conditions.judge(present) != ItemState::Fresh => call.reply.null(),
        // A value in its grace time counts as missing, and goes only by its own version.
        None if conditions.one_of.is_some()
            && conditions.judge(entry.head().ok().flatten().map(|head| head.attributes))
                != ItemState::Fresh =>
        {
            call.reply.integer(0);
        }
        _ => call.reply.integer(entry.delete().into()),
    }
    Ok(())
}
