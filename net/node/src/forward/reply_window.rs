//! How many writes with replies of unknown length a client may have at other nodes.
//!
//! Such a reply may be the only copy of what the write has removed, so this node must take it, whether or not the client reads.
//! A local pipeline stops when its replies pile up. A forwarded one has been sent by then, unless it is held back here.

/// What the replies that a client awaits should take at most.
const WINDOW_BYTES: u32 = 1 << 20;
/// So many commands are sent before any reply is known.
const FIRST_COUNT: u32 = 4;

/// The expected length of a client's next reply. It rises at once, and falls within a dozen short replies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyWindow {
    reply_bytes: u32,
}

impl Default for ReplyWindow {
    fn default() -> Self {
        Self {
            reply_bytes: WINDOW_BYTES / FIRST_COUNT,
        }
    }
}

impl ReplyWindow {
    /// Whether another command may follow those that await their replies.
    #[inline]
    pub(crate) fn is_open(self, pending_count: usize) -> bool {
        pending_count * self.expected_bytes() < WINDOW_BYTES as usize
    }

    pub(crate) fn expected_bytes(self) -> usize {
        self.reply_bytes as usize
    }

    #[inline]
    pub(crate) fn note_reply(&mut self, bytes: usize) {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.reply_bytes = bytes.max(self.reply_bytes - self.reply_bytes / 4);
    }
}

#[cfg(test)]
mod tests {
    use super::ReplyWindow;

    fn width(window: ReplyWindow) -> usize {
        (0..128).take_while(|&count| window.is_open(count)).count()
    }

    #[test]
    fn it_opens_with_short_replies_and_closes_with_one_long_reply() {
        let mut window = ReplyWindow::default();
        assert_eq!(width(window), 4);
        (0..13).for_each(|_| window.note_reply(100));
        assert_eq!(width(window), 128);
        window.note_reply(100_000);
        assert_eq!(width(window), 11);
        window.note_reply(usize::MAX);
        assert_eq!(width(window), 1);
    }
}
