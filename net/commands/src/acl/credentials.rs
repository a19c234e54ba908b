//! The Authorization header: RFC 7617 (Basic) and RFC 6750 (Bearer).

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use fulmar_protocol::http::{Gate, RequestError};

use super::users::DEFAULT;
use super::{User, Users};

/// The authentication of a connection's requests.
#[derive(Debug, Default)]
pub struct Credentials {
    /// All users.
    pub users: Arc<Users>,
    /// The name in its certificate, if that is to be a user's.
    pub certified: Option<String>,
}

impl Credentials {
    /// The user of a request, by its Authorization header if it has one.
    fn user(&self, header: Option<&[u8]>) -> Option<&Arc<User>> {
        if let Some(header) = header {
            return user(header, &self.users);
        }
        let certified = self.certified.as_ref();
        let certified = certified.and_then(|name| self.users.get(name.as_bytes()));
        let default = Some(self.users.default_user()).filter(|user| user.is_open());
        certified.filter(|user| user.is_on()).or(default)
    }
}

impl Gate for Credentials {
    fn knows(&self, header: Option<&[u8]>) -> bool {
        self.user(header).is_some()
    }

    fn check(&self, header: Option<&[u8]>, args: &[&[u8]]) -> Result<&[u8], RequestError> {
        let user = self.user(header).ok_or(RequestError::Unauthorized)?;
        let name = if user.name() == DEFAULT {
            b""
        } else {
            user.name()
        };
        user.may(args)
            .then_some(name)
            .ok_or(RequestError::Forbidden)
    }

    fn name(&self, header: Option<&[u8]>) -> Vec<u8> {
        self.user(header)
            .map_or_default(|user| user.name().to_vec())
    }

    /// What stands before a colon may be half of a password, unless it is the name of a user.
    fn claimed_name(&self, header: &[u8]) -> Vec<u8> {
        let credentials = header
            .splitn(2, |&byte| byte == b' ')
            .last()
            .unwrap_or_default()
            .trim_ascii();
        let pair = STANDARD
            .decode(credentials)
            .unwrap_or_else(|_| credentials.to_vec());
        let user = split(&pair).and_then(|(name, _)| self.users.get(name));
        user.unwrap_or_else(|| self.users.default_user())
            .name()
            .to_vec()
    }
}

/// The user whom a header authenticates. Basic has `user:password`; Bearer has the same, or only the default
/// user's password.
fn user<'u>(header: &[u8], users: &'u Users) -> Option<&'u Arc<User>> {
    let space = header.iter().position(|&byte| byte == b' ')?;
    let (scheme, credentials) = (&header[..space], header[space..].trim_ascii());
    let default = users.default_user();
    // Where no users are configured, some clients send credentials all the same.
    if default.is_open() && users.iter().len() == 1 {
        return Some(default);
    }
    if scheme.eq_ignore_ascii_case(b"bearer") {
        // The colon may belong to the default user's password, if it has one.
        let names_user = |(name, _): &(&[u8], _)| users.get(name).is_some() || default.is_open();
        return match split(credentials).filter(names_user) {
            Some((name, password)) => users.authenticate(name, password),
            None => Some(default).filter(|user| user.accepts(credentials)),
        };
    }
    let is_basic = scheme.eq_ignore_ascii_case(b"basic");
    let pair = STANDARD.decode(credentials).ok().filter(|_| is_basic)?;
    match split(&pair)? {
        (b"", password) => Some(default).filter(|user| user.accepts(password)),
        (name, password) => users.authenticate(name, password),
    }
}

fn split(pair: &[u8]) -> Option<(&[u8], &[u8])> {
    let colon = pair.iter().position(|&byte| byte == b':')?;
    Some((&pair[..colon], &pair[colon + 1..]))
}

#[cfg(test)]
mod tests {
    use super::{Credentials, user};
    use crate::acl::Users;

    fn users(default: &str) -> Users {
        let mut users = Users::default();
        let default = default.as_bytes();
        users
            .set(b"default", &[b"resetpass", default])
            .expect("a rule");
        users.set(b"other", &[b"on", b">open"]).expect("rules");
        users
    }

    /// The name of the user that a header authenticates; empty if it is refused.
    fn name(header: &str, users: &Users) -> String {
        let name = user(header.as_bytes(), users).map_or(&b""[..], |user| user.name());
        String::from_utf8_lossy(name).into_owned()
    }

    #[test]
    fn both_schemes_name_a_user() {
        let users = users(">open: sesame");
        for (header, expected) in [
            ("Basic ZGVmYXVsdDpvcGVuOiBzZXNhbWU=", "default"), // default:open: sesame
            ("basic   Om9wZW46IHNlc2FtZQ==", "default"),       // :open: sesame
            ("Bearer open: sesame", "default"),
            ("BEARER default:open: sesame", "default"),
            ("Bearer other:open", "other"),
            ("Basic b3RoZXI6b3Blbg==", "other"),    // other:open
            ("Basic b3RoZXI6b3Blbjogc2VzYW1l", ""), // other:open: sesame
            ("Basic ZGVmYXVsdDpvcGVu", ""),         // default:open
            ("Basic bm9ib2R5Om9wZW46IHNlc2FtZQ==", ""), // nobody:open: sesame
            ("Basic b3Blbg==", ""),                 // no colon
            ("Basic open: sesame", ""),
            ("Bearer open", ""),
            ("Bearer other:no", ""),
            ("Digest open: sesame", ""),
            ("Basic", ""),
            ("", ""),
        ] {
            assert_eq!(name(header, &users), expected, "{header}");
        }
    }

    #[test]
    fn a_certificate_names_who_says_nothing() {
        for (default, certified, header, expected) in [
            (">secret", Some("other"), None, Some("other")),
            (">secret", Some("nobody"), None, None),
            (">secret", Some("off"), None, None),
            ("nopass", Some("nobody"), None, Some("default")),
            ("nopass", None, None, Some("default")),
            (
                ">secret",
                Some("other"),
                Some("Bearer secret"),
                Some("default"),
            ),
            (">secret", Some("other"), Some("Bearer wrong"), None),
        ] {
            let mut users = users(default);
            users.set(b"off", &[b"nopass"]).expect("a rule");
            let known = Credentials {
                users: users.into(),
                certified: certified.map(str::to_owned),
            };
            let user = known.user(header.map(str::as_bytes));
            let name = user.map(|user| user.name());
            let case = (default, certified, header);
            assert_eq!(name, expected.map(str::as_bytes), "{case:?}");
        }
    }

    #[test]
    fn where_there_are_no_users_nobody_is_refused() {
        let nobody = Users::default();
        for header in [
            "Basic bm9ib2R5Om9wZW4=",
            "Digest something",
            "Bearer something",
        ] {
            assert_eq!(name(header, &nobody), "default", "{header}");
        }
        let users = users("nopass");
        for (header, expected) in [
            ("Basic bm9ib2R5Om9wZW4=", ""), // nobody:open
            ("Digest something", ""),
            ("Bearer something", "default"),
            ("Bearer nobody:open", ""),
            ("Basic b3RoZXI6b3Blbg==", "other"), // other:open
            ("Basic b3RoZXI6bm8=", ""),          // other:no
        ] {
            assert_eq!(name(header, &users), expected, "{header}");
        }
    }
}
