//! Notifies a service manager, using systemd's `sd_notify` protocol.
//!
//! Nothing is sent if `NOTIFY_SOCKET` is not set. If the manager can't be reached, the server logs that and continues.
//! The `sd-notify` crate (0.5) is not used because it lacks abstract socket names.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use rustix::time::{ClockId, clock_gettime};

/// Reports that all cores are serving, at startup or after [`reloading`]. `status` is human-readable.
pub(crate) fn ready(status: &str) {
    send_state(&format!("READY=1\nSTATUS={status}"));
}

/// Reports that the configuration is being reloaded, until [`ready`] is called.
pub(crate) fn reloading() {
    let now = clock_gettime(ClockId::Monotonic);
    let now_us = now.tv_sec * 1_000_000 + now.tv_nsec / 1_000;
    send_state(&format!(
        "RELOADING=1\nMONOTONIC_USEC={now_us}\nSTATUS=Reading the configuration again"
    ));
}

/// Reports that the server will stop once all received commands are answered.
pub(crate) fn stopping() {
    send_state("STOPPING=1\nSTATUS=Draining");
}

fn send_state(message: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    if let Err(error) = send(&socket, message) {
        tracing::warn!("cannot notify {}: {error}", socket.display());
    }
}

/// A name that starts with `@` denotes an abstract socket.
fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        [b'/', ..] => SocketAddr::from_pathname(socket)?,
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    use super::send;

    #[test]
    fn managers_listen_at_a_path_or_an_abstract_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("notify");
        let name = format!("fulmar-notify-{}", std::process::id());
        let abstract_address = SocketAddr::from_abstract_name(&name).expect("short");
        let pairs = [
            (UnixDatagram::bind(&path), path.into_os_string()),
            (
                UnixDatagram::bind_addr(&abstract_address),
                format!("@{name}").into(),
            ),
        ];
        for (manager, socket) in pairs {
            let manager = manager.expect("a free name");
            send(&socket, "READY=1").expect("somebody listens");
            let mut message = [0; 64];
            let length = manager.recv(&mut message).expect("a message");
            assert_eq!(&message[..length], b"READY=1");
        }
        assert!(send("vsock:2:1".as_ref(), "READY=1").is_err());
    }
}
