//! The engine's errors in Redis's words.

use fulmar_engine::{IncrError, StoreError};
use fulmar_protocol::CommandError;

/// An error of storing a whole value.
#[cold]
pub(crate) fn store(error: StoreError) -> CommandError {
    match error {
        StoreError::KeyTooLong => CommandError::KeyTooLong,
        StoreError::ValueTooLong => CommandError::ValueTooLong,
        StoreError::WrongType => CommandError::WrongType,
        StoreError::TooManyElements => CommandError::TooManyElements,
        StoreError::DatabaseClosed => CommandError::DatabaseClosed,
        // All other errors mean that there is no memory.
        _ => CommandError::OutOfMemory,
    }
}

/// An error of a write that would have made a value too long.
#[cold]
pub(crate) fn grow(error: StoreError) -> CommandError {
    match error {
        StoreError::ValueTooLong => CommandError::StringTooLong,
        other => store(other),
    }
}

#[cold]
pub(crate) fn incr(error: IncrError) -> CommandError {
    match error {
        IncrError::Overflow => CommandError::IncrementOverflow,
        IncrError::Store(error) => store(error),
        _ => CommandError::NotAnInteger,
    }
}
