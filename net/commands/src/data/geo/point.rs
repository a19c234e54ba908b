//! Points on the earth, and the scores that stand for them: 26 bits of each coordinate, interleaved.

use std::ops::Range;

const BITS: u32 = 26;
/// Web Mercator ends here.
const LATITUDE_MAX: f64 = 85.051_128_78;
const LONGITUDE_MAX: f64 = 180.0;
/// The one that Redis takes, in metres.
const EARTH_RADIUS: f64 = 6_372_797.560_856;

/// In degrees.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

/// An area around a point, in metres.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    Circle(f64),
    Box { width: f64, height: f64 },
}

/// Runs of 1, 2, 4... set bits, with as many clear ones between.
const RUNS: [u64; 6] = [
    u64::MAX / 3,
    u64::MAX / 5,
    u64::MAX / 0x11,
    u64::MAX / 0x101,
    u64::MAX / 0x1_0001,
    u32::MAX as u64,
];

/// Moves the lower 32 bits to the even places.
fn spread(bits: u64) -> u64 {
    (0..5).rfold(bits & RUNS[5], |bits, step| {
        (bits | bits << (1 << step)) & RUNS[step]
    })
}

fn gather(bits: u64) -> u64 {
    (0..5).fold(bits & RUNS[0], |bits, step| {
        (bits | bits >> (1 << step)) & RUNS[step + 1]
    })
}

/// The number of the cell that has a coordinate, among `2^bits` between `-max` and `max`.
#[expect(clippy::cast_possible_truncation, reason = "it is small")]
fn cell_of(degrees: f64, max: f64, bits: u32) -> i64 {
    ((degrees + max) / (2.0 * max) * f64::from(1 << bits)).floor() as i64
}

fn interleave(column: i64, row: i64) -> u64 {
    spread(column.cast_unsigned()) << 1 | spread(row.cast_unsigned())
}

impl Point {
    pub(super) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    fn bits(self, latitude_max: f64) -> u64 {
        interleave(
            cell_of(self.longitude, LONGITUDE_MAX, BITS),
            cell_of(self.latitude, latitude_max, BITS),
        )
    }

    pub(super) fn score(self) -> f64 {
        self.bits(LATITUDE_MAX) as f64
    }

    /// The middle of a score's cell.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "it saturates"
    )]
    pub(super) fn of(score: f64) -> Self {
        let middle = |cell: u64, max: f64| {
            let edge = |cell: u64| cell as f64 / f64::from(1 << BITS) * (2.0 * max) - max;
            f64::midpoint(edge(cell), edge(cell + 1)).clamp(-max, max)
        };
        Self {
            longitude: middle(gather(score as u64 >> 1), LONGITUDE_MAX),
            latitude: middle(gather(score as u64), LATITUDE_MAX),
        }
    }

    /// Its standard geohash, of which the last character is beyond the precision.
    pub(super) fn geohash(self) -> [u8; 11] {
        let bits = self.bits(90.0);
        let digit = |at: usize| {
            if at < 10 {
                bits >> (47 - 5 * at) & 31
            } else {
                0
            }
        };
        std::array::from_fn(|at| {
            b"0123456789bcdefghjkmnpqrstuvwxyz"[usize::from(digit(at).to_le_bytes()[0])]
        })
    }

    /// In metres, by the haversine formula.
    pub(super) fn distance(self, other: Self) -> f64 {
        let (one, two) = (self.latitude.to_radians(), other.latitude.to_radians());
        let (north, east) = (
            ((two - one) / 2.0).sin(),
            ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin(),
        );
        2.0 * EARTH_RADIUS
            * (north * north + one.cos() * two.cos() * east * east)
                .sqrt()
                .min(1.0)
                .asin()
    }
}

impl Shape {
    /// A point's distance from the centre, if it is inside.
    pub(super) fn distance_within(self, centre: Point, point: Point) -> Option<f64> {
        let (distance, corner) = (
            centre.distance(point),
            Point {
                latitude: point.latitude,
                ..centre
            },
        );
        let is_inside = match self {
            Self::Circle(radius) => distance <= radius,
            Self::Box { width, height } => {
                centre.distance(corner) <= height / 2.0 && corner.distance(point) <= width / 2.0
            }
        };
        is_inside.then_some(distance)
    }

    pub(super) fn bounds(self, centre: Point) -> Bounds {
        let (east, north) = match self {
            Self::Circle(radius) => (radius, radius),
            Self::Box { width, height } => (width / 2.0, height / 2.0),
        };
        // A member stands for the middle of its cell, which the margin allows for.
        let north = (north / EARTH_RADIUS).to_degrees() + 1e-5;
        let narrowest = (centre.latitude.abs() + north)
            .min(LATITUDE_MAX)
            .to_radians()
            .cos();
        let sine = (east / EARTH_RADIUS / 2.0)
            .min(std::f64::consts::FRAC_PI_2)
            .sin()
            / narrowest;
        let east = (2.0 * sine.min(1.0).asin()).to_degrees() + 1e-5;
        Bounds {
            centre,
            east,
            north,
        }
    }
}

/// How far a shape reaches from its centre at most, in degrees.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) centre: Point,
    east: f64,
    north: f64,
}

impl Bounds {
    /// Tells whether a score may be inside. The bits of a coordinate keep their order when they are spread, so it decodes nothing.
    #[expect(clippy::cast_possible_truncation, reason = "it saturates")]
    pub(super) fn filter(self) -> impl Fn(f64) -> bool {
        let ends = |middle: f64, reach: f64, max: f64| {
            [middle - reach, middle + reach]
                .map(|end| spread(cell_of(end.clamp(-max, max), max, BITS).cast_unsigned()))
        };
        let wraps = self.centre.longitude.abs() + self.east >= LONGITUDE_MAX;
        let [west, east] = ends(
            self.centre.longitude,
            if wraps { f64::INFINITY } else { self.east },
            LONGITUDE_MAX,
        );
        let [south, north] = ends(self.centre.latitude, self.north, LATITUDE_MAX);
        move |score| {
            let bits = (score as i64).cast_unsigned();
            (west..=east).contains(&(bits >> 1 & RUNS[0]))
                && (south..=north).contains(&(bits & RUNS[0]))
        }
    }

    /// The scores of a few cells that cover it, in rising order.
    pub(super) fn cells(self) -> Vec<Range<f64>> {
        let Self {
            centre,
            east,
            north,
        } = self;
        let share = (east / LONGITUDE_MAX).max(north / LATITUDE_MAX);
        let bits = (1..=BITS)
            .rfind(|&bits| share * f64::from(1 << bits) <= 3.0)
            .unwrap_or(1);
        let cells = |middle: f64, reach: f64, max: f64| {
            let reach = reach.min(2.0 * max);
            cell_of(middle - reach, max, bits)..=cell_of(middle + reach, max, bits)
        };
        // The highest valid coordinates lie in one more cell.
        let (count, mut all) = (1 << bits, Vec::with_capacity(32));
        for row in
            cells(centre.latitude, north, LATITUDE_MAX).filter(|row| (0..=count).contains(row))
        {
            for column in
                cells(centre.longitude, east, LONGITUDE_MAX).map(|column| column.rem_euclid(count))
            {
                all.push(interleave(column, row));
                all.extend((column == 0).then(|| interleave(count, row)));
            }
        }
        all.sort_unstable();
        all.dedup();
        let score = |cell: u64| (cell << (2 * (BITS - bits))) as f64;
        all.chunk_by(|cell, next| cell + 1 == *next)
            .map(|run| score(run[0])..score(run[0] + run.len() as u64))
            .collect()
    }
}
