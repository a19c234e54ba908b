//! File permissions, written as for `chmod` and redis.conf.

use std::fmt;
use std::str::FromStr;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// Permissions in octal digits, such as `770`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Permissions(pub(crate) u32);

/// The string is not an octal number, or is above 777.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a file mode; expected octal digits from 0 to 777, such as 770")]
pub(crate) struct NoPermissions;

impl FromStr for Permissions {
    type Err = NoPermissions;

    fn from_str(text: &str) -> Result<Self, NoPermissions> {
        let is_octal = text.bytes().all(|digit| (b'0'..=b'7').contains(&digit));
        let mode = u32::from_str_radix(text, 8).ok();
        let mode = mode.filter(|&mode| is_octal && mode <= 0o777);
        mode.map(Self).ok_or(NoPermissions)
    }
}

impl<'de> Deserialize<'de> for Permissions {
    /// Only accepts a string: TOML reads the number 770 as decimal, and returns 0o770 as 504.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Digits;

        impl Visitor<'_> for Digits {
            type Value = Permissions;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("octal digits in quotes, such as \"770\"")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Permissions, E> {
                text.parse().map_err(E::custom)
            }
        }

        deserializer.deserialize_any(Digits)
    }
}

#[cfg(test)]
mod tests {
    use super::{NoPermissions, Permissions};
    use crate::settings::Settings;

    #[test]
    fn permissions_are_octal() {
        for (text, mode) in [("700", 0o700), ("0770", 0o770), ("0", 0)] {
            assert_eq!(text.parse(), Ok(Permissions(mode)), "{text}");
        }
        for text in ["", "rwx", "800", "1777", "-7", "+7", "0o770"] {
            assert_eq!(text.parse::<Permissions>(), Err(NoPermissions), "{text}");
        }
    }

    #[test]
    fn a_file_has_them_in_quotes() {
        let settings = toml::from_str::<Settings>("unix_socket_perm = \"770\"");
        let permissions = settings.expect("valid").unix_socket_perm;
        assert_eq!(permissions, Some(Permissions(0o770)));
        for text in ["unix_socket_perm = 770", "unix_socket_perm = 0o770"] {
            let error = toml::from_str::<Settings>(text).expect_err("ambiguous");
            assert!(error.message().contains("in quotes"), "{error}");
        }
    }
}
