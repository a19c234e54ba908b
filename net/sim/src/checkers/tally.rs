//! How much was judged, and how much excused.

use std::collections::BTreeMap;
use std::fmt;

use super::excuses::Excuse;

/// The checkers, and how many verdicts each must give in a hundred seeds. That is about a tenth of the usual.
const VERDICTS_MIN: [(&str, u64); 29] = [
    ("batches", 1_000),
    ("counters", 500),
    ("dictionaries", 300),
    ("documents", 1_000),
    ("events", 1_000),
    ("expiry", 20),
    ("flash", 300),
    ("guard", 30),
    ("history", 30_000),
    ("invalidations", 400),
    ("losses", 7),
    ("matching", 400),
    ("members", 1_000),
    ("memory", 6_000),
    ("messages", 4_000),
    ("order", 100),
    ("queues", 100),
    ("reference", 1_000),
    ("replicas", 9),
    ("replies", 100_000),
    ("results", 100),
    ("rights", 1_000),
    ("scan", 80),
    ("settling", 10),
    ("shares", 300),
    ("snapshots", 2_000),
    ("sums", 1_000),
    ("tracking", 5_000),
    ("transactions", 1_000),
];

/// The counts of one run or of many. `Display` shows them as tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// By checker, the verdicts that needed no excuse.
    pub judged: BTreeMap<&'static str, u64>,
    /// The uses of each excuse.
    pub excused: BTreeMap<Excuse, u64>,
}

impl Tally {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        (other.judged.iter())
            .for_each(|(checker, count)| *self.judged.entry(checker).or_default() += count);
        (other.excused.iter())
            .for_each(|(&excuse, count)| *self.excused.entry(excuse).or_default() += count);
    }

    /// The checkers that have judged next to nothing for so many seeds. A few seeds may lack some kinds of clients.
    pub fn idle_checkers(&self, seeds_count: u64) -> Vec<&'static str> {
        let is_idle = |(checker, least): &(&str, u64)| {
            seeds_count >= 30 && 100 * self.judged.get(checker).unwrap_or(&0) < least * seeds_count
        };
        VERDICTS_MIN
            .into_iter()
            .filter(is_idle)
            .map(|(checker, _)| checker)
            .collect()
    }

    pub(crate) fn excuses_count(&self) -> u64 {
        self.excused.values().sum()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "verdicts without an excuse:")?;
        for (checker, count) in &self.judged {
            writeln!(f, "{count:>12}  {checker}")?;
        }
        write!(f, "excuses:")?;
        for (excuse, page, _) in Excuse::ALL {
            write!(
                f,
                "\n{:>12}  {excuse:?} ({page})",
                self.excused.get(excuse).unwrap_or(&0)
            )?;
        }
        Ok(())
    }
}
