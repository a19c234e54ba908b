//! The invariants, one per file.

pub(crate) mod acknowledged;
pub(crate) mod epochs;
pub(crate) mod handed_over;
pub(crate) mod incarnations;
pub(crate) mod owners;
pub(crate) mod primaries;
pub(crate) mod quiet;

/// The result of a check; an error describes the violation.
pub(crate) type Verdict = Result<(), String>;
