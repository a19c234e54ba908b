//! Places on the earth: sorted sets whose scores are coordinates.

mod point;
pub(crate) mod search;

use fulmar_protocol::CommandError;
use fulmar_shard::CollectionType::SortedSet;
use fulmar_shard::{KeyEvent, Put, ValueSink};

use self::point::Point;
use super::collections::claim_beyond;
use super::collections::score::score;
use super::f80::fixed;
use crate::arguments::is;
use crate::table::declare::*;

const READ: Keys = Keys::first(&["RO", "access"]);
/// The longest answers for one member.
const GEOHASH_REPLY_BYTES: usize = 18;
const POSITION_REPLY_BYTES: usize = 60;

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    write(("geoadd", -5), Group::Geo, STORES, Repeat::Never, Keys::first(&["RW", "update"]), add)
        .syntax("key [NX|XX] [CH] (longitude latitude member)...")
        .docs("3.2.0", "O(log N) for each place", "Add places with their coordinates"),
    read(("geodist", -4), Group::Geo, SLOW, READ, distance)
        .syntax("key member member [M|KM|FT|MI]")
        .docs("3.2.0", "O(log N)", "Measure the distance between two places"),
    read(("geohash", -2), Group::Geo, SLOW, READ, |call| reply_each(call, GEOHASH_REPLY_BYTES, reply_geohash))
        .syntax("key [member]...")
        .docs("3.2.0", "O(log N) for each place", "Read the geohashes of places"),
    read(("geopos", -2), Group::Geo, SLOW, READ, |call| reply_each(call, POSITION_REPLY_BYTES, reply_position))
        .syntax("key [member]...")
        .docs("3.2.0", "O(log N) for each place", "Read the coordinates of places"),
];

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Parsed<Point> {
    let (longitude, latitude) = (score(longitude)?, score(latitude)?);
    let invalid = || {
        CommandError::script(format!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    };
    Some(Point {
        longitude,
        latitude,
    })
    .filter(|point| point.is_valid())
    .ok_or_else(invalid)
}

/// The metres of a unit.
fn parse_unit(word: &[u8]) -> Parsed<f64> {
    let units = [
        ("m", 1.0),
        ("km", 1_000.0),
        ("ft", 0.3048),
        ("mi", 1_609.34),
    ];
    let found = units
        .into_iter()
        .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    Ok(found
        .ok_or(CommandError::Other(
            "unsupported unit provided. please use M, KM, FT, MI",
        ))?
        .1)
}

fn reply_distance(distance: f64, reply: &mut dyn ValueSink) {
    reply.bulk(fixed(distance, 4).as_bytes());
}

fn reply_position(point: Option<Point>, reply: &mut dyn ValueSink) {
    let Some(point) = point else {
        return reply.null_array();
    };
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        reply.double(
            fixed(degrees, 17)
                .trim_end_matches('0')
                .trim_end_matches('.'),
        );
    }
}

fn reply_geohash(point: Option<Point>, reply: &mut dyn ValueSink) {
    match point {
        Some(point) => reply.bulk(&point.geohash()),
        None => reply.null(),
    }
}

fn points_of(call: &mut Call<'_>, names: &[&[u8]]) -> Parsed<Vec<Option<Point>>> {
    let found = call
        .keys
        .entry(call.args[1])
        .read_collection(SortedSet, |set| {
            names
                .iter()
                .map(|name| Some(Point::of(set.get(name)?.score())))
                .collect()
        })?;
    Ok(found.unwrap_or_else(|| vec![None; names.len()]))
}

fn reply_each(
    call: &mut Call<'_>,
    bytes_each: usize,
    write: fn(Option<Point>, &mut dyn ValueSink),
) -> Replied {
    call.reserve_reply(call.args[1], call.args[2..].len() * bytes_each)?;
    let points = points_of(call, &call.args[2..])?;
    call.reply.array(points.len());
    points
        .into_iter()
        .for_each(|point| write(point, call.reply));
    Ok(())
}

fn distance(call: &mut Call<'_>) -> Replied {
    let unit = match call.args[4..] {
        [] => 1.0,
        [word] => parse_unit(word)?,
        _ => return Err(CommandError::Syntax),
    };
    match points_of(call, &call.args[2..4])?[..] {
        [Some(one), Some(other)] => reply_distance(one.distance(other) / unit, call.reply),
        _ => call.reply.null(),
    }
    Ok(())
}

fn add(call: &mut Call<'_>) -> Replied {
    let is_option = |word: &&&[u8]| is(word, b"NX") || is(word, b"XX") || is(word, b"CH");
    let (options, rest) =
        call.args[2..].split_at(call.args[2..].iter().take_while(is_option).count());
    let [only_new, only_old, counts_changed] =
        [b"NX", b"XX", b"CH"].map(|name| options.iter().any(|word| is(word, name)));
    let ((places @ [_, ..], []), false) = (rest.as_chunks(), only_new && only_old) else {
        return Err(CommandError::Syntax);
    };
    let scores = places
        .iter()
        .map(|[longitude, latitude, _]| Ok(parse_point(longitude, latitude)?.score()));
    let (scores, mut count) = (scores.collect::<Parsed<Vec<_>>>()?, 0);
    let _claim = claim_beyond(call, 0)?;
    call.keys
        .entry(call.args[1])
        .edit_collection(SortedSet, KeyEvent::ZAdd, |edit| {
            for ([.., name], score) in places.iter().zip(scores) {
                if !(only_new || only_old) || edit.view().get(name).is_some() == only_old {
                    let put = edit.put(name, &score.to_le_bytes())?;
                    count +=
                        usize::from(put == Put::Added || put == Put::Replaced && counts_changed);
                }
            }
            Ok(())
        })?;
    call.reply_count(count)
}
