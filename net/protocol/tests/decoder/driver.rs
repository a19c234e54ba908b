//! Drives the decoder: keeps unconsumed input and checks the decoder's guarantees.

use fulmar_protocol::resp::{Decoded, Decoder, INPUT_KEPT_MAX, Slices, WireError};

/// A decoding result as a connection sees it, with staged values reassembled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Command(Vec<Vec<u8>>),
    Refused(String),
    Error(WireError),
}

/// Decodes a stream that comes in the given chunks.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) decoder: Decoder,
    pub(crate) outcomes: Vec<Outcome>,
    /// The positions and staged values of the current command.
    staged: Vec<(usize, Vec<u8>)>,
    kept: Vec<u8>,
    steps_count: usize,
}

impl Driver {
    pub(crate) fn new(value_bytes_max: usize) -> Self {
        Self {
            decoder: Decoder::new(value_bytes_max, fulmar_commands::table::long_argument),
            outcomes: Vec::new(),
            staged: Vec::new(),
            kept: Vec::new(),
            steps_count: 0,
        }
    }

    /// All outcomes of a stream that arrives in `chunks`.
    pub(crate) fn run<'a>(
        value_bytes_max: usize,
        chunks: impl IntoIterator<Item = &'a [u8]>,
    ) -> Vec<Outcome> {
        let mut driver = Self::new(value_bytes_max);
        for chunk in chunks {
            driver.feed(chunk);
        }
        driver.outcomes
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.outcomes.last(), Some(Outcome::Error(_)))
    }

    /// On every second call, consumes a long value's bytes directly, bypassing the decoder.
    fn take_directly(&mut self, input: &[u8]) -> usize {
        self.steps_count += 1;
        let count = self.decoder.value_bytes_left().min(input.len());
        if count == 0 || self.steps_count.is_multiple_of(2) {
            return 0;
        }
        let (_, value) = self.staged.last_mut().expect("a value has begun");
        value.extend_from_slice(&input[..count]);
        self.decoder.skip_value(count);
        count
    }

    pub(crate) fn feed(&mut self, chunk: &[u8]) {
        if self.is_closed() {
            return;
        }
        let mut input = std::mem::take(&mut self.kept);
        input.extend_from_slice(chunk);
        let mut slices = Slices::new();
        let mut at = 0;
        loop {
            at += self.take_directly(&input[at..]);
            let consumed = match self.decoder.decode(&input[at..], &mut slices) {
                Decoded::Need => break,
                Decoded::Skip { consumed } => {
                    assert!(consumed > 0, "a skip makes progress");
                    consumed
                }
                Decoded::Command { frame, consumed } => {
                    let argv = frame.argv();
                    let mut args: Vec<_> = argv.args.iter().map(|arg| arg.to_vec()).collect();
                    assert_eq!(argv.staged.len(), self.staged.len());
                    for (staged, (position, value)) in argv.staged.iter().zip(self.staged.drain(..))
                    {
                        assert_eq!(staged.position, position);
                        assert_eq!(staged.bytes_count, value.len());
                        assert!(args[position].is_empty());
                        args[position] = value;
                    }
                    self.outcomes.push(Outcome::Command(args));
                    consumed
                }
                Decoded::StagedBegin {
                    staged, consumed, ..
                } => {
                    self.staged.push((staged.position, Vec::new()));
                    consumed
                }
                Decoded::StagedPart { bytes, consumed } => {
                    assert!(!bytes.is_empty());
                    let (_, value) = self.staged.last_mut().expect("a part follows a begin");
                    value.extend_from_slice(bytes);
                    consumed
                }
                Decoded::Refused { error, consumed } => {
                    self.staged.clear();
                    self.outcomes.push(Outcome::Refused(error.to_string()));
                    consumed
                }
                Decoded::Error(error) => {
                    self.outcomes.push(Outcome::Error(error));
                    return;
                }
            };
            at += consumed;
        }
        self.kept = input.split_off(at);
        assert!(
            self.kept.len() < INPUT_KEPT_MAX,
            "no more than that is kept"
        );
        if self.kept.is_empty() && self.staged.is_empty() && !self.decoder.is_inside_command() {
            assert_eq!(
                self.decoder.buffered_bytes(),
                0,
                "nothing is held between commands"
            );
        }
    }
}
