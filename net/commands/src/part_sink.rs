//! The reply of one slice of a command.

use fulmar_protocol::{CommandError, ReplySink};
use fulmar_shard::{Leased, ValueSink};

use crate::call::length;

/// Keeps the head of a reply, which is an integer or the length of an array, and passes on the rest.
pub(crate) struct PartSink<'s> {
    head: Option<i64>,
    rest: &'s mut dyn ValueSink,
}

impl<'s> PartSink<'s> {
    pub(crate) fn new(rest: &'s mut dyn ValueSink) -> Self {
        Self { head: None, rest }
    }

    pub(crate) fn head(&self) -> i64 {
        self.head.unwrap_or(0)
    }
}

impl ReplySink for PartSink<'_> {
    fn integer(&mut self, value: i64) {
        match self.head {
            None => self.head = Some(value),
            Some(_) => self.rest.integer(value),
        }
    }

    fn array(&mut self, count: usize) {
        match self.head {
            None => self.head = Some(length(count)),
            Some(_) => self.rest.array(count),
        }
    }

    fn status(&mut self, text: &str) {
        self.rest.status(text);
    }

    fn error(&mut self, error: &CommandError) {
        self.rest.error(error);
    }

    fn null(&mut self) {
        self.rest.null();
    }

    fn null_array(&mut self) {
        self.rest.null_array();
    }

    fn bulk(&mut self, bytes: &[u8]) {
        self.rest.bulk(bytes);
    }

    fn bulk_parts(&mut self, bytes_count: usize, parts: &mut dyn Iterator<Item = &[u8]>) {
        self.rest.bulk_parts(bytes_count, parts);
    }

    fn map(&mut self, count: usize) {
        self.rest.map(count);
    }

    fn verbatim(&mut self, text: &str) {
        self.rest.verbatim(text);
    }
}

impl ValueSink for PartSink<'_> {
    fn written(&self) -> &[u8] {
        self.rest.written()
    }

    fn takes_leases(&self) -> bool {
        self.rest.takes_leases()
    }

    fn bulk_leased(&mut self, leased: Leased, around: [&[u8]; 2]) {
        self.rest.bulk_leased(leased, around);
    }
}
