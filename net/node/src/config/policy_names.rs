//! The eviction policies by Redis's names.

use fulmar_engine::Eviction;

/// In Redis's order. A policy that does not exist here means the one that is most like it.
const POLICIES: [(&str, Eviction); 10] = [
    ("volatile-lru", Eviction::VolatileLru),
    ("volatile-lfu", Eviction::VolatileLru),
    ("volatile-random", Eviction::VolatileLru),
    ("volatile-ttl", Eviction::VolatileTtl),
    ("allkeys-lru", Eviction::Lru),
    ("allkeys-lfu", Eviction::S3Fifo),
    ("allkeys-random", Eviction::Lru),
    ("noeviction", Eviction::Never),
    ("allkeys-s3-fifo", Eviction::S3Fifo),
    ("allkeys-auto", Eviction::Auto),
];
pub(crate) const NOT_A_POLICY: &str = "argument(s) must be one of the following: volatile-lru, volatile-lfu, \
     volatile-random, volatile-ttl, allkeys-lru, allkeys-lfu, allkeys-random, noeviction, allkeys-s3-fifo, allkeys-auto";

/// The policy for one of Redis's names.
pub fn eviction_named(name: &[u8]) -> Option<Eviction> {
    let named = |(own, _): &&(&str, _)| name.eq_ignore_ascii_case(own.as_bytes());
    { POLICIES.iter().find(named) }.map(|&(_, eviction)| eviction)
}

/// The policy by Redis's name. Redis has no name for S3-FIFO, which also evicts any key.
pub(crate) const fn maxmemory_policy(eviction: Eviction) -> &'static str {
    match eviction {
        Eviction::Lru => "allkeys-lru",
        Eviction::S3Fifo => "allkeys-s3-fifo",
        Eviction::Auto => "allkeys-auto",
        Eviction::VolatileLru | Eviction::VolatileTtl | Eviction::Never => eviction.name(),
    }
}
