//! CLIENT TRACKING and the other commands for client-side caching, with Redis's errors and order of checks.

use std::collections::BTreeSet;

use fulmar_protocol::command::number::parse_i64;
use fulmar_protocol::{CommandError, ReplySink};

use super::NodeHandle;
use crate::client::state::ClientState;
use crate::client::tracking::Tracking;
use crate::client::tracking::TrackingMode::{self, Broadcast, OptIn, OptOut};

/// The most bytes for the prefixes of one client, each of which counts 64 bytes more.
const PREFIX_BYTES_MAX: usize = 64 * 1024;
/// So many bytes of prefixes are accepted even while memory is short.
const PREFIX_FREE_BYTES: usize = 1_024;
/// The client, its registration and the node's two tables each have a copy of the prefixes.
const COPIES_COUNT: usize = 4;

/// CLIENT TRACKING.
pub(super) fn set(
    mode: &[u8],
    options: &[&[u8]],
    client: &mut ClientState,
    node: &mut NodeHandle<'_, '_>,
) -> Result<(), CommandError> {
    let Options {
        mut wanted,
        modes,
        prefixes,
    } = read_options(options, node)?;
    if mode.eq_ignore_ascii_case(b"off") {
        wanted = Tracking::default();
    } else if mode.eq_ignore_ascii_case(b"on") {
        let current = &client.tracking;
        check(current, &modes, &prefixes)?;
        wanted.mode = modes.first().copied().unwrap_or(TrackingMode::Reads);
        wanted.is_choice_given = current.is_choice_given;
        if wanted.mode == Broadcast {
            if !client.is_cluster_client
                && node
                    .cluster()
                    .is_some_and(|view| view.topology().is_standby(view.own()))
            {
                return refuse("this node stands by and sees no changes; use BCAST at the primary");
            }
            wanted.prefixes.clone_from(&current.prefixes);
            let all = if prefixes.is_empty() {
                &[&b""[..]][..]
            } else {
                &prefixes
            };
            wanted.prefixes.extend(all.iter().map(|&one| one.into()));
            let bytes = bytes_of(wanted.prefixes.iter().map(|one| &**one));
            if bytes > PREFIX_FREE_BYTES && node.dispatcher.memory.are_buffers_large() {
                return Err(CommandError::OutOfMemory);
            }
            wanted.prefixes_bytes = COPIES_COUNT * bytes;
        }
    } else {
        return Err(CommandError::Syntax);
    }
    client.tracking = wanted;
    node.track(client);
    Ok(())
}

/// The options of CLIENT TRACKING, which may contradict each other.
struct Options<'a> {
    wanted: Tracking,
    modes: Vec<TrackingMode>,
    prefixes: Vec<&'a [u8]>,
}

