//! Finds the places in a circle or a box.

use std::cmp::Ordering;
use std::ops::Range;

use fulmar_shard::{Collection, Direction, Expiry, Purpose};
use fulmar_shard::{Keyspace, Target};

use super::point::Bounds;
use super::point::Shape;
use super::*;
use crate::arguments::integer;
use crate::data::has_word;
use crate::data::steps::{Pause, TextId, Texts};

/// About what a place takes in a list of them and in the reply, beside its name.
const PLACE_BYTES: usize = 200;
/// A search for up to half as many places drops the others whenever it has found this many.
const KEPT_MAX: usize = 2_048;
/// No name is longer, except those that a sorted set counts as long.
const SHORT_NAME_BYTES: usize = 256;
/// Looking at so many members is faster than searching for a gap between them.
const UNDIVIDED_MAX: usize = 24;

const SOURCE: KeySpec = KeySpec::at(1, &["RO", "access"]);
const TARGET: &[&str] = &["OW", "update"];
const AROUND_POINT: Keys = Keys::Together(&[
    SOURCE,
    KeySpec::at(6, TARGET).behind("STORE"),
    KeySpec::at(6, TARGET).behind("STOREDIST"),
]);
const AROUND_MEMBER: Keys = Keys::Together(&[
    SOURCE,
    KeySpec::at(5, TARGET).behind("STORE"),
    KeySpec::at(5, TARGET).behind("STOREDIST"),
]);
const COMPLEXITY: &str = "O(log N + places near the area)";

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    read(("geosearch", -7), Group::Geo, SLOW, READ, |call| execute(call, Form::Search, false))
        .syntax("key (FROMMEMBER member|FROMLONLAT longitude latitude) (BYRADIUS distance|BYBOX distance distance) (M|KM|\
            FT|MI) [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]")
        .docs("6.2.0", COMPLEXITY, "Find the places in a circle or a box"),
    write(("geosearchstore", -8), Group::Geo, STORES, Repeat::Never,
        Keys::Together(&[KeySpec::at(1, TARGET), KeySpec::at(2, &["RO", "access"])]), |call| execute(call, Form::Search, true))
        .syntax("destination key (FROMMEMBER member|FROMLONLAT longitude latitude) (BYRADIUS distance|\
            BYBOX distance distance) (M|KM|FT|MI) [ASC|DESC] [COUNT count [ANY]] [STOREDIST]")
        .docs("6.2.0", COMPLEXITY, "Store the places in a circle or a box"),
    write(("georadius", -6), Group::Geo, STORES, Repeat::Never, AROUND_POINT, |call| execute(call, Form::Point, true))
        .syntax("key longitude latitude distance (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|\
            DESC] [(STORE|STOREDIST) destination]")
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE`")
        .replies_with_data_if(stores_nothing)
        .docs("3.2.0", COMPLEXITY, "Find or store the places around a point"),
    read(("georadius_ro", -6), Group::Geo, SLOW, READ, |call| execute(call, Form::Point, false))
        .syntax("key longitude latitude distance (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|\
            DESC]")
        .deprecated("6.2.0", "`GEOSEARCH`")
        .docs("3.2.10", COMPLEXITY, "Find the places around a point"),
    write(("georadiusbymember", -5), Group::Geo, STORES, Repeat::Never, AROUND_MEMBER, |call| execute(call, Form::Member, true))
        .syntax("key member distance (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC] \
            [(STORE|STOREDIST) destination]")
        .deprecated("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE`")
        .replies_with_data_if(stores_nothing)
        .docs("3.2.0", COMPLEXITY, "Find or store the places around a member"),
    read(("georadiusbymember_ro", -5), Group::Geo, SLOW, READ, |call| execute(call, Form::Member, false))
        .syntax("key member distance (M|KM|FT|MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC]")
        .deprecated("6.2.0", "`GEOSEARCH`")
        .docs("3.2.10", COMPLEXITY, "Find the places around a member"),
];

/// What follows the keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// Only options.
    Search,
    /// A point and a radius.
    Point,
    /// A member and a radius.
    Member,
}

#[derive(Default)]
struct Search<'a> {
    /// With true if it was given as a member.
    centre: Option<(Point, bool)>,
    /// With the metres of its unit.
    shape: Option<(Shape, f64)>,
    /// Whether the distance, the score and the coordinates are shown.
    shown: [bool; 3],
    order: Option<Direction>,
    count: Option<usize>,
    takes_any: bool,
    target: Option<&'a [u8]>,
    stores_distance: bool,
}

