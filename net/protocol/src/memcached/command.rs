//! The commands that requests become.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::encoder::Shape;
use super::{KEY_BYTES_MAX, ReplyForm, Ttl};

/// One of the five commands that execute requests on a key. Users' rights tell them apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`name` has their names")]
pub enum Access {
    Get,
    Touch,
    Set,
    Delete,
    Increment,
}

impl Access {
    /// Its name in the table of commands.
    #[inline]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "mcget",
            Self::Touch => "mctouch",
            Self::Set => "mcset",
            Self::Delete => "mcdel",
            Self::Increment => "mcincr",
        }
    }
}

/// A request on one key, borrowed from the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ItemCommand<'a> {
    /// The command.
    pub access: Access,
    /// The form of its reply.
    pub form: ReplyForm,
    /// The key is still in base64.
    pub is_base64: bool,
    /// Name, key, verb, rest and value.
    pub(super) args: [&'a [u8]; 5],
}

impl<'a> ItemCommand<'a> {
    /// The position of the value among the arguments.
    pub const VALUE: usize = 4;

    #[inline]
    pub(super) fn new(access: Access, [key, verb, rest]: [&'a [u8]; 3], form: ReplyForm) -> Self {
        Self {
            access,
            form,
            is_base64: false,
            args: [access.name().as_bytes(), key, verb, rest, &[]],
        }
    }

    /// Deletes a key without a reply.
    pub fn silent_deletion(key: &'a [u8]) -> Self {
        Self::new(
            Access::Delete,
            [key, b"delete", &[]],
            ReplyForm::text(Shape::Silent),
        )
    }

    /// Its name and arguments; the key as it was sent.
    #[inline]
    pub fn args(&self) -> &[&'a [u8]] {
        &self.args[..Self::VALUE + usize::from(self.access == Access::Set)]
    }

    /// Calls `use_args` with these, and the key decoded.
    pub fn with_args<R>(&self, use_args: impl FnOnce(&[&[u8]]) -> R) -> R {
        let (mut buffer, mut plain) = ([0; KEY_BYTES_MAX], *self);
        if self.is_base64 {
            plain.args[1] =
                decode_key(self.args[1], &mut buffer).expect("the decoder has checked it");
        }
        use_args(plain.args())
    }
}

pub(super) fn decode_key<'b>(text: &[u8], buffer: &'b mut [u8; KEY_BYTES_MAX]) -> Option<&'b [u8]> {
    let length = STANDARD.decode_slice(text, buffer).ok()?;
    Some(&buffer[..length]).filter(|key| !key.is_empty())
}

/// A request without a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerCommand<'a> {
    /// `flush_all`, with its delay.
    Flush(Ttl),
    /// `stats`.
    Stats,
    /// `stats reset`.
    ResetStats,
    /// `stats cachedump` of so many keys; 0 is all.
    CacheDump(u64),
    /// `lru_crawler metadump`.
    MetaDump,
    /// `cache_memlimit`, in MiB.
    SetMemory(u64),
    /// With a user and a password.
    Authenticate(&'a [u8], &'a [u8]),
}

impl ServerCommand<'_> {
    /// Calls `use_args` with the name and the arguments of the command that does this.
    pub fn with_args<R>(self, use_args: impl FnOnce(&[&[u8]]) -> R) -> R {
        match self {
            Self::Flush(Ttl(delay)) => use_args(&[b"mcflush", delay.to_string().as_bytes()]),
            Self::Stats => use_args(&[b"INFO", b"default", b"memcached"]),
            Self::CacheDump(count) => use_args(&[b"mcdump", count.to_string().as_bytes()]),
            Self::MetaDump => use_args(&[b"mcdump"]),
            Self::ResetStats => use_args(&[b"CONFIG", b"RESETSTAT"]),
            Self::SetMemory(mib) => use_args(&[
                b"CONFIG",
                b"SET",
                b"maxmemory",
                format!("{mib}mb").as_bytes(),
            ]),
            Self::Authenticate(user, password) => use_args(&[b"AUTH", user, password]),
        }
    }
}
