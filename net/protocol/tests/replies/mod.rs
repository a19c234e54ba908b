//! Replies: the encoder's bytes.

mod encoder;
mod parser;
