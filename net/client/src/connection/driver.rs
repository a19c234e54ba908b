//! The task of a connection. It has a writer, a reader and a watchdog, and ends as soon as one of them ends.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};

use super::in_flight::{Debt, InFlight, Waiter};
use super::stream::Stream;
use super::{Lost, Queued};
use crate::decode::{DecodeError, Decoder};
use crate::error::Disconnect;
use crate::local_cache::LocalCache;
use crate::options::Options;

/// Queued requests are collected up to this size before they are written, in bytes.
const BATCH_BYTES: usize = 64 * 1024;
/// A longer request is written without being copied.
const COPIED_BYTES_MAX: usize = 16 * 1024;
/// The size of the read buffer, in bytes. Values share it.
const READ_BYTES: usize = 64 * 1024;
/// The buffer for a longer value grows in steps, so that its announced length alone reserves no memory.
const READ_STEP_BYTES_MAX: usize = 4 << 20;
/// How often the watchdog checks per reply time-out.
const CHECKS: u32 = 8;

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// Runs until all handles are gone and all requests are answered, or until the connection fails; returns why
/// it ended. After that nothing is queued any more, and requests without a reply have failed.
pub(super) async fn drive(
    stream: &mut Stream,
    queue: &mut mpsc::Receiver<Queued>,
    options: &Options,
    cache: Option<&LocalCache>,
) -> Disconnect {
    match stream {
        Stream::Plain(socket) => drive_halves(socket.split(), queue, options, cache).await,
        #[cfg(feature = "tls")]
        stream => drive_halves(tokio::io::split(stream), queue, options, cache).await,
    }
}

async fn drive_halves(
    (input, output): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    queue: &mut mpsc::Receiver<Queued>,
    options: &Options,
    cache: Option<&LocalCache>,
) -> Disconnect {
    let in_flight = InFlight::new();
    let answered = Notify::new();
    let idle = Notify::new();
    let mut writer = Writer {
        output,
        queue,
        in_flight: &in_flight,
        answered: &answered,
        idle: &idle,
        batch: BytesMut::new(),
        waiters: Vec::new(),
        first: 0,
        options,
    };
    let reason = tokio::select! {
        // Replies that have come are read before the watchdog can report silence.
        biased;
        Err(reason) = read(input, &in_flight, &answered, (options, cache)) => reason,
        reason = writer.run() => reason,
        reason = watch(&in_flight, &idle, options) => reason,
    };
    writer.queue.close();
    in_flight.fail_all(reason);
    reason
}

/// Rejects all requests in a closed queue.
pub(super) async fn refuse_all(mut queue: mpsc::Receiver<Queued>, reason: Disconnect) {
    while let Some(queued) = queue.recv().await {
        let _ = queued.reply.send(Err(Lost {
            reason,
            was_sent: false,
        }));
    }
}

struct Writer<'d, O> {
    output: O,
    queue: &'d mut mpsc::Receiver<Queued>,
    in_flight: &'d InFlight,
    answered: &'d Notify,
    idle: &'d Notify,
    batch: BytesMut,
    /// The senders of frames that are not written yet.
    waiters: Vec<Waiter>,
    /// The number of the first request that is being written.
    first: u64,
    options: &'d Options,
}

