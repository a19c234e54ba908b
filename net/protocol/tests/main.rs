//! The codecs through their public interfaces.

mod decoder;
mod http;
mod memcached;
mod node;
mod replies;
