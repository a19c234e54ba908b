//! Errors that close a connection.

/// Input that is not RESP: the connection answers with [`write_to`](Self::write_to) and closes.
///
/// The rest of the input can't be interpreted, so nothing more is decoded. None of these errors changed
/// state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WireError {
    /// The number of arguments is no number, or above [`ARGUMENTS_MAX`](super::ARGUMENTS_MAX).
    MultibulkLength,
    /// A length is no number, negative, or above [`BULK_BYTES_MAX`](super::BULK_BYTES_MAX).
    BulkLength,
    /// Too many arguments for a client that is not authenticated.
    UnauthenticatedMultibulk,
    /// Too long an argument for such a client.
    UnauthenticatedBulk,
    /// This byte is where a `$` should be.
    ExpectedDollar(u8),
    /// The line with the number of arguments does not end.
    MultibulkCountTooBig,
    /// The line with a length does not end.
    BulkCountTooBig,
    /// An inline command does not end.
    InlineTooBig,
    /// An inline command has an unclosed quote.
    UnbalancedQuotes,
    /// HTTP, perhaps from a browser that a foreign web page uses to attack this port. There is no reply: the
    /// connection just closes.
    CrossProtocol,
    /// TLS on a port without it. There is no reply either.
    Tls,
}

impl WireError {
    /// Appends the error as RESP, or nothing if the client speaks another protocol.
    pub fn write_to(self, out: &mut Vec<u8>) {
        let detail: &[u8] = match self {
            Self::MultibulkLength => b"invalid multibulk length",
            Self::BulkLength => b"invalid bulk length",
            Self::UnauthenticatedMultibulk => b"unauthenticated multibulk length",
            Self::UnauthenticatedBulk => b"unauthenticated bulk length",
            Self::ExpectedDollar(_) => b"expected '$', got '",
            Self::MultibulkCountTooBig => b"too big mbulk count string",
            Self::BulkCountTooBig => b"too big bulk count string",
            Self::InlineTooBig => b"too big inline request",
            Self::UnbalancedQuotes => b"unbalanced quotes in request",
            Self::CrossProtocol | Self::Tls => return,
        };
        out.extend_from_slice(b"-ERR Protocol error: ");
        out.extend_from_slice(detail);
        if let Self::ExpectedDollar(byte) = self {
            out.push(if matches!(byte, b'\r' | b'\n') {
                b' '
            } else {
                byte
            });
            out.push(b'\'');
        }
        out.extend_from_slice(b"\r\n");
    }
}
