//! What memcached's commands do to an item. Each replies with one string: the bytes for the client.
//!
//! They see the hidden items that they have made themselves, as memcached does. Those of [GUARD](super::guard) are for
//! the requests that take part in computing a value.

use fulmar_protocol::CommandError;
use fulmar_protocol::memcached::{
    Access, Action, Facts, ItemCommand, Mode, Outcome, Request, Ttl, counter_in,
};
use fulmar_shard::Purpose;
use fulmar_shard::{
    Attributes, Content, Entry, Expiry, Freshness, Head, Item, KeyEvent,
    MemcachedCounter as Counter, Now, Time, ValueSink, Version,
};
use xxhash_rust::xxh3::Xxh3;

use super::guard::{LOCK_MS, has_stale_value, locked};
use crate::arguments::integer;
use crate::table::declare::*;

const CHANGED: Keys = Keys::first(&["RW", "access", "update"]);
const STORED: Keys = Keys::first(&["OW", "update"]);
/// A longer value is not copied twice.
const SHORT_BYTES_MAX: usize = 1_024;
/// memcached looks for no number in a longer value.
const COUNTER_BYTES_MAX: usize = 512 << 10;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read((Access::Get.name(), 4), Group::String, FAST, Keys::first(&["RO", "access"]), |call| get(call, Access::Get))
        .syntax("key verb options")
        .ruled_like("get")
        .docs("7.4.0", "O(1)", "Read a key for a memcached client"),
    write((Access::Touch.name(), 4), Group::String, FAST, Repeat::Never, CHANGED, |call| get(call, Access::Touch))
        .syntax("key verb options")
        .replies_with_data()
        .ruled_like("getex")
        .docs("7.4.0", "O(1)", "Read a key and change its TTL for a memcached client"),
    write((Access::Set.name(), 5), Group::String, STORES, Repeat::If(is_plain_set), STORED, store)
        .syntax("key verb options value")
        .values(Span::one(4))
        .ruled_like("set")
        .reads_strings(needs_old_value)
        .docs("7.4.0", "O(1)", "Store a value for a memcached client"),
    write((Access::Delete.name(), 4), Group::String, FAST, Repeat::Never, Keys::first(&["RM", "delete"]), delete)
        .syntax("key verb options")
        .ruled_like("del")
        .reads_strings(needs_old_value)
        .docs("7.4.0", "O(1)", "Delete or invalidate a key for a memcached client"),
    write((Access::Increment.name(), 4), Group::String, STORES.and(FAST), Repeat::Never, CHANGED, increment)
        .syntax("key verb options")
        .ruled_like("incrby")
        .docs("7.4.0", "O(1)", "Increment or decrement a number for a memcached client"),
    job(("mcdump", -1), Group::Server, SLOW)
        .syntax("[count]")
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .ruled_like("keys")
        .docs("7.4.0", "O(N)", "List all keys, in reply to memcached's lru_crawler metadump and stats cachedump"),
    write(("mcflush", 2), Group::Server, SLOW, Repeat::Never, Keys::All(Merge::Ok), flush)
        .syntax("delay")
        .only_categories(&[Category::Keyspace, Category::Dangerous])
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .ruled_like("flushdb")
        .docs("7.4.0", "O(all keys)", "Remove all keys from database 0, now or after a delay"),
];

/// What a key has.
#[derive(Clone, Copy)]
enum Found {
    Nothing,
    String(Head),
    /// It exists, and can be replaced or deleted, but not read.
    Collection,
}

impl Found {
    fn of(head: Parsed<Option<Head>>, request: &Request<'_>) -> Self {
        let is_seen = |head: &Head| match head.attributes.freshness {
            // The chosen caller stores its value with the version that it was given.
            _ if request.action == Action::Store(Mode::Set)
                && request
                    .version
                    .is_some_and(|one| head.attributes.version == Some(Version(one))) =>
            {
                true
            }
            Freshness::Expired { .. } => {
                request.action == Action::Get && request.takes_part_in_refresh()
            }
            Freshness::Reserved => request.action == Action::Get && request.create_ttl.is_some(),
            _ => true,
        };
        head.map_or(Self::Collection, |head| {
            head.filter(is_seen).map_or(Self::Nothing, Self::String)
        })
    }

