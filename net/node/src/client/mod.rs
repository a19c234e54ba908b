//! What the node knows of each client: its state, its entry in CLIENT LIST, and its mailbox.

mod core_lists;
mod mail_memory;
pub(crate) mod map_ports;
pub(crate) mod pushes;
pub(crate) mod registry;
pub(crate) mod service;
pub(crate) mod state;
pub(crate) mod subscriptions;
pub(crate) mod tracking;
