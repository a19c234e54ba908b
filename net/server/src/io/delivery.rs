//! Asks the kernel how many of the bytes sent to another node have arrived.

use std::os::fd::{AsFd, AsRawFd};

use fulmar_node::host::Delivery;

/// The beginning of Linux's `tcp_info`. `libc` declares less of it for some targets.
#[derive(Default)]
#[repr(C)]
struct TcpInfo {
    _before: [u32; 4],
    segment_bytes: u32,
    _received_segment_bytes: u32,
    unacknowledged_segments: u32,
    _losses: [u32; 4],
    ms_since_sent: u32,
    _between: [u32; 14],
    _rates: [u64; 2],
    acknowledged_bytes: u64,
    _counts: [u32; 4],
    unsent_bytes: u32,
    _behind: [u32; 20],
    /// Stays 0 before Linux 5.4.
    window_bytes: u32,
}

pub(crate) fn delivery(socket: &impl AsFd) -> Option<Delivery> {
    tcp_info(socket).map(|info| Delivery {
        acknowledged_bytes: info.acknowledged_bytes,
        is_in_flight: info.unacknowledged_segments > 0,
        is_receiver_full: info.unsent_bytes > 0 && info.window_bytes < info.segment_bytes,
    })
}

pub(crate) fn ms_since_sent(socket: &impl AsFd) -> Option<u64> {
    tcp_info(socket).map(|info| info.ms_since_sent.into())
}

fn tcp_info(socket: &impl AsFd) -> Option<TcpInfo> {
    let mut info = TcpInfo::default();
    let pointer: *mut TcpInfo = &raw mut info;
    let mut length = libc::socklen_t::try_from(size_of::<TcpInfo>()).expect("few bytes");
    let socket = socket.as_fd().as_raw_fd();
    let (level, option) = (libc::IPPROTO_TCP, libc::TCP_INFO);
    // SAFETY: both pointers are valid during the call, which writes at most `length` bytes, and any bytes are valid
    // values for the fields, since all of them are numbers.
    let result =
        unsafe { libc::getsockopt(socket, level, option, pointer.cast(), &raw mut length) };
    (result == 0).then_some(info)
}