    /// For a write. An item without a version counts as having the request's, if that is its digest.
    fn for_write(entry: &mut Entry<'_, '_>, request: &Request<'_>) -> Self {
        let mut head = entry.head();
        if let (Ok(Some(head)), Some(version)) = (&mut head, digest_in(request))
            && head.attributes.version.is_none()
            && digest_of(entry, &head.attributes) == version
        {
            head.attributes.version = Some(version);
        }
        Self::of(head, request)
    }

    fn version(&self) -> Option<u64> {
        match self {
            Self::String(head) => head.attributes.version.map(|version| version.0),
            _ => None,
        }
    }
}

#[inline(always)]
fn request_of<'c>(call: &Call<'c>, access: Access) -> Parsed<Request<'c>> {
    let request = Request::parse(call.args[2], call.args[3]);
    match request.filter(|request| request.access() == access) {
        Some(request) => Ok(request),
        None => Err(CommandError::Syntax),
    }
}

fn needs_old_value(args: &[&[u8]]) -> bool {
    Request::parse(args[2], args[3]).is_some_and(|request| {
        matches!(request.action, Action::Store(Mode::Append | Mode::Prepend))
            || digest_in(&request).is_some()
    })
}

fn digest_in(request: &Request<'_>) -> Option<Version> {
    (request.version.map(Version)).filter(|version| version.may_be_digest())
}

/// Stands in for a version that could not be stored. In the binary protocol, a client that got 0 would overwrite any value.
#[cold]
fn digest_of(entry: &Entry<'_, '_>, attributes: &Attributes) -> Version {
    let mut digest = Xxh3::with_seed(attributes.client_flags.into());
    if let Some(value) = entry.peek_any() {
        value.parts().for_each(|part| digest.update(part));
    }
    digest.update(&[attributes.is_hidden().into()]);
    Version::of_digest(digest.digest())
}

fn is_plain_set(args: &[&[u8]]) -> bool {
    Request::parse(args[2], args[3]).is_some_and(|request| request.is_plain_set())
}

#[inline]
fn expiry_of(ttl: Ttl, now: Now) -> Expiry {
    ttl.deadline()
        .map_or(Expiry::Never, |deadline| Expiry::At(now.time_of(deadline)))
}

fn is_past(expiry: Expiry, now: Now) -> bool {
    matches!(expiry, Expiry::At(deadline) if deadline <= now.time)
}

#[inline]
fn ms_left(expiry: Expiry, now: Now) -> Option<u64> {
    match expiry {
        Expiry::At(deadline) => Some(deadline.0.saturating_sub(now.time.0)),
        _ => None,
    }
}

#[inline]
fn facts_of(head: &Head, now: Now) -> Facts {
    let ttl_ms = ms_left(head.expiry(), now);
    Facts {
        client_flags: head.attributes.client_flags,
        version: head.attributes.version.map_or(0, |version| version.0),
        bytes_count: head.bytes_count,
        ttl_ms,
        earlier_ttl_ms: ttl_ms,
        ..Facts::default()
    }
}

/// The version that a write gives its item. Without one it gets a new one when a client asks.
#[inline]
fn new_version(request: &Request<'_>, entry: &mut Entry<'_, '_>) -> Option<Version> {
    chosen_version(request, entry).or_else(|| request.wants_version.then(|| entry.new_version()))
}

#[inline]
fn chosen_version(request: &Request<'_>, entry: &mut Entry<'_, '_>) -> Option<Version> {
    let number = request.new_version.filter(|&number| number != 0)?;
    Some(entry.chosen_version(number))
}

