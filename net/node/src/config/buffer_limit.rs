//! `client-output-buffer-limit` in CONFIG: `normal HARD SOFT SECONDS pubsub HARD SOFT SECONDS`.

use std::fmt;

use fulmar_protocol::command::number::{memory_bytes, parse_i64};

/// Limits the messages that wait for a slow client; 0: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BufferLimit {
    /// A client with more is disconnected at once.
    pub hard_bytes: u64,
    /// A client with more is disconnected
    pub soft_bytes: u64,
    /// after this time.
    pub soft_seconds: u64,
}

impl BufferLimit {
    /// Redis's default for subscribers.
    pub const SUBSCRIBERS: Self = Self {
        hard_bytes: 32 << 20,
        soft_bytes: 8 << 20,
        soft_seconds: 60,
    };

    /// How long the soft limit may be exceeded.
    pub fn soft_ms(&self) -> u64 {
        self.soft_seconds.saturating_mul(1_000)
    }
}

impl fmt::Display for BufferLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            hard_bytes,
            soft_bytes,
            soft_seconds,
        } = self;
        write!(f, "{hard_bytes} {soft_bytes} {soft_seconds}")
    }
}

/// The new limit of subscribers. That of normal clients can only be `normal_bytes`, and no client is a
/// replica.
pub(crate) fn parse(
    text: &[u8],
    normal_bytes: u64,
    mut subscribers: BufferLimit,
) -> Result<BufferLimit, &'static str> {
    let mut words = text
        .split(|&byte| byte == b' ')
        .filter(|word| !word.is_empty());
    while let Some(class) = words.next() {
        let (Some(hard), Some(soft), Some(seconds)) = (words.next(), words.next(), words.next())
        else {
            return Err("Wrong number of arguments in buffer limit configuration.");
        };
        let is = |name: &[u8]| class.eq_ignore_ascii_case(name);
        if ![&b"normal"[..], b"slave", b"replica", b"pubsub"]
            .into_iter()
            .any(is)
        {
            return Err("Invalid client class specified in buffer limit configuration.");
        }
        let seconds = parse_i64(seconds).and_then(|seconds| u64::try_from(seconds).ok());
        let (Some(hard_bytes), Some(soft_bytes), Some(soft_seconds)) =
            (memory_bytes(hard), memory_bytes(soft), seconds)
        else {
            return Err(
                "Error in hard, soft or soft_seconds setting in buffer limit configuration.",
            );
        };
        let limit = BufferLimit {
            hard_bytes,
            soft_bytes,
            soft_seconds,
        };
        if is(b"pubsub") {
            subscribers = limit;
        } else if is(b"normal") && (hard_bytes, soft_bytes) != (normal_bytes, 0) {
            return Err("changing the limit for normal clients needs a restart");
        }
    }
    Ok(subscribers)
}

#[cfg(test)]
mod tests {
    use super::{BufferLimit, parse};

    fn changed(text: &str) -> Result<String, &'static str> {
        parse(text.as_bytes(), 1_000, BufferLimit::SUBSCRIBERS).map(|limit| limit.to_string())
    }

    #[test]
    fn a_class_is_changed_alone() {
        let before = "33554432 8388608 60";
        for (text, expected) in [
            ("", before),
            ("pubsub 1mb 0 0", "1048576 0 0"),
            ("PUBSUB 2k 1K 5", "2000 1000 5"),
            ("normal 1000 0 0 pubsub 1 1 1", "1 1 1"),
            ("slave 256mb 64mb 60", before),
        ] {
            assert_eq!(changed(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn what_is_wrong_is_said_as_redis_does() {
        for (text, expected) in [
            ("pubsub 1 2", "Wrong number"),
            ("foo 1 2 3", "Invalid client class"),
            ("pubsub x 0 0", "Error in hard"),
            ("pubsub 1 1 -1", "Error in hard"),
            ("pubsub 99999999999999999999 0 0", "Error in hard"),
            ("pubsub 9999999999999gb 0 0", "Error in hard"),
            ("normal 0 0 0", "changing the limit"),
        ] {
            let error = changed(text).expect_err(text);
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
