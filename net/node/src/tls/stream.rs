//! The TLS state of a connection, which decrypts received bytes and encrypts replies. It has no socket and no clock.

use std::sync::Arc;

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{ClientConfig, Error, ServerConfig};

/// The most bytes that encryption adds to a record, in any version of TLS.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The most plaintext in a record.
const RECORD_PLAINTEXT_BYTES: usize = 16 * 1_024;
/// The most memory that an empty buffer keeps.
const IDLE_BYTES_MAX: usize = 4 * 1_024;

/// The TLS state of a connection.
pub(crate) struct TlsStream {
    side: Side,
    /// Received bytes that are not a complete record yet.
    incoming: Vec<u8>,
    outgoing: Vec<u8>,
    is_open: bool,
    /// The received bytes were invalid, and an alert was written. They must not be processed again.
    has_failed: bool,
    has_remote_closed: bool,
    has_written_close_notify: bool,
}

enum Side {
    Server(Box<UnbufferedServerConnection>),
    Client(Box<UnbufferedClientConnection>),
}

/// What the connections of servers and clients have in common.
trait Records {
    type Data;

    fn process<'c, 'i>(&'c mut self, bytes: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data>;

    /// Whether rustls has something to send itself, such as an alert.
    fn has_pending_output(&self) -> bool;
}

impl Records for UnbufferedServerConnection {
    type Data = ServerConnectionData;

    fn process<'c, 'i>(&'c mut self, bytes: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(bytes)
    }

    fn has_pending_output(&self) -> bool {
        self.wants_write()
    }
}

impl Records for UnbufferedClientConnection {
    type Data = ClientConnectionData;

    fn process<'c, 'i>(&'c mut self, bytes: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Data> {
        self.process_tls_records(bytes)
    }

    fn has_pending_output(&self) -> bool {
        self.wants_write()
    }
}

impl TlsStream {
    /// The server's side of a connection.
    pub(crate) fn accept(config: &Arc<ServerConfig>) -> Result<Self, Error> {
        let connection = UnbufferedServerConnection::new(Arc::clone(config))?;
        Ok(Self::new(Side::Server(Box::new(connection))))
    }

    /// The client's side of a connection.
    pub(crate) fn connect(
        config: &Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Self, Error> {
        let connection = UnbufferedClientConnection::new(Arc::clone(config), name)?;
        let mut stream = Self::new(Side::Client(Box::new(connection)));
        stream.receive(&[], &mut Vec::new())?;
        Ok(stream)
    }

    fn new(side: Side) -> Self {
        Self {
            side,
            incoming: Vec::new(),
            outgoing: Vec::new(),
            is_open: false,
            has_failed: false,
            has_remote_closed: false,
            has_written_close_notify: false,
        }
    }

    /// Whether the handshake is complete.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// The certificate of the other side, if it has sent one.
    pub(super) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        let chain = match &self.side {
            Side::Server(one) => one.peer_certificates(),
            Side::Client(one) => one.peer_certificates(),
        };
        chain?.first()
    }

    /// Whether the other side has sent a `close_notify`.
    pub(crate) fn has_remote_closed(&self) -> bool {
        self.has_remote_closed
    }

    /// Stores bytes from the socket for the next [`receive`](Self::receive).
    pub(crate) fn keep(&mut self, bytes: &[u8]) {
        self.incoming.extend_from_slice(bytes);
    }

    /// Processes bytes from the socket, and appends the decrypted ones to `plaintext`.
    ///
    /// # Errors
    /// The connection has failed. The output, with an alert for the other side, is still to be sent.
    pub(crate) fn receive(&mut self, bytes: &[u8], plaintext: &mut Vec<u8>) -> Result<(), Error> {
        if !self.has_failed {
            self.incoming.extend_from_slice(bytes);
        }
        let progress = self.advance(plaintext, |_, _| {});
        if self.incoming.is_empty() {
            self.incoming.shrink_to(IDLE_BYTES_MAX);
        }
        progress
    }

    /// Encrypts bytes, and appends them to the output. The handshake must be complete.
    pub(crate) fn send(&mut self, plaintext: &[u8]) -> Result<(), Error> {
        let records = plaintext.len() / RECORD_PLAINTEXT_BYTES + 1;
        let mut sealed = None;
        // This yields no plaintext, since `receive` has taken all that have arrived.
        let progress = self.advance(&mut Vec::new(), |traffic, outgoing| {
            let room = plaintext.len() + records * RECORD_OVERHEAD_BYTES;
            sealed = Some(append(outgoing, room, |room| {
                traffic.encrypt(plaintext, room)
            }));
        });
        progress?;
        match sealed {
            Some(true) => Ok(()),
            _ => Err(Error::General("nothing more can be encrypted".into())),
        }
    }

    /// Writes a `close_notify` to the output, once.
    pub(crate) fn write_close_notify(&mut self) {
        if self.is_open && !std::mem::replace(&mut self.has_written_close_notify, true) {
            let told = self.advance(&mut Vec::new(), |traffic, outgoing| {
                append(outgoing, RECORD_OVERHEAD_BYTES, |room| {
                    traffic.queue_close_notify(room)
                });
            });
            // The connection ends in any case.
            drop(told);
        }
    }