/// Lets `write` append the reply: directly to the client's output, if that is where it goes.
#[inline(always)]
fn reply_with(reply: &mut dyn ValueSink, write: impl FnOnce(&mut Vec<u8>)) {
    match reply.unframed() {
        Some(out) => write(out),
        None => {
            let mut bytes = Vec::with_capacity(128);
            write(&mut bytes);
            reply.bulk(&bytes);
        }
    }
}

#[inline]
fn reply(call: &mut Call<'_>, request: &Request<'_>, outcome: Outcome, facts: &Facts) -> Replied {
    let key = call.args[1];
    reply_with(call.reply, |out| {
        _ = request.encode(key, outcome, facts, out);
    });
    Ok(())
}

#[inline(always)]
fn get(call: &mut Call<'_>, access: Access) -> Replied {
    let (request, key, now) = (&request_of(call, access)?, call.args[1], call.keys.now());
    let mut entry = call.keys.entry(key);
    if request.leaves_unused {
        let head = entry.head();
        return get_slowly(call, request, head);
    }
    let is_plain = access == Access::Get && !request.wants_last_read;
    let found = entry.read_item(|item| {
        match is_plain && reply_if_simple(item, (request, key, now), call.reply) {
            true => None,
            false => Some(Head::of(item)),
        }
    });
    match found {
        Some(None) => entry.count(Counter::GetHits),
        None if is_plain => {
            entry.count(Counter::GetMisses);
            reply(call, request, Outcome::Missing, &Facts::default())?;
        }
        other => get_slowly(call, request, other.flatten().transpose())?,
    }
    Ok(())
}

