//! What the node says about itself: INFO, metrics and overviews. Nothing here changes any state.

mod cluster;
pub(crate) mod collect;
pub(crate) mod facts;
mod flash;
pub(crate) mod info;
pub(crate) mod metrics;
pub(crate) mod overview;
pub(crate) mod replication;
pub(crate) mod risks;
pub(crate) mod shares;
