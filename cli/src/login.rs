//! The user, password and TLS settings of a tool, from flags, the environment or a URL.

use std::path::PathBuf;

use clap::Args;
use redis::{ConnectionAddr, IntoConnectionInfo};

#[derive(Args, Clone, Debug, Default)]
#[expect(missing_docs, reason = "clap would show them as a command's help")]
pub struct Login {
    /// User to authenticate as, if a password is given [default: default]
    #[arg(long, value_name = "NAME", env = "FULMAR_USER")]
    pub user: Option<String>,
    /// Password to authenticate with
    #[arg(long, env = "FULMAR_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
    /// Connect with TLS; implied by a rediss:// URL
    #[arg(long)]
    pub tls: bool,
    /// CA certificates used to verify the server (PEM) [default: the system's]
    #[arg(long, value_name = "FILE", env = "FULMAR_TLS_CA_CERT_FILE")]
    pub tls_ca_cert_file: Option<PathBuf>,
    /// Client certificate, for servers that ask for one (PEM)
    #[arg(
        long,
        value_name = "FILE",
        env = "FULMAR_TLS_CERT_FILE",
        requires = "tls_key_file"
    )]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key for --tls-cert-file (PEM)
    #[arg(
        long,
        value_name = "FILE",
        env = "FULMAR_TLS_KEY_FILE",
        requires = "tls_cert_file"
    )]
    pub tls_key_file: Option<PathBuf>,
}

impl Login {
    /// Returns the address in `text`, which may be a URL. A URL's credentials and TLS scheme override earlier settings.
    pub fn take_from(&mut self, text: &str) -> Result<String, String> {
        if !text.contains("://") {
            return Ok(text.to_owned());
        }
        let wrong = || {
            format!(
                "'{}' is not a redis:// or rediss:// URL; special characters in a password must be percent-encoded",
                without_password(text)
            )
        };
        let info = text.into_connection_info().map_err(|_| wrong())?;
        let (host, port) = match info.addr() {
            ConnectionAddr::Tcp(host, port) => (host, port),
            ConnectionAddr::TcpTls { host, port, .. } => {
                self.tls = true;
                (host, port)
            }
            _ => return Err(wrong()),
        };
        let settings = info.redis_settings();
        if settings.db() != 0 {
            return Err(format!(
                "'{}': only database 0 can be used",
                without_password(text)
            ));
        }
        if let Some(password) = settings.password() {
            self.password = Some(password.to_owned());
            self.user = settings.username().map(str::to_owned);
        } else if let Some(user) = settings.username() {
            self.user = Some(user.to_owned());
        }
        Ok(match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        })
    }

    /// The user's name and password, if there is a password.
    pub fn credentials(&self) -> Option<(&str, &str)> {
        let user = self.user.as_deref().unwrap_or("default");
        self.password.as_deref().map(|password| (user, password))
    }
}

/// The URL without its password, for messages.
fn without_password(url: &str) -> String {
    match url.rsplit_once('@') {
        Some((_, rest)) => format!("...@{rest}"),
        None => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::Login;

    #[test]
    fn a_url_stands_in_for_the_flags() {
        let mut login = Login::default();
        assert_eq!(login.take_from("node:1").expect("an address"), "node:1");
        assert!(login.credentials().is_none() && !login.tls);
        let address = login
            .take_from("rediss://ann:a%40b@[::1]:7")
            .expect("a URL");
        assert_eq!(address, "[::1]:7");
        assert_eq!(login.credentials(), Some(("ann", "a@b")));
        assert!(login.tls);
        login.take_from("redis://:pw@node").expect("a URL");
        assert_eq!(login.credentials(), Some(("default", "pw")));
        login.take_from("redis://node/3").expect_err("a database");
        login.take_from("redis://bob@node").expect("a URL");
        assert_eq!(login.credentials(), Some(("bob", "pw")));
        let error = login
            .take_from("http://a:secret@node")
            .expect_err("another scheme");
        assert!(!error.contains("secret"), "{error}");
    }
}
