//! The addresses of the first nodes, as `host:port` or as URLs.

use crate::error::{Error, Result};
use crate::options::Options;

/// Returns the addresses of the seeds. Users and TLS from their URLs are added to the options.
pub(crate) fn read(seeds: Vec<String>, options: &mut Options) -> Result<Vec<String>> {
    let seeds: Result<Vec<String>> = seeds
        .into_iter()
        .map(|seed| read_one(seed, options))
        .collect();
    match seeds {
        Ok(seeds) if seeds.is_empty() => Err(Error::invalid("no seed is given")),
        seeds => seeds,
    }
}

fn read_one(seed: String, options: &mut Options) -> Result<String> {
    let Some((scheme, rest)) = seed.split_once("://") else {
        return Ok(seed);
    };
    match scheme {
        "redis" => {}
        "rediss" if options.has_tls() => {}
        "rediss" => return Err(Error::invalid("rediss:// needs Options::tls")),
        _ => {
            return Err(Error::invalid(
                "a seed address must be host:port, or a redis:// or rediss:// URL",
            ));
        }
    }
    let rest = rest.split('?').next().unwrap_or_default();
    let (rest, "" | "0") = rest.split_once('/').unwrap_or((rest, "")) else {
        return Err(Error::invalid("a URL can only name database 0"));
    };
    let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    if !login.is_empty() {
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (user, password) = (decoded(user)?, decoded(password)?);
        let user = if user.is_empty() { "default" } else { &user };
        *options = std::mem::take(options).user(user, &password);
    }
    let has_port = address
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    Ok(if has_port {
        address.to_owned()
    } else {
        format!("{address}:6379")
    })
}

/// Decodes percent signs.
fn decoded(text: &str) -> Result<String> {
    let wrong = || Error::invalid("a % in a URL must be followed by two hexadecimal digits");
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let digits = part.get(..2).ok_or_else(wrong)?;
        bytes.push(u8::from_str_radix(digits, 16).map_err(|_| wrong())?);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).map_err(|_| wrong())
}

#[cfg(test)]
mod tests {
    use super::read;
    use crate::options::{Login, Options};

    #[test]
    fn urls_name_the_user() {
        for (seed, address, login) in [
            ("node:1", "node:1", None),
            ("redis://node", "node:6379", None),
            ("redis://:pw@node:7/0", "node:7", Some(("default", "pw"))),
            (
                "redis://ann:a%40b%3a@[::1]:7?x=y",
                "[::1]:7",
                Some(("ann", "a@b:")),
            ),
        ] {
            let mut options = Options::default();
            let seeds = read(vec![seed.to_owned()], &mut options).expect(seed);
            assert_eq!(seeds, [address]);
            let got = options
                .login
                .as_ref()
                .map(|Login { user, password }| (&**user, &**password));
            assert_eq!(got, login, "{seed}");
        }
        for wrong in [
            "http://node:1",
            "redis://node/3",
            "redis://a%zz:b@node",
            "redis://a%4:b@node",
        ] {
            assert!(
                read(vec![wrong.to_owned()], &mut Options::default()).is_err(),
                "{wrong}"
            );
        }
    }
}