#[derive(Clone, Copy)]
struct Found {
    name: TextId,
    score: f64,
    distance: f64,
}

fn parse_length(text: &[u8], error: &'static str) -> Parsed<f64> {
    score(text).map_err(|_| CommandError::Other(error))
}

fn parse_circle(radius: &[u8], unit: &[u8]) -> Parsed<(Shape, f64)> {
    match parse_length(radius, "need numeric radius")? {
        ..0.0 => Err(CommandError::Other("radius cannot be negative")),
        radius => parse_unit(unit).map(|unit| (Shape::Circle(radius * unit), unit)),
    }
}

fn parse_box([width, height, unit]: [&[u8]; 3]) -> Parsed<(Shape, f64)> {
    match (
        parse_length(width, "need numeric width")?,
        parse_length(height, "need numeric height")?,
    ) {
        (..0.0, _) | (_, ..0.0) => Err(CommandError::Other("height or width cannot be negative")),
        (width, height) => parse_unit(unit).map(|unit| {
            (
                Shape::Box {
                    width: width * unit,
                    height: height * unit,
                },
                unit,
            )
        }),
    }
}

/// Any point will do if the key is missing.
fn member_of(set: Option<&Collection<'_>>, name: &[u8]) -> Parsed<(Point, bool)> {
    let missing = CommandError::Other("could not decode requested zset member");
    let member = set.map(|set| set.get(name).ok_or(missing)).transpose()?;
    Ok((member.map_or_default(|one| Point::of(one.score())), true))
}

