//! Checks whether the kernel allows this process a ring with all that the cores need.

use std::io;

use io_uring::{IoUring, Probe, opcode};

use super::buffers::{BUFFER_GROUP, BUFFERS_COUNT, BufferRing};
use crate::start::error::StartError;

/// The operations that the cores submit.
const CODES: [u8; 9] = [
    opcode::AcceptMulti::CODE,
    opcode::RecvMulti::CODE,
    opcode::Send::CODE,
    opcode::SendMsg::CODE,
    opcode::Connect::CODE,
    opcode::PollAdd::CODE,
    opcode::Timeout::CODE,
    opcode::AsyncCancel::CODE,
    opcode::MsgRingData::CODE,
];

/// Creates a small ring, and tries everything that a core's ring needs.
pub(super) fn check() -> Result<(), StartError> {
    let mut io: IoUring = IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .build(8)
        .map_err(refused)?;
    let mut probe = Probe::new();
    io.submitter().register_probe(&mut probe).map_err(refused)?;
    if !CODES.into_iter().all(|code| probe.is_supported(code)) {
        return Err(StartError::KernelTooOld);
    }
    let buffers = BufferRing::new().map_err(StartError::BuffersRefused)?;
    // SAFETY: the entries stay mapped until the registration ends below.
    let registered = unsafe {
        let address = buffers.entries_address();
        io.submitter()
            .register_buf_ring_with_flags(address, BUFFERS_COUNT, BUFFER_GROUP, 0)
    };
    registered.map_err(StartError::BuffersRefused)?;
    let ended = io.submitter().unregister_buf_ring(BUFFER_GROUP);
    ended.map_err(StartError::BuffersRefused)?;
    // SAFETY: it points to nothing.
    let pushed = unsafe { io.submission().push(&opcode::Nop::new().build()) };
    pushed.expect("the queue is empty");
    io.submit_and_wait(1).map_err(refused)?;
    Ok(())
}

fn refused(error: io::Error) -> StartError {
    match error.raw_os_error() {
        Some(libc::EINVAL) => StartError::KernelTooOld,
        _ => StartError::IoUringForbidden(error),
    }
}
