//! The state of the cluster that all threads of a node share. The control thread writes most of it.

pub(crate) mod board;
mod busy;
pub(crate) mod map;
pub(crate) mod operator_requests;
pub(crate) mod revocations;
pub(crate) mod route;
pub(crate) mod seeds;
pub(crate) mod serving;
pub(crate) mod shared;
pub(crate) mod stop_mark;
pub(crate) mod view;
