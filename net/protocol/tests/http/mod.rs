//! Black-box tests of the HTTP codec: requests in every way they can arrive, and responses.

mod client;
mod decode;
mod encode;
mod framing;
mod limits;
mod properties;