    /// Whether a `close_notify` is still to be sent.
    pub(crate) fn owes_close_notify(&self) -> bool {
        self.is_open && !self.has_written_close_notify
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Takes the bytes to send.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.outgoing)
    }

    /// What has arrived of the next record.
    pub(crate) fn undecrypted_bytes(&self) -> usize {
        self.incoming.len()
    }

    /// Frees the spare memory of the input.
    pub(crate) fn shrink(&mut self) {
        self.incoming = self.incoming.as_slice().to_vec();
    }

    /// The memory of the buffers.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.incoming.capacity() + self.outgoing.capacity()
    }

    /// Processes all complete records. Then calls `write` if plaintext can be encrypted.
    fn advance(
        &mut self,
        plaintext: &mut Vec<u8>,
        write: impl FnOnce(&mut dyn Traffic, &mut Vec<u8>),
    ) -> Result<(), Error> {
        if self.has_failed {
            return Err(Error::General("nothing more can come".into()));
        }
        let (incoming, outgoing) = (&mut self.incoming, &mut self.outgoing);
        let reached = match &mut self.side {
            Side::Server(one) => advance(&mut **one, (incoming, outgoing), plaintext, write),
            Side::Client(one) => advance(&mut **one, (incoming, outgoing), plaintext, write),
        };
        let reached = reached.inspect_err(|_| self.has_failed = true)?;
        self.is_open |= reached.is_open;
        self.has_remote_closed |= reached.has_remote_closed;
        Ok(())
    }
}

/// Writes records after the handshake. rustls has a type for each side.
trait Traffic {
    fn encrypt(&mut self, plaintext: &[u8], room: &mut [u8]) -> Result<usize, EncryptError>;
    fn queue_close_notify(&mut self, room: &mut [u8]) -> Result<usize, EncryptError>;
}

impl<D> Traffic for WriteTraffic<'_, D> {
    fn encrypt(&mut self, plaintext: &[u8], room: &mut [u8]) -> Result<usize, EncryptError> {
        WriteTraffic::encrypt(self, plaintext, room)
    }

    fn queue_close_notify(&mut self, room: &mut [u8]) -> Result<usize, EncryptError> {
        WriteTraffic::queue_close_notify(self, room)
    }
}

#[derive(Default)]
struct Reached {
    is_open: bool,
    has_remote_closed: bool,
}

fn advance<R: Records>(
    records: &mut R,
    (incoming, outgoing): (&mut Vec<u8>, &mut Vec<u8>),
    plaintext: &mut Vec<u8>,
    write: impl FnOnce(&mut dyn Traffic, &mut Vec<u8>),
) -> Result<Reached, Error> {
    let mut reached = Reached::default();
    let mut used = 0;
    let end = loop {
        let UnbufferedStatus { mut discard, state } = records.process(&mut incoming[used..]);
        let goes_on = match state {
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                while let Some(record) = traffic.next_record() {
                    let record = record?;
                    discard += record.discard;
                    plaintext.extend_from_slice(record.payload);
                }
                true
            }
            Ok(ConnectionState::EncodeTlsData(data)) => {
                encode(data, outgoing);
                true
            }
            Ok(ConnectionState::TransmitTlsData(data)) => {
                data.done();
                true
            }
            Ok(ConnectionState::PeerClosed) => {
                reached.has_remote_closed = true;
                true
            }
            Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                reached.is_open = true;
                write(&mut traffic, outgoing);
                used += discard;
                break Ok(());
            }
            Ok(_) => false,
            Err(error) => {
                used += discard;
                // Next rustls writes the alert. It expects to get the remaining bytes again for that.
                while records.has_pending_output() {
                    let UnbufferedStatus { discard, state } =
                        records.process(&mut incoming[used..]);
                    used += discard;
                    match state {
                        Ok(ConnectionState::EncodeTlsData(data)) => encode(data, outgoing),
                        _ => break,
                    }
                }
                break Err(error);
            }
        };
        used += discard;
        if !goes_on {
            break Ok(());
        }
    };
    incoming.drain(..used);
    end.map(|()| reached)
}

fn encode<D>(mut data: EncodeTlsData<'_, D>, outgoing: &mut Vec<u8>) {
    let start = outgoing.len();
    // Without room it fails with the size that it needs.
    let mut encoded = data.encode(&mut []);
    if let Err(EncodeError::InsufficientSize(least)) = encoded {
        outgoing.resize(start + least.required_size, 0);
        encoded = data.encode(&mut outgoing[start..]);
    }
    outgoing.truncate(start + encoded.unwrap_or(0));
}

/// Appends what `write` puts into a buffer of `room` bytes; false if it fails.
fn append(
    outgoing: &mut Vec<u8>,
    room: usize,
    write: impl FnOnce(&mut [u8]) -> Result<usize, EncryptError>,
) -> bool {
    let start = outgoing.len();
    outgoing.resize(start + room, 0);
    let written = write(&mut outgoing[start..]);
    outgoing.truncate(start + written.as_ref().map_or(0, |count| *count));
    written.is_ok()
}
