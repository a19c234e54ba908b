//! TLS with rustls, between a connection's socket and its session.
//!
//! ```text
//! socket --bytes--> stream.rs --plaintext--> session --replies--> stream.rs --bytes--> socket
//! files.rs      reads certificates and keys
//! names.rs      reads the name in a certificate
//! settings.rs   the configuration for new connections, which can change while the server runs
//! ```

mod files;
mod names;
mod settings;
mod stream;
mod trust;

pub use self::files::{
    AuthClients, ServerCheck, TlsClient, TlsConfig, TlsError, TlsNodes, UserField,
};
pub(crate) use self::settings::{Purpose, TlsSettings};
pub(crate) use self::stream::TlsStream;