fn read_options<'a>(
    mut options: &[&'a [u8]],
    node: &mut NodeHandle<'_, '_>,
) -> Result<Options<'a>, CommandError> {
    let (mut wanted, mut modes, mut prefixes) = (Tracking::default(), Vec::new(), Vec::new());
    while let [option, rest @ ..] = options {
        options = rest;
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        match rest {
            [id, rest @ ..] if is(b"redirect") => {
                if wanted.redirect != 0 {
                    return refuse("A client can only redirect to a single other client");
                }
                let id = parse_i64(id).ok_or(CommandError::NotAnInteger)?;
                wanted.redirect = id.cast_unsigned();
                if node.process().clients.get(wanted.redirect).is_none() {
                    return refuse("The client ID you want redirect to does not exist");
                }
                options = rest;
            }
            [prefix, rest @ ..] if is(b"prefix") => {
                prefixes.push(*prefix);
                options = rest;
            }
            _ if is(b"bcast") => modes.push(Broadcast),
            _ if is(b"optin") => modes.push(OptIn),
            _ if is(b"optout") => modes.push(OptOut),
            _ if is(b"noloop") => wanted.is_no_loop = true,
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(Options {
        wanted,
        modes,
        prefixes,
    })
}

/// Checks whether the new settings are compatible with each other and with the current ones.
fn check(
    current: &Tracking,
    modes: &[TrackingMode],
    prefixes: &[&[u8]],
) -> Result<(), CommandError> {
    let is_choosing = modes.contains(&OptIn) || modes.contains(&OptOut);
    if !modes.contains(&Broadcast) && !prefixes.is_empty() {
        return refuse("PREFIX option requires BCAST mode to be enabled");
    }
    if current.is_on() && (current.mode == Broadcast) != modes.contains(&Broadcast) {
        return refuse(
            "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        );
    }
    if modes.contains(&Broadcast) && is_choosing {
        return refuse("OPTIN and OPTOUT are not compatible with BCAST");
    }
    if modes.contains(&OptIn) && modes.contains(&OptOut) {
        return refuse("You can't specify both OPTIN mode and OPTOUT mode");
    }
    if modes.contains(&OptIn) && current.mode == OptOut
        || modes.contains(&OptOut) && current.mode == OptIn
    {
        return refuse(
            "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it \
             with a different mode.",
        );
    }
    check_prefixes(&current.prefixes, prefixes)
}

fn bytes_of<'p>(prefixes: impl Iterator<Item = &'p [u8]>) -> usize {
    prefixes.map(|one| one.len() + 64).sum()
}

/// Checks that no key can match two prefixes of a client.
fn check_prefixes(current: &BTreeSet<Box<[u8]>>, new: &[&[u8]]) -> Result<(), CommandError> {
    let all = (current.iter().map(|one| &**one)).chain(new.iter().copied());
    if bytes_of(all) > PREFIX_BYTES_MAX {
        return refuse("The prefixes of a client take too much memory");
    }
    let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
    for (position, &prefix) in new.iter().enumerate() {
        let known = current.iter().find(|one| overlap(one, prefix));
        let given = || new[position + 1..].iter().find(|one| overlap(one, prefix));
        let (which, other) = match (known, given()) {
            (Some(known), _) => (&b"an existing"[..], &**known),
            (None, Some(&given)) => (&b"another provided"[..], given),
            (None, None) => continue,
        };
        let text = [
            b"ERR Prefix '",
            up_to_zero(prefix),
            b"' overlaps with ",
            which,
            b" prefix '",
            up_to_zero(other),
            b"'. Prefixes for a single client must not overlap.",
        ];
        return Err(CommandError::script(text.concat()));
    }
    Ok(())
}

/// CLIENT CACHING.
pub(super) fn set_caching(mode: &[u8], client: &mut ClientState) -> Result<(), CommandError> {
    let tracking = &mut client.tracking;
    if !tracking.is_on() {
        return refuse(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    }
    if mode.eq_ignore_ascii_case(b"yes") {
        if tracking.mode != OptIn {
            return refuse(
                "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            );
        }
    } else if mode.eq_ignore_ascii_case(b"no") {
        if tracking.mode != OptOut {
            return refuse(
                "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            );
        }
    } else {
        return Err(CommandError::Syntax);
    }
    tracking.is_choice_given = true;
    Ok(())
}

/// CLIENT TRACKINGINFO.
pub(super) fn describe(tracking: &Tracking, reply: &mut dyn ReplySink) {
    let flags = [
        (tracking.is_on(), "on"),
        (!tracking.is_on(), "off"),
        (tracking.mode == Broadcast, "bcast"),
        (tracking.mode == OptIn, "optin"),
        (
            tracking.mode == OptIn && tracking.is_choice_given,
            "caching-yes",
        ),
        (tracking.mode == OptOut, "optout"),
        (
            tracking.mode == OptOut && tracking.is_choice_given,
            "caching-no",
        ),
        (tracking.is_no_loop, "noloop"),
        (tracking.is_redirect_broken, "broken_redirect"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set);
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.clone().count());
    flags.for_each(|(_, name)| reply.bulk(name.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(tracking.target());
    reply.bulk(b"prefixes");
    reply.array(tracking.prefixes.len());
    tracking.prefixes.iter().for_each(|one| reply.bulk(one));
}

/// Redis quotes text only up to its first NUL byte.
fn up_to_zero(text: &[u8]) -> &[u8] {
    text.split(|&byte| byte == 0).next().unwrap_or_default()
}

fn refuse<T>(text: &str) -> Result<T, CommandError> {
    Err(CommandError::script(format!("ERR {text}")))
}

impl NodeHandle<'_, '_> {
    /// Applies a client's new tracking settings.
    pub(super) fn track(&mut self, client: &ClientState) {
        let process = self.process();
        let Some(registration) = process.clients.get(client.id) else {
            return;
        };
        let wanted = &client.tracking;
        let target = process.clients.get(wanted.redirect);
        process.tracking.set(&registration, wanted, target);
        // A broadcast needs shards to report their changes now. Otherwise the first read sees to that.
        if wanted.mode == Broadcast {
            self.change_shards(|shard| _ = process.tracking.listen(shard));
        }
    }
}
