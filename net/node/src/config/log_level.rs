//! The levels of the log.

/// From the quietest on: Redis's levels, and some that other programs have. Each includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogLevel {
    /// Nothing.
    Nothing,
    /// Problems that need an operator.
    Error,
    /// Possible problems.
    Warning,
    /// Rare events.
    #[default]
    Notice,
    /// Details for finding a fault. The levels above log no more than this one.
    Verbose,
    /// The same as [`Verbose`](Self::Verbose).
    Debug,
    /// The same as [`Verbose`](Self::Verbose).
    Trace,
}

impl LogLevel {
    const ALL: [Self; 7] = [
        Self::Nothing,
        Self::Error,
        Self::Warning,
        Self::Notice,
        Self::Verbose,
        Self::Debug,
        Self::Trace,
    ];

    /// The level with this name in CONFIG.
    pub(crate) fn find(name: &[u8]) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|level| name.eq_ignore_ascii_case(level.name().as_bytes()))
    }

    /// Its name in CONFIG.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Notice => "notice",
            Self::Verbose => "verbose",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }
}
