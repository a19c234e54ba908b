//! Prints without a panic when the disk is full or the pipe is closed.
//!
//! A tool finishes its work then. Lost results make it fail at its end; lost progress lines and warnings don't.

use std::fmt::Arguments;
use std::io::{self, Write, stderr, stdout};
use std::sync::OnceLock;

/// Replaces `print!`.
macro_rules! out {
    ($($text:tt)*) => { $crate::output::to_stdout(format_args!($($text)*), "") };
}

/// Replaces `println!`.
macro_rules! outln {
    ($($text:tt)*) => { $crate::output::to_stdout(format_args!($($text)*), "\n") };
}

/// Replaces `eprint!`.
macro_rules! err {
    ($($text:tt)*) => { $crate::output::to_stderr(format_args!($($text)*), "") };
}

/// Replaces `eprintln!`.
macro_rules! errln {
    ($($text:tt)*) => { $crate::output::to_stderr(format_args!($($text)*), "\n") };
}

static FAILURE: OnceLock<io::Error> = OnceLock::new();

pub(crate) fn to_stdout(text: Arguments<'_>, end: &str) {
    if let Err(error) = write!(stdout(), "{text}{end}") {
        FAILURE.get_or_init(|| error);
    }
}

pub(crate) fn to_stderr(text: Arguments<'_>, end: &str) {
    let _ = write!(stderr(), "{text}{end}");
}

/// The first error of the standard output.
pub(crate) fn failure() -> Option<&'static io::Error> {
    FAILURE.get()
}
