//! The cluster as clients and operators see it.

pub(crate) mod endpoint;
mod replies;
pub(crate) mod sentinel;
pub(crate) mod status;
pub(crate) mod view;