impl<'a> Search<'a> {
    fn parse(
        args: &[&'a [u8]],
        (form, may_store): (Form, bool),
        set: Option<&Collection<'_>>,
    ) -> Parsed<Self> {
        let mut search = Self::default();
        let mut rest = match form {
            Form::Search => {
                search.target = may_store.then_some(args[1]);
                &args[2 + usize::from(may_store)..]
            }
            Form::Point => {
                search.centre = Some((parse_point(args[2], args[3])?, false));
                search.shape = Some(parse_circle(args[4], args[5])?);
                &args[6..]
            }
            Form::Member => {
                search.centre = Some(member_of(set, args[2])?);
                let shape = set.map(|_| parse_circle(args[3], args[4])).transpose()?;
                search.shape = shape.or(Some((Shape::Circle(0.0), 1.0)));
                &args[5..]
            }
        };
        while !rest.is_empty() {
            rest = &rest[search.parse_option(rest, (form, may_store), set)?..];
        }
        let name = String::from_utf8_lossy(args[0]);
        Err(CommandError::script(
            if search.target.is_some() && search.shown.contains(&true) {
                let what = if form == Form::Search {
                    "GEOSEARCHSTORE"
                } else {
                    "STORE option in GEORADIUS"
                };
                format!(
                    "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
                )
            } else if search.centre.is_none() {
                format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
            } else if search.shape.is_none() {
                format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {name}")
            } else if search.takes_any && search.count.is_none() {
                "ERR the ANY argument requires COUNT argument".to_owned()
            } else {
                return Ok(search);
            },
        ))
    }

    /// Reads the first option, and returns the number of its words.
    fn parse_option(
        &mut self,
        args: &[&'a [u8]],
        (form, may_store): (Form, bool),
        set: Option<&Collection<'_>>,
    ) -> Parsed<usize> {
        let is_circle = self
            .shape
            .map(|(shape, _)| matches!(shape, Shape::Circle(_)));
        let is_member = self.centre.map(|(_, is_member)| is_member);
        match (
            &args[0].to_ascii_uppercase()[..],
            &args[1..],
            form == Form::Search,
        ) {
            (b"WITHDIST", ..) => self.shown[0] = true,
            (b"WITHHASH", ..) => self.shown[1] = true,
            (b"WITHCOORD", ..) => self.shown[2] = true,
            (b"ANY", ..) => self.takes_any = true,
            (b"ASC", ..) => self.order = Some(Direction::Forward),
            (b"DESC", ..) => self.order = Some(Direction::Backward),
            (b"STOREDIST", _, true) if may_store => self.stores_distance = true,
            (b"COUNT", [count, ..], _) => {
                let count = usize::try_from(integer(count)?)
                    .ok()
                    .filter(|&count| count > 0);
                self.count = Some(count.ok_or(CommandError::Other("COUNT must be > 0"))?);
                return Ok(2);
            }
            (word @ (b"STORE" | b"STOREDIST"), [key, ..], false) if may_store => {
                (self.target, self.stores_distance) = (Some(*key), word != b"STORE");
                return Ok(2);
            }
            (b"FROMMEMBER", [name, ..], true) if is_member != Some(false) => {
                self.centre = Some(member_of(set, name)?);
                return Ok(2);
            }
            (b"FROMLONLAT", [longitude, latitude, ..], true) if is_member != Some(true) => {
                self.centre = Some((parse_point(longitude, latitude)?, false));
                return Ok(3);
            }
            (b"BYRADIUS", [radius, unit, ..], true) if is_circle != Some(false) => {
                self.shape = Some(parse_circle(radius, unit)?);
                return Ok(3);
            }
            (b"BYBOX", &[width, height, unit, ..], true) if is_circle != Some(true) => {
                self.shape = Some(parse_box([width, height, unit])?);
                return Ok(4);
            }
            _ => return Err(CommandError::Syntax),
        }
        Ok(1)
    }

    /// The most places that it has at a time.
    fn kept_max(&self) -> usize {
        match self.count {
            Some(count) if self.takes_any => count,
            Some(count) if count <= KEPT_MAX / 2 => KEPT_MAX,
            _ => usize::MAX,
        }
    }

    fn compare(&self, one: &Found, other: &Found) -> Ordering {
        match self.order {
            Some(Direction::Backward) => other.distance.total_cmp(&one.distance),
            _ => one.distance.total_cmp(&other.distance),
        }
    }

    /// Drops the places that are beyond its count, and their names.
    #[cold]
    fn keep_best(&self, all: &mut Vec<Found>, names: &mut Texts) {
        all.sort_by(|one, other| self.compare(one, other));
        all.truncate(self.count.unwrap_or(usize::MAX));
        let old = std::mem::take(names);
        for found in all {
            found.name = names.push(old.get(found.name));
        }
    }

    fn find(
        &self,
        keys: &mut Keyspace<'_>,
        key: &[u8],
        (bounds, candidates): (Bounds, Vec<Range<usize>>),
        names: &mut Texts,
    ) -> Parsed<Vec<Found>> {
        let Some((shape, unit)) = self.shape else {
            return Ok(Vec::new());
        };
        let (mut all, enough) = (
            Vec::new(),
            self.count.filter(|_| self.takes_any).unwrap_or(usize::MAX),
        );
        let (may_be_inside, kept_max) = (bounds.filter(), self.kept_max());
        for ranks in candidates {
            keys.visit(
                key,
                (ranks, Direction::Forward),
                #[inline(always)]
                |member| {
                    let score = member.score();
                    if may_be_inside(score)
                        && let Some(metres) = shape
                            .distance_within(bounds.centre, Point::of(score))
                            .filter(|_| all.len() < enough)
                    {
                        if all.len() == kept_max {
                            self.keep_best(&mut all, names);
                        }
                        all.push(Found {
                            name: names.push(&member.name.bytes()),
                            score,
                            distance: metres / unit,
                        });
                    }
                    all.len() < enough
                },
            )?;
        }
        if self.order.is_some() || self.count.is_some() && !self.takes_any {
            keys.sort(&mut all, |one, other| self.compare(one, other))?;
        }
        all.truncate(self.count.unwrap_or(usize::MAX));
        Ok(all)
    }

    #[expect(clippy::cast_possible_truncation, reason = "it saturates")]
    fn reply(&self, found: &Found, name: &[u8], reply: &mut dyn ValueSink) {
        if let more @ 1.. = self.shown.iter().filter(|&&is_shown| is_shown).count() {
            reply.array(1 + more);
        }
        reply.bulk(name);
        if self.shown[0] {
            reply_distance(found.distance, reply);
        }
        if self.shown[1] {
            reply.integer(found.score as i64);
        }
        if self.shown[2] {
            reply_position(Some(Point::of(found.score)), reply);
        }
    }
}

/// The ranks of the members that may be inside.
fn candidates(set: &Collection<'_>, bounds: Bounds) -> Vec<Range<usize>> {
    let mut all = Vec::new();
    if set.len() <= 4 * UNDIVIDED_MAX {
        all.push(0..set.len());
    } else if let cells = bounds.cells()
        && let Some((first, last)) = cells.first().zip(cells.last())
    {
        narrow(
            set,
            &cells,
            set.count_below(first.start, false)..set.count_below(last.end, false),
            &mut all,
        );
    }
    all
}

/// Adds the ranks from the first of some cells to the last, without the widest gaps between them.
fn narrow(
    set: &Collection<'_>,
    cells: &[Range<f64>],
    ranks: Range<usize>,
    all: &mut Vec<Range<usize>>,
) {
    match (1..cells.len()).max_by_key(|&at| (cells[at].start - cells[at - 1].end).to_bits()) {
        Some(at) if ranks.len() > UNDIVIDED_MAX => {
            narrow(
                set,
                &cells[..at],
                ranks.start..set.count_below(cells[at - 1].end, false),
                all,
            );
            narrow(
                set,
                &cells[at..],
                set.count_below(cells[at].start, false)..ranks.end,
                all,
            );
        }
        _ if ranks.is_empty() => {}
        _ => all.push(ranks),
    }
}

fn execute(call: &mut Call<'_>, form: Form, may_store: bool) -> Replied {
    let source = call.args[if form == Form::Search && may_store {
        2
    } else {
        1
    }];
    let entry = call.keys.entry(source);
    let set = entry.peek_collection(SortedSet)?;
    let search = Search::parse(call.args, (form, may_store), set.as_ref())?;
    let bytes_of = |set: &Collection<'_>, ranks: Range<usize>| {
        ranks.len() * PLACE_BYTES + 2 * set.bytes_of(ranks)
    };
    let ((shape, _), (centre, _)) = search
        .shape
        .zip(search.centre)
        .ok_or(CommandError::Syntax)?;
    let bounds = shape.bounds(centre);
    let candidates = set.map_or_else(Vec::new, |set| candidates(&set, bounds));
    let bytes = set.map_or(0, |set| {
        candidates
            .iter()
            .map(|ranks| bytes_of(&set, ranks.clone()))
            .sum()
    });
    let long_bytes = set.map_or(0, |set| set.long_bytes_of(0..set.len()));
    let kept_bytes = (search.kept_max())
        .saturating_mul(PLACE_BYTES + 2 * SHORT_NAME_BYTES)
        .saturating_add(2 * long_bytes);
    call.keys.expect_bytes(bytes)?;
    search
        .target
        .map(|target| call.require_key(target))
        .transpose()?;
    call.keys.reserve_for(
        source,
        bytes.min(kept_bytes),
        Purpose::work_if(search.target.is_some()),
    )?;
    call.keys.entry(source).read_collection(SortedSet, |_| ())?;
    let mut names = Texts::default();
    let all = search.find(&mut call.keys, source, (bounds, candidates), &mut names)?;
    let Some(target) = search.target else {
        call.require_reader_room(all.len() * PLACE_BYTES)?;
        call.reply.array(all.len());
        call.keys.for_each(&all, |found| {
            search.reply(found, names.get(found.name), call.reply);
        })?;
        return call.keys.free(all);
    };
    let event = if form == Form::Search {
        KeyEvent::GeoSearchStore
    } else {
        KeyEvent::GeoRadiusStore
    };
    let count =
        call.keys
            .store_collection(target, (SortedSet, Expiry::Never), Some(event), |new| {
                let score_of = |one: &Found| {
                    if search.stores_distance {
                        one.distance
                    } else {
                        one.score
                    }
                };
                let is_sorted =
                    !search.stores_distance && search.order.is_none() && search.count.is_none();
                new.edit(|edit| edit.reserve(all.len()))?;
                new.for_each(all.iter(), |edit, one| {
                    let (name, score) = (names.get(one.name), &score_of(one).to_le_bytes());
                    if is_sorted {
                        edit.append(name, score)
                    } else {
                        edit.put(name, score).map(drop)
                    }
                })?;
                new.keys.free(all)
            })?;
    call.reply_count(count)
}

fn stores_nothing(args: &[&[u8]]) -> bool {
    !has_word(&args[2..], "STORE") && !has_word(&args[2..], "STOREDIST")
}
