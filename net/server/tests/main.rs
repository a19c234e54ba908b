//! Servers in this process, through real sockets.

mod clients;
mod cluster;
mod serving;
