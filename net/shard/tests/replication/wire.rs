//! Replication messages in flight, as their bytes.

use fulmar_cluster::replication::{
    Control, ControlSink, Entry, Header, decode_control, decode_entry,
};

/// A batch in flight.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    pub(crate) header: Header,
    pub(crate) bytes: Vec<u8>,
}

impl Batch {
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&Entry<'_>)) {
        let mut input = self.bytes.as_slice();
        while !input.is_empty() {
            decode_entry(&mut input, &mut visit).expect("it was encoded");
        }
    }
}

/// A follower's messages that were sent together.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) header: Header,
    pub(crate) bytes: Vec<u8>,
}

impl Reply {
    pub(crate) fn for_each(&self, visit: impl FnMut(&Control<'_>)) {
        let (mut input, mut sink) = (self.bytes.as_slice(), Visit(visit));
        while !input.is_empty() {
            decode_control(&mut input, &mut sink).expect("it was encoded");
        }
    }
}

struct Visit<F>(F);

impl<F: FnMut(&Control<'_>)> ControlSink for Visit<F> {
    fn control(&mut self, control: &Control<'_>) {
        self.0(control);
    }
}
