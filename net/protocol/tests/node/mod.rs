//! The protocol between nodes: every frame round-tripped, split, corrupted and at its limits.

mod damage;
mod greeting;
mod limits;
mod round_trip;
mod samples;
mod streams;
