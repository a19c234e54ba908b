//! Messages that clients get without asking: of channels (`pubsub`), of client-side caching (`tracking`), and of
//! MONITOR. `pushes` carries them to the client's core.

mod core_lists;
pub(crate) mod monitors;
pub(crate) mod pubsub;
pub(crate) mod pushes;
pub(crate) mod tracking;
