//! The arguments of a `sendmsg` with several pieces: replies, and values that are sent without a copy.

use fulmar_node::Replies;

/// The most pieces of one send; the others follow in the next one.
const PIECES_MAX: usize = 64;

/// It points into replies, which must neither change nor be dropped while it is in use.
pub(crate) struct SendMessage {
    header: libc::msghdr,
    pieces: Vec<libc::iovec>,
}

impl SendMessage {
    /// It is boxed, because the header points to the pieces, and the kernel may read it later.
    pub(crate) fn new(replies: &Replies, offset: usize) -> Box<Self> {
        let pieces = replies.pieces(offset, PIECES_MAX).into_iter();
        let pieces = pieces.map(|(pointer, length)| libc::iovec {
            iov_base: pointer.cast_mut().cast(),
            iov_len: length,
        });
        // SAFETY: all fields are numbers or pointers, which may be zero.
        let header: libc::msghdr = unsafe { std::mem::zeroed() };
        let mut message = Box::new(Self {
            header,
            pieces: pieces.collect(),
        });
        message.header.msg_iov = message.pieces.as_mut_ptr();
        message.header.msg_iovlen = message.pieces.len();
        message
    }

    pub(crate) fn header(&self) -> *const libc::msghdr {
        &raw const self.header
    }
}
