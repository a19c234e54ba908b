//! Listening sockets: one per core on the same port, between which the kernel distributes connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::thread;
use std::time::{Duration, Instant};

use fulmar_node::{Bind, BindAddress};
use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};

/// The most connections that wait to be accepted, per core; `net.core.somaxconn` limits it, too.
const BACKLOG: i32 = 4_096;
/// How long a port that is in use is tried again, and how often.
const TAKEN_WAIT: Duration = Duration::from_millis(500);
const TAKEN_PAUSE: Duration = Duration::from_millis(10);
/// Attempts to find a port that is free at all addresses.
const PORT_ATTEMPTS: usize = 16;
/// When a client is disconnected whose machine has disappeared: as in Redis with `tcp-keepalive 300`.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(300))
    .with_interval(Duration::from_secs(100))
    .with_retries(3);

/// For each address, one socket per core.
pub(crate) type SocketsByPlace = Vec<Vec<OwnedFd>>;

/// An address of this machine to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) ip: IpAddr,
    is_ipv6_only: bool,
}

impl From<IpAddr> for Place {
    fn from(ip: IpAddr) -> Self {
        Self {
            ip,
            is_ipv6_only: false,
        }
    }
}

/// The addresses of `bind` that this machine has.
///
/// # Errors
/// The first address that the machine does not have and that is not optional, or that can't be used for
/// another reason.
pub(crate) fn places(bind: &Bind) -> Result<Vec<Place>, (&BindAddress, io::Error)> {
    let mut places = Vec::new();
    let mut missing = Vec::new();
    for address in bind.addresses() {
        let place = Place {
            ip: address.ip(),
            is_ipv6_only: bind.is_ipv6_only(address),
        };
        match open(place, 0, false) {
            Ok(_) => places.push(place),
            Err(error) if address.is_optional() && is_missing(&error) => {
                missing.push(place.ip);
            }
            Err(error) => return Err((address, error)),
        }
    }
    if !places.is_empty() && !missing.is_empty() {
        tracing::info!("skipping {missing:?}: this machine has no such address");
    }
    Ok(places)
}

/// Whether the error means that the machine does not have the address, or no addresses of this kind.
pub(crate) fn is_missing(error: &io::Error) -> bool {
    let number = error.raw_os_error();
    matches!(number, Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT))
}

/// Binds `count` sockets at each address, all to one port. Returns them by address, with the port. If `port`
/// is 0, any port is used that is free at all addresses.
///
/// # Errors
/// Those of [`listen`], with the address.
pub(crate) fn listen_at_all(
    places: &[Place],
    port: u16,
    count: usize,
) -> Result<(SocketsByPlace, u16), (SocketAddr, io::Error)> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut bound = port;
        let mut listen_next = |place: &Place| {
            let wait = if port == 0 {
                Duration::ZERO
            } else {
                TAKEN_WAIT
            };
            let (sockets, port) = listen_for(*place, bound, count, wait)
                .map_err(|error| (SocketAddr::new(place.ip, bound), error))?;
            bound = port;
            Ok(sockets)
        };
        match places.iter().map(&mut listen_next).collect() {
            Ok(sockets) => return Ok((sockets, bound)),
            // The port that the kernel chose at the first address is in use at another.
            Err((_, error))
                if port == 0
                    && io::Error::kind(&error) == io::ErrorKind::AddrInUse
                    && attempts < PORT_ATTEMPTS => {}
            Err(refused) => return Err(refused),
        }
    }
}

/// Binds `count` sockets to one port, and returns them with the port. If `port` is 0, any free one is used.
///
/// If the port is in use, this tries again for a while: when a process was killed, its sockets are closed
/// only after the kernel has removed its io_uring.
///
/// # Errors
/// `AddrInUse` if another process listens there, even another Fulmar with SO_REUSEPORT.
pub fn listen(ip: IpAddr, port: u16, count: usize) -> io::Result<(Vec<OwnedFd>, u16)> {
    listen_for(ip.into(), port, count, TAKEN_WAIT)
}