impl<O: AsyncWrite + Unpin> Writer<'_, O> {
    async fn run(&mut self) -> Disconnect {
        loop {
            self.wait_for_room().await;
            let queued = tokio::select! {
                biased;
                queued = self.queue.recv() => queued,
                () = self.idle.notified() => {
                    if let Err(reason) = self.ping().await {
                        return reason;
                    }
                    continue;
                }
            };
            let Some(queued) = queued else {
                return self.finish().await;
            };
            if let Err(reason) = self.write_queued(queued).await {
                return reason;
            }
        }
    }

    async fn wait_for_room(&self) {
        while self.in_flight.len() >= self.options.queue_max {
            self.answered.notified().await;
        }
    }

    /// There will be no more requests.
    async fn finish(&self) -> Disconnect {
        while self.in_flight.len() > 0 {
            self.answered.notified().await;
        }
        Disconnect::Dropped
    }

    async fn ping(&mut self) -> Result<(), Disconnect> {
        self.batch.extend_from_slice(PING);
        self.waiters.push(None);
        self.flush().await
    }

    /// Writes a request and those that are queued behind it.
    async fn write_queued(&mut self, first: Queued) -> Result<(), Disconnect> {
        let mut room = self
            .options
            .queue_max
            .saturating_sub(self.in_flight.len())
            .max(1);
        let mut next = Some(first);
        while let Some(queued) = next.take() {
            if queued.ticket.send() {
                if let Some(prefix) = &queued.prefix {
                    self.batch.extend_from_slice(prefix);
                    self.waiters.push(None);
                }
                self.waiters.push(Some(queued.reply));
                room -= 1;
                if queued.frame.len() > COPIED_BYTES_MAX {
                    self.flush_and_write(queued.frame).await?;
                } else {
                    self.batch.extend_from_slice(&queued.frame);
                }
            }
            if room > 0 && self.batch.len() < BATCH_BYTES {
                next = self.queue.try_recv().ok();
            }
        }
        self.flush().await
    }

    /// Writes the batch. Its requests count as in flight before the first byte is written.
    async fn flush(&mut self) -> Result<(), Disconnect> {
        if self.waiters.is_empty() {
            return Ok(());
        }
        self.first = self.in_flight.append(&mut self.waiters);
        let batch = self.batch.split().freeze();
        self.write(&batch).await
    }

    /// Writes the batch, followed by the frame of its last waiter.
    async fn flush_and_write(&mut self, frame: Bytes) -> Result<(), Disconnect> {
        self.flush().await?;
        self.write(&frame).await
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Disconnect> {
        for piece in bytes.chunks(BATCH_BYTES) {
            let write = async {
                self.output.write_all(piece).await?;
                self.output.flush().await
            };
            match timeout(self.options.reply_timeout, write).await {
                Ok(Ok(())) => self.in_flight.mark_written(self.first),
                Ok(Err(error)) => return Err(disconnect(&error)),
                Err(_) => return Err(Disconnect::Silent),
            }
        }
        Ok(())
    }
}

fn disconnect(error: &io::Error) -> Disconnect {
    Disconnect::Io(error.kind())
}

async fn read(
    mut input: impl AsyncRead + Unpin,
    in_flight: &InFlight,
    answered: &Notify,
    (options, cache): (&Options, Option<&LocalCache>),
) -> Result<Infallible, Disconnect> {
    let mut decoder = Decoder::new(options.reply_bytes_max);
    let mut buffer = BytesMut::new();
    loop {
        let missing = decoder.missing_bytes(&buffer).min(READ_STEP_BYTES_MAX);
        buffer.reserve(missing.max(if buffer.capacity() - buffer.len() < 1_024 {
            READ_BYTES
        } else {
            1
        }));
        let count = input
            .read_buf(&mut buffer)
            .await
            .map_err(|error| disconnect(&error))?;
        if count == 0 {
            return Err(Disconnect::Closed);
        }
        in_flight.mark_read();
        let mut has_answered = false;
        while let Some(reply) = decoder.decode(&mut buffer).map_err(Disconnect::NotResp)? {
            if let Some(cache) = cache.filter(|_| decoder.is_message()) {
                cache.handle(reply);
                continue;
            }
            if !in_flight.answer(reply) {
                return Err(Disconnect::NotResp(DecodeError::Unasked));
            }
            has_answered = true;
        }
        if has_answered {
            answered.notify_one();
        }
    }
}

/// Ends if the server is silent. If the connection is idle for long, it makes the writer send a PING.
///
/// After a pause of the whole client all times seem to have passed, although replies may be in the socket. So
/// it checks twice.
async fn watch(in_flight: &InFlight, idle: &Notify, options: &Options) -> Disconnect {
    let interval = (options.reply_timeout / CHECKS).max(Duration::from_millis(1));
    let mut was_late = false;
    loop {
        sleep(interval).await;
        match in_flight.debt() {
            Debt::Reply(time) => {
                if was_late && time >= options.reply_timeout {
                    return Disconnect::Silent;
                }
                was_late = time + interval >= options.reply_timeout;
            }
            Debt::Idle(time) => {
                if time >= options.ping_interval {
                    idle.notify_one();
                }
                was_late = false;
            }
        }
    }
}