/// False unless it is a short string that stays as it is.
#[inline(always)]
fn reply_if_simple(
    item: &Item<'_>,
    (request, key, now): (&Request<'_>, &[u8], Now),
    reply: &mut dyn ValueSink,
) -> bool {
    let Some(value) = item
        .plain_slice()
        .filter(|value| value.len() <= SHORT_BYTES_MAX)
    else {
        return false;
    };
    let head = Head {
        attributes: item.attributes(),
        deadline: item.deadline(),
        bytes_count: value.len(),
    };
    let is_simple = !head.attributes.has_state()
        && (head.attributes.version.is_some() || !request.wants_version);
    if is_simple {
        reply_with(
            reply,
            #[inline(always)]
            |out| {
                if let Some(behind) = request.encode(key, Outcome::Done, &facts_of(&head, now), out)
                {
                    out.extend_from_slice(value);
                    behind.iter().for_each(|&byte| out.push(byte));
                }
            },
        );
    }
    is_simple
}

#[inline(never)]
fn get_slowly(call: &mut Call<'_>, request: &Request<'_>, head: Parsed<Option<Head>>) -> Replied {
    let (key, now) = (call.args[1], call.keys.now());
    // After its grace time, an item is kept only for its lock.
    let has_no_value = |head: &Head| {
        matches!(head.attributes.freshness, Freshness::Expired { .. })
            && !has_stale_value(head, now.time)
    };
    let head =
        head.map(|head| head.filter(|one| request.create_ttl.is_some() || !has_no_value(one)));
    let (mut entry, found) = (call.keys.entry(key), Found::of(head, request));
    entry.count(match (request.ttl, found) {
        (Some(_), Found::String(_)) => Counter::TouchHits,
        (Some(_), _) => Counter::TouchMisses,
        (None, Found::String(_)) => Counter::GetHits,
        (None, _) => Counter::GetMisses,
    });
    let ends_it = (request.ttl).is_some_and(|ttl| is_past(expiry_of(ttl, now), now));
    let (outcome, facts) = match (found, request.create_ttl) {
        (Found::String(head), _) => (Outcome::Done, update(&mut entry, request, head, now)?),
        (Found::Nothing, Some(ttl)) => (
            Outcome::Created,
            Some(vivify(&mut entry, request, expiry_of(ttl, now), now)?),
        ),
        (Found::Nothing, None) if ends_it => {
            // It may be in its grace time, or locked.
            entry.delete();
            (Outcome::Missing, None)
        }
        _ => (Outcome::Missing, None),
    };
    let Some(facts) = facts else {
        return reply(call, request, Outcome::Missing, &Facts::default());
    };
    let mut before = Vec::new();
    match request.encode(key, outcome, &facts, &mut before) {
        Some(behind) if facts.bytes_count > 0 => {
            entry.reply_around(0..facts.bytes_count, [&before, behind], call.reply)?;
        }
        behind => call
            .reply
            .bulk(&[&before[..], behind.unwrap_or_default()].concat()),
    }
    if ends_it && outcome == Outcome::Done || facts.ttl_ms == Some(0) && request.ttl.is_some() {
        entry.delete();
    }
    Ok(())
}

/// Makes the changes that go with a read. `None` if the item was evicted for them. A time to live in the past is left to the
/// caller, who needs the value first.
fn update(
    entry: &mut Entry<'_, '_>,
    request: &Request<'_>,
    old: Head,
    now: Now,
) -> Parsed<Option<Facts>> {
    let is_guarded = matches!(
        old.attributes.freshness,
        Freshness::Expired { .. } | Freshness::Reserved
    );
    let new_expiry = request
        .ttl
        .filter(|_| !is_guarded)
        .map(|ttl| expiry_of(ttl, now));
    let is_stale = has_stale_value(&old, now.time);
    let expires_soon = request.refresh_ttl.is_some_and(|ttl| {
        let own = new_expiry
            .filter(|_| request.refreshes_by_new_ttl)
            .unwrap_or_else(|| old.expiry());
        matches!((own, expiry_of(ttl, now)), (Expiry::At(own), Expiry::At(limit)) if own < limit)
    });
    let (was_locked, is_meta_get) = (
        old.is_locked(now.time),
        request.is_meta() && request.action == Action::Get,
    );
    let mut has_won = is_meta_get && !was_locked && (is_stale || is_guarded || expires_soon);
    let mut head = old;
    if has_won && is_guarded {
        let lock_ms = request
            .create_ttl
            .and_then(|ttl| ms_left(expiry_of(ttl, now), now));
        head = locked(old, lock_ms.unwrap_or(LOCK_MS), now.time);
    } else if has_won {
        head.attributes.locked_until = Some(Time::NEVER);
    }
    if request.wants_version && head.attributes.version.is_none() {
        head.attributes.version = Some(entry.new_version());
    }
    match new_expiry.filter(|&expiry| !is_past(expiry, now)) {
        Some(expiry) => {
            let event = if expiry == Expiry::Never {
                KeyEvent::Persist
            } else {
                KeyEvent::Expire
            };
            entry.set_head(
                expiry,
                head.attributes,
                (!head.attributes.is_hidden()).then_some(event),
            )?;
        }
        None if head.attributes == old.attributes => {}
        None => has_won &= entry.annotate(head.expiry(), head.attributes),
    }
    let notes_time =
        !request.leaves_unused && (request.wants_last_read || old.attributes.read_at.is_some());
    if let Some(head) = entry.head()?.filter(|_| notes_time) {
        entry.note_read_time(head.attributes);
    }
    let Some(mut head) = entry.head()? else {
        return Ok(None);
    };
    if request.wants_version && head.attributes.version.is_none() {
        head.attributes.version = Some(digest_of(entry, &head.attributes));
    }
    Ok(Some(Facts {
        ttl_ms: ms_left(new_expiry.unwrap_or_else(|| head.expiry()), now),
        earlier_ttl_ms: ms_left(old.expiry(), now),
        idle_ms: old
            .attributes
            .read_at
            .map(|at| now.time.0.saturating_sub(at.0)),
        bytes_count: if is_guarded && !is_stale {
            0
        } else {
            head.bytes_count
        },
        is_stale,
        was_locked,
        has_won,
        ..facts_of(&head, now)
    }))
}

/// Stores an empty item, whose value this client is to compute.
fn vivify(
    entry: &mut Entry<'_, '_>,
    request: &Request<'_>,
    expiry: Expiry,
    now: Now,
) -> Parsed<Facts> {
    let attributes = Attributes {
        version: new_version(request, entry),
        freshness: Freshness::Vivified,
        locked_until: Some(Time::NEVER),
        read_at: (request.wants_last_read && !request.leaves_unused).then_some(now.time),
        ..Attributes::NONE
    };
    entry.expect_addition();
    entry.store_item(Content::Bytes(&[]), (expiry, attributes), None)?;
    Ok(Facts {
        has_won: true,
        earlier_ttl_ms: None,
        ..written(expiry, &attributes, 0, now)
    })
}

#[inline]
fn written(expiry: Expiry, attributes: &Attributes, bytes_count: usize, now: Now) -> Facts {
    Facts {
        version: attributes.version.map_or(0, |version| version.0),
        ttl_ms: ms_left(expiry, now),
        bytes_count,
        ..Facts::default()
    }
}

fn store(call: &mut Call<'_>) -> Replied {
    let (request, now) = (&request_of(call, Access::Set)?, call.keys.now());
    let mut entry = call.keys.entry(call.args[1]);
    entry.count(Counter::CmdSet);
    let expiry = request.ttl.map_or(Expiry::Never, |ttl| expiry_of(ttl, now));
    let attributes = Attributes {
        version: new_version(request, &mut entry),
        ..Attributes::with_flags(request.client_flags)
    };
    if !request.is_plain_set() {
        return store_if(call, request, (expiry, attributes));
    }
    let content = call.values.take(ItemCommand::VALUE);
    if let Err(error) = content
        .and_then(|content| entry.store_item(content, (expiry, attributes), Some(KeyEvent::Set)))
    {
        // Most clients don't look at the reply, and would go on reading the old value.
        entry.delete();
        return Err(error);
    }
    reply_stored(call, request, (expiry, &attributes))
}

#[inline(never)]
fn store_if(
    call: &mut Call<'_>,
    request: &Request<'_>,
    (mut expiry, mut attributes): (Expiry, Attributes),
) -> Replied {
    let (Action::Store(mode), now) = (request.action, call.keys.now()) else {
        return Err(CommandError::Syntax);
    };
    let mut entry = call.keys.entry(call.args[1]);
    let found = Found::for_write(&mut entry, request);
    let mut refusal = None;
    match (mode, found, request.version) {
        (Mode::Add, Found::Nothing, _) => entry.expect_addition(),
        (Mode::Replace, Found::String(_) | Found::Collection, None) => {}
        (Mode::Add, ..) => {
            entry.touch();
            refusal = Some(Outcome::NotStored);
        }
        (Mode::Set | Mode::Replace, Found::Nothing, Some(_)) => {
            entry.count(Counter::CasMisses);
            refusal = Some(Outcome::Missing);
        }
        (Mode::Set | Mode::Replace, _, Some(version)) if found.version() == Some(version) => {
            entry.count(Counter::CasHits);
        }
        // An item without a version was written after any that a client has seen.
        (Mode::Set | Mode::Replace, Found::String(old), Some(version))
            if request.invalidates && found.version().is_none_or(|own| version < own) =>
        {
            entry.count(Counter::CasHits);
            (attributes.freshness, attributes.locked_until) =
                (Freshness::Invalidated, old.attributes.locked_until);
            expiry = old.expiry();
        }
        (Mode::Set | Mode::Replace, _, Some(_)) => {
            entry.count(Counter::CasBadval);
            refusal = Some(Outcome::Differs);
        }
        (Mode::Append | Mode::Prepend, Found::String(_), Some(version @ 1..))
            if found.version() != Some(version) =>
        {
            refusal = Some(Outcome::Differs);
        }
        (Mode::Append | Mode::Prepend, Found::String(old), _) => {
            return extend(call, request, old, attributes.version);
        }
        (Mode::Append | Mode::Prepend, Found::Nothing, _) if request.create_ttl.is_some() => {
            expiry = request.create_ttl.map_or(expiry, |ttl| expiry_of(ttl, now));
        }
        _ => refusal = Some(Outcome::NotStored),
    }
    if let Some(outcome) = refusal {
        return reply(call, request, outcome, &Facts::default());
    }
    let event = match found {
        _ if !attributes.is_hidden() => Some(KeyEvent::Set),
        Found::String(old) if !old.attributes.is_hidden() => Some(KeyEvent::Del),
        _ => None,
    };
    entry.store_item(
        call.values.take(ItemCommand::VALUE)?,
        (expiry, attributes),
        event,
    )?;
    reply_stored(call, request, (expiry, &attributes))
}

#[inline]
fn reply_stored(
    call: &mut Call<'_>,
    request: &Request<'_>,
    (expiry, attributes): (Expiry, &Attributes),
) -> Replied {
    let bytes_count = call.values.argv.bytes_count(ItemCommand::VALUE);
    let facts = written(expiry, attributes, bytes_count, call.keys.now());
    reply(call, request, Outcome::Done, &facts)
}

/// Appends or prepends. The item keeps its flags and its deadline, and is fresh afterwards.
fn extend(
    call: &mut Call<'_>,
    request: &Request<'_>,
    old: Head,
    version: Option<Version>,
) -> Replied {
    let (key, now, is_append) = (
        call.args[1],
        call.keys.now(),
        request.action == Action::Store(Mode::Append),
    );
    let mut attributes = Attributes {
        version,
        ..Attributes::with_flags(old.attributes.client_flags)
    };
    let bytes_count = old.bytes_count + call.values.argv.bytes_count(ItemCommand::VALUE);
    if bytes_count > call.keys.entry(key).value_bytes_max() {
        return reply(call, request, Outcome::NotStored, &Facts::default());
    }
    if is_append && !old.attributes.is_hidden() {
        let mut entry = call.keys.entry(key);
        entry.append(call.values.take(ItemCommand::VALUE)?)?;
        if version.is_some() && !entry.annotate(Expiry::Keep, attributes) {
            attributes.version = Some(digest_of(&entry, &attributes));
        }
    } else {
        call.keys.reserve_for(key, bytes_count, Purpose::Work)?;
        let more = call.value(ItemCommand::VALUE)?;
        let mut entry = call.keys.entry(key);
        let Some(present) = entry.peek_any() else {
            return reply(call, request, Outcome::NotStored, &Facts::default());
        };
        let (before, behind): (&[u8], &[u8]) = if is_append {
            (&[], &more)
        } else {
            (&more, &[])
        };
        let mut value = Vec::with_capacity(bytes_count);
        ([before].into_iter().chain(present.parts()).chain([behind]))
            .for_each(|part| value.extend_from_slice(part));
        entry.store_item(
            Content::Bytes(&value),
            (old.expiry(), attributes),
            Some(KeyEvent::Append),
        )?;
    }
    reply(
        call,
        request,
        Outcome::Done,
        &written(old.expiry(), &attributes, bytes_count, now),
    )
}

fn delete(call: &mut Call<'_>) -> Replied {
    let (request, now) = (&request_of(call, Access::Delete)?, call.keys.now());
    let mut entry = call.keys.entry(call.args[1]);
    let found = Found::for_write(&mut entry, request);
    let new_expiry = request
        .ttl
        .filter(|_| request.invalidates)
        .map(|ttl| expiry_of(ttl, now));
    let outcome = match found {
        Found::Nothing => {
            // It may be in its grace time, or locked. What is being computed for it is outdated now.
            let hidden = entry
                .head()
                .ok()
                .flatten()
                .and_then(|head| head.attributes.version);
            if (request.version).is_none_or(|version| hidden.is_some_and(|one| one.0 == version)) {
                entry.delete();
            }
            Outcome::Missing
        }
        _ if request
            .version
            .is_some_and(|version| found.version() != Some(version)) =>
        {
            Outcome::Differs
        }
        Found::String(old)
            if (request.invalidates || request.empties)
                && !new_expiry.is_some_and(|expiry| is_past(expiry, now)) =>
        {
            let attributes = Attributes {
                client_flags: if request.empties {
                    request.client_flags
                } else {
                    old.attributes.client_flags
                },
                version: chosen_version(request, &mut entry),
                freshness: if request.invalidates {
                    Freshness::Invalidated
                } else {
                    Freshness::FRESH
                },
                locked_until: None,
                read_at: old.attributes.read_at,
            };
            let expiry = new_expiry.unwrap_or_else(|| old.expiry());
            let event = if request.invalidates {
                (!old.attributes.is_hidden()).then_some(KeyEvent::Del)
            } else {
                Some(KeyEvent::Set)
            };
            match request.empties {
                true => entry.store_item(Content::Bytes(&[]), (expiry, attributes), event)?,
                // Without room for the mark it must not stay fresh.
                false => entry
                    .set_head(expiry, attributes, event)
                    .unwrap_or_else(|_| _ = entry.delete()),
            }
            Outcome::Done
        }
        _ => {
            entry.delete();
            Outcome::Done
        }
    };
    entry.count(if outcome == Outcome::Done {
        Counter::DeleteHits
    } else {
        Counter::DeleteMisses
    });
    reply(call, request, outcome, &Facts::default())
}

fn increment(call: &mut Call<'_>) -> Replied {
    let (request, now) = (&request_of(call, Access::Increment)?, call.keys.now());
    let (mut entry, is_up) = (
        call.keys.entry(call.args[1]),
        request.action == Action::Increment,
    );
    let found = Found::for_write(&mut entry, request);
    let differs = request
        .version
        .is_some_and(|version| version != 0 && found.version() != Some(version));
    let present = (entry.peek_any())
        .filter(|value| value.len() <= COUNTER_BYTES_MAX)
        .and_then(|value| match value.as_slice() {
            Some(bytes) => counter_in(bytes),
            None => counter_in(&value.to_vec()),
        });
    let (outcome, number, expiry, old) = match (found, present, request.create_ttl) {
        (Found::Nothing, _, Some(ttl)) => {
            (Outcome::Created, request.initial, expiry_of(ttl, now), None)
        }
        (Found::Nothing, ..) => {
            entry.count(if is_up {
                Counter::IncrMisses
            } else {
                Counter::DecrMisses
            });
            return reply(call, request, Outcome::Missing, &Facts::default());
        }
        (Found::String(old), ..) if differs && old.bytes_count > 0 => {
            return reply(call, request, Outcome::Differs, &Facts::default());
        }
        (Found::String(old), Some(present), _) => {
            entry.count(if is_up {
                Counter::IncrHits
            } else {
                Counter::DecrHits
            });
            let number = if is_up {
                present.wrapping_add(request.delta)
            } else {
                present.saturating_sub(request.delta)
            };
            (
                Outcome::Done,
                number,
                request
                    .ttl
                    .map_or_else(|| old.expiry(), |ttl| expiry_of(ttl, now)),
                Some(old),
            )
        }
        _ => return reply(call, request, Outcome::NotANumber, &Facts::default()),
    };
    let attributes = Attributes {
        version: new_version(request, &mut entry),
        ..old.map_or(Attributes::NONE, |old| old.attributes)
    };
    let (mut digits, event) = (
        itoa::Buffer::new(),
        (!attributes.is_hidden()).then_some(KeyEvent::IncrBy),
    );
    let text = digits.format(number).as_bytes();
    entry.store_item(Content::Bytes(text), (expiry, attributes), event)?;
    let earlier_ttl_ms = old.and_then(|old| ms_left(old.expiry(), now));
    reply(
        call,
        request,
        outcome,
        &Facts {
            number,
            earlier_ttl_ms,
            ..written(expiry, &attributes, text.len(), now)
        },
    )
}

fn flush(call: &mut Call<'_>) -> Replied {
    let (delay, now) = (Ttl(integer(call.args[1])?), call.keys.now());
    call.keys.flush_at(
        delay
            .deadline()
            .map_or(now.time, |deadline| now.time_of(deadline)),
    );
    call.reply_ok()
}