fn listen_for(
    place: Place,
    port: u16,
    count: usize,
    wait: Duration,
) -> io::Result<(Vec<OwnedFd>, u16)> {
    // The first attempt is without SO_REUSEPORT, because sharing the port with another process must fail.
    let began = Instant::now();
    let probe = loop {
        match open(place, port, false) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && began.elapsed() < wait => {
                thread::sleep(TAKEN_PAUSE);
            }
            bound => break bound?,
        }
    };
    let port = local_port(&probe)?;
    drop(probe);
    let mut sockets = Vec::with_capacity(count);
    for _ in 0..count {
        let socket = open(place, port, true)?;
        socket.listen(BACKLOG)?;
        sockets.push(socket.into());
    }
    Ok((sockets, port))
}

/// Makes the kernel distribute new connections to the first `count` sockets of this one's group at random.
///
/// # Errors
/// This is forbidden on the machine. All sockets of the group get connections then.
pub(crate) fn give_to_first(socket: &OwnedFd, count: usize) -> io::Result<()> {
    const RANDOM: u32 = (libc::SKF_AD_OFF + libc::SKF_AD_RANDOM).cast_unsigned();
    let step = |code: u32, operand| libc::sock_filter {
        code: u16::try_from(code).expect("codes are short"),
        jt: 0,
        jf: 0,
        k: operand,
    };
    let count = u32::try_from(count).expect("at most 1,024 cores");
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, RANDOM),
        step(libc::BPF_ALU | libc::BPF_MOD | libc::BPF_K, count),
        step(libc::BPF_RET | libc::BPF_A, 0),
    ];
    let program = libc::sock_fprog {
        len: u16::try_from(steps.len()).expect("three"),
        filter: steps.as_mut_ptr(),
    };
    // SAFETY: the kernel copies the program, which lives until the call returns.
    let attached = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_REUSEPORT_CBPF,
            std::ptr::from_ref(&program).cast(),
            libc::socklen_t::try_from(size_of_val(&program)).expect("16 bytes"),
        )
    };
    match attached {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn open(place: Place, port: u16, shared: bool) -> io::Result<Socket> {
    let address = SocketAddr::new(place.ip, port);
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    if place.is_ipv6_only {
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(shared)?;
    // Accepted sockets inherit this.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

fn local_port(socket: &Socket) -> io::Result<u16> {
    let address = socket.local_addr()?;
    address
        .as_socket()
        .map(|address| address.port())
        .ok_or_else(|| io::ErrorKind::Other.into())
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use fulmar_node::Bind;

    use super::{is_missing, listen, listen_at_all, places};

    const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    #[test]
    fn cores_share_a_port_but_strangers_do_not() {
        let (sockets, port) = listen(LOOPBACK, 0, 3).expect("three sockets on a free port");
        assert_eq!(sockets.len(), 3);
        let error = listen(LOOPBACK, port, 1).expect_err("the port is taken");
        assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse);
    }

    #[test]
    fn one_port_serves_all_addresses() {
        let bind: Bind = "127.0.0.1,127.0.0.2".parse().expect("addresses");
        let places = places(&bind).expect("loopback is all of 127/8");
        let (sockets, port) = listen_at_all(&places, 0, 2).expect("a free port");
        assert_eq!(sockets.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2]);
        for place in &places {
            assert!(listen(place.ip, port, 1).is_err(), "{} is taken", place.ip);
        }
        let (address, _) = listen_at_all(&places[1..], port, 1).expect_err("taken");
        assert_eq!(address.to_string(), format!("127.0.0.2:{port}"));
    }

    /// 192.0.2.0/24 is for documentation.
    #[test]
    fn only_an_optional_address_may_be_missing() {
        let bind: Bind = "127.0.0.1,-192.0.2.1".parse().expect("addresses");
        assert_eq!(places(&bind).expect("one is enough"), [LOOPBACK.into()]);
        let bind: Bind = "127.0.0.1,192.0.2.1".parse().expect("addresses");
        let (address, error) = places(&bind).expect_err("it is not here");
        assert_eq!(address.to_string(), "192.0.2.1");
        assert!(is_missing(&error), "{error}");
    }
}
