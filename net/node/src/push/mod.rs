//! Messages that clients get without asking: of channels (`pubsub`), of client-side caching (`tracking`), and of
//! MONITOR. `client::pushes` carries them to the client's core.

pub(crate) mod monitors;
pub(crate) mod pubsub;
pub(crate) mod tracking;
