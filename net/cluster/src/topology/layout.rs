//! How a cluster lays its keys out over its nodes.

use std::fmt;

/// What placement aims for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Layout {
    /// Each node has a share of the ranges.
    #[default]
    Spread,
    /// One node is the primary of all ranges, and each replica has them all. Other nodes stand by.
    Whole,
}

impl Layout {
    /// The layout with this name, in any case.
    pub fn named(name: &[u8]) -> Option<Self> {
        [Self::Spread, Self::Whole]
            .into_iter()
            .find(|one| name.eq_ignore_ascii_case(one.name().as_bytes()))
    }

    /// Its name in settings and reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Spread => "spread",
            Self::Whole => "whole",
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
