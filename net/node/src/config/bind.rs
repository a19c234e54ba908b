//! The addresses on which a server listens, in the syntax of `bind` in redis.conf.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The most addresses, as in Redis.
const ADDRESSES_MAX: usize = 16;

/// One or more addresses to listen on, without duplicates. `FromStr` accepts them separated by commas or
/// blanks, each in the syntax of [`BindAddress`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bind(Vec<BindAddress>);

/// An address to listen on: `127.0.0.1`, `::1`, `*` for all of IPv4, or `::*` for all of IPv6. After a `-` it
/// may be missing on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindAddress {
    ip: IpAddr,
    is_optional: bool,
    /// The original text, which CONFIG GET returns.
    text: Box<str>,
}

/// Why a text is not a list of addresses.
#[expect(missing_docs, reason = "the texts say what they mean")]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    #[error(
        "'{0}' is not an IP address; use for example 127.0.0.1 or ::1, * for all IPv4 addresses, or ::* for all IPv6 \
         addresses"
    )]
    NoAddress(Box<str>),
    #[error("expected an address, such as 127.0.0.1")]
    Empty,
    #[error("at most {ADDRESSES_MAX} addresses")]
    TooMany,
    #[error("{0} includes {1}; leave one of them out")]
    Covered(BindAddress, BindAddress),
}

impl Bind {
    /// The addresses, in their order.
    pub fn addresses(&self) -> &[BindAddress] {
        &self.0
    }

    /// The first address, at which the other nodes of a cluster reach this one.
    pub fn first(&self) -> &BindAddress {
        &self.0[0]
    }

    /// Whether the socket for `address`, one of these, must refuse IPv4. A single `::` accepts it, as usual
    /// on Linux.
    pub fn is_ipv6_only(&self, address: &BindAddress) -> bool {
        let has_ipv4 = self.0.iter().any(|other| other.ip.is_ipv4());
        address.ip.is_ipv6() && (has_ipv4 || address.text.ends_with('*'))
    }
}

impl From<IpAddr> for Bind {
    fn from(ip: IpAddr) -> Self {
        Self(vec![BindAddress {
            ip,
            is_optional: false,
            text: ip.to_string().into(),
        }])
    }
}

impl From<Ipv4Addr> for Bind {
    fn from(ip: Ipv4Addr) -> Self {
        IpAddr::V4(ip).into()
    }
}

impl FromStr for Bind {
    type Err = BindError;

    fn from_str(text: &str) -> Result<Self, BindError> {
        let parts = text.split(|letter: char| letter == ',' || letter.is_whitespace());
        let mut addresses: Vec<BindAddress> = Vec::new();
        for part in parts.filter(|part| !part.is_empty()) {
            let address: BindAddress = part.parse()?;
            for other in &addresses {
                if other.covers(&address) {
                    return Err(BindError::Covered(other.clone(), address));
                }
                if address.covers(other) {
                    return Err(BindError::Covered(address, other.clone()));
                }
            }
            addresses.push(address);
        }
        match addresses.len() {
            0 => Err(BindError::Empty),
            1..=ADDRESSES_MAX => Ok(Self(addresses)),
            _ => Err(BindError::TooMany),
        }
    }
}

impl fmt::Display for Bind {
    /// Separated by blanks, as in Redis.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, address) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str(" ")?;
            }
            address.fmt(f)?;
        }
        Ok(())
    }
}

impl BindAddress {
    /// The address; an unspecified one means all.
    pub fn ip(&self) -> IpAddr {
        self.ip
    }

    /// Whether the server starts even if the machine does not have the address.
    pub fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Whether a socket for this address would get connections to `other`.
    fn covers(&self, other: &Self) -> bool {
        let is_all = self.ip.is_unspecified() && self.ip.is_ipv4() == other.ip.is_ipv4();
        is_all || self.ip == other.ip
    }
}

impl FromStr for BindAddress {
    type Err = BindError;

    fn from_str(text: &str) -> Result<Self, BindError> {
        let (is_optional, address) = match text.strip_prefix('-') {
            Some(address) => (true, address),
            None => (false, text),
        };
        let ip = match address {
            "*" => Ipv4Addr::UNSPECIFIED.into(),
            "::*" => Ipv6Addr::UNSPECIFIED.into(),
            address => address
                .parse()
                .map_err(|_| BindError::NoAddress(text.into()))?,
        };
        Ok(Self {
            ip,
            is_optional,
            text: text.into(),
        })
    }
}

impl fmt::Display for BindAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::{ADDRESSES_MAX, Bind, BindError};

    fn bind(text: &str) -> Bind {
        text.parse().expect(text)
    }

    #[test]
    fn addresses_are_read_as_redis_conf_has_them() {
        for (text, ip, is_optional) in [
            ("127.0.0.1", "127.0.0.1", false),
            ("::1", "::1", false),
            ("-::1", "::1", true),
            ("*", "0.0.0.0", false),
            ("-::*", "::", true),
        ] {
            let read = bind(text);
            assert_eq!(read.first().ip(), ip.parse::<IpAddr>().expect(ip));
            assert_eq!(read.first().is_optional(), is_optional, "{text}");
            assert_eq!(read.to_string(), text);
        }
        for text in ["-", "--::1", "nowhere", "127.0.0.1:80", "[::1]", "::1%lo"] {
            let error = text.parse::<Bind>().expect_err(text);
            assert_eq!(error, BindError::NoAddress(text.into()));
        }
    }

    #[test]
    fn lists_are_divided_by_commas_or_blanks() {
        for text in ["127.0.0.1,-::1", "127.0.0.1 -::1", " 127.0.0.1,  -::1 "] {
            assert_eq!(bind(text).to_string(), "127.0.0.1 -::1");
        }
        assert_eq!(" , ".parse::<Bind>(), Err(BindError::Empty));
        let many =
            |count: usize| -> String { (0..count).map(|n| format!("10.0.0.{n},")).collect() };
        assert_eq!(bind(&many(ADDRESSES_MAX)).addresses().len(), ADDRESSES_MAX);
        let error = many(ADDRESSES_MAX + 1).parse::<Bind>();
        assert_eq!(error, Err(BindError::TooMany));
    }

    #[test]
    fn an_address_that_another_includes_is_refused() {
        for text in ["::1,-::1", "*,127.0.0.1", "127.0.0.1,0.0.0.0", "::,::1"] {
            let error = text.parse::<Bind>().expect_err(text);
            assert!(matches!(error, BindError::Covered(..)), "{text}: {error}");
        }
        assert_eq!(bind("0.0.0.0,::").addresses().len(), 2);
    }

    #[test]
    fn all_of_ipv6_is_ipv6_alone_beside_ipv4_or_with_a_star() {
        let is_only = |text| {
            let all = bind(text);
            all.is_ipv6_only(all.first())
        };
        assert!(!is_only("::"));
        assert!(is_only("::*"));
        assert!(is_only("::,127.0.0.1"));
        assert!(!is_only("0.0.0.0,::"));
    }
}
