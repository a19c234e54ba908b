//! What the binaries `fulmar` and `loadgen` have in common. It serves only them, and changes with them.

pub mod hidden;
pub mod login;
pub mod manual;
pub mod reference_page;
