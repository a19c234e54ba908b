//! The password of the default user, which is given directly or in a file, and never shown.

use std::fmt;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;

use fulmar_server::{Password, access_advice};
use serde::{Deserialize, Serialize};

use super::Settings;

/// The longest password, which is also the longest that a client can send in one piece.
const BYTES_MAX: usize = 4_096;

/// A password in plain text.
#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(transparent)]
pub(crate) struct Secret(pub(super) String);

impl FromStr for Secret {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// Why the password can't be used. Nothing was started.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PasswordError {
    #[error("--requirepass-file: conflicts with --requirepass; use only one of them")]
    Both,
    #[error("--requirepass-file {path}: {error}{advice}", path = path.display(), advice = access_advice(path, error))]
    File { path: PathBuf, error: io::Error },
    /// If the file were empty, the server would have no password.
    #[error("--requirepass-file {path}: it must have one line of at most {BYTES_MAX} bytes", path = path.display())]
    NoPassword { path: PathBuf },
}

impl Settings {
    /// The password in plain text, to connect to a server with these settings.
    pub(crate) fn password_text(&self) -> Result<Option<String>, PasswordError> {
        let path = match (&self.requirepass, &self.requirepass_file) {
            (Some(_), Some(_)) => return Err(PasswordError::Both),
            (Some(Secret(text)), None) => {
                return Ok(Some(text.clone()).filter(|text| !text.is_empty()));
            }
            (None, None) => return Ok(None),
            (None, Some(path)) => path.clone(),
        };
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) => return Err(PasswordError::File { path, error }),
        };
        let line = text
            .trim_start_matches('\u{feff}')
            .trim_end_matches(['\r', '\n']);
        if line.is_empty() || line.len() > BYTES_MAX || line.contains('\n') {
            return Err(PasswordError::NoPassword { path });
        }
        Ok(Some(line.to_owned()))
    }

    /// Warns of an empty password or cluster secret, as an unset variable gives it, and of a space at either end of a password file's line.
    pub(crate) fn warn_of_odd_password(&self) {
        if self.requirepass == Some(Secret::default()) {
            tracing::warn!("requirepass is empty, so it protects nothing");
        }
        if let Some(path) = &self.cluster_secret_file
            && path.is_file()
            && self.secret().is_ok_and(|secret| secret.is_empty())
        {
            tracing::warn!(
                "the cluster secret in {} is empty, so any node may join",
                path.display()
            );
        }
        if let (Some(path), Ok(Some(text))) = (&self.requirepass_file, self.password_text())
            && text.trim() != text
        {
            tracing::warn!(
                "the password in {} begins or ends with a space, which clients must send too",
                path.display()
            );
        }
    }

    pub(super) fn password(&self) -> Result<Option<Password>, PasswordError> {
        let text = self.password_text()?;
        Ok(text.map(|text| Password::new(text.as_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{PasswordError, Secret};
    use crate::settings::Settings;

    #[test]
    fn a_file_has_one_line() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("password");
        let read = |text: &str| {
            fs::write(&path, text).expect("written");
            let settings = Settings {
                requirepass_file: Some(path.clone()),
                ..Settings::default()
            };
            settings.password_text()
        };
        for text in [
            "secret pass",
            "secret pass\n",
            "secret pass\r\n",
            "\u{feff}secret pass\r\n",
        ] {
            assert_eq!(
                read(text).expect("a line"),
                Some("secret pass".into()),
                "{text:?}"
            );
        }
        for text in ["", "\n", "one\ntwo\n", &"x".repeat(5_000)] {
            assert!(
                matches!(read(text), Err(PasswordError::NoPassword { .. })),
                "{text:?}"
            );
        }
    }

    #[test]
    fn a_flag_overrides_the_other_form_in_the_file() {
        let given = Settings {
            requirepass: Some(Secret("flag".into())),
            ..Settings::default()
        };
        let both = given.or(toml::from_str("requirepass_file = 'missing'").expect("valid"));
        assert_eq!(both.password_text().expect("one"), Some("flag".into()));
    }

    #[test]
    fn a_password_is_shown_nowhere() {
        let settings = Settings {
            requirepass: Some(Secret("open sesame".into())),
            ..Settings::default()
        };
        assert!(!format!("{settings:?}").contains("sesame"));
        assert_eq!(
            settings.password_text().expect("given"),
            Some("open sesame".into())
        );
        let both = Settings {
            requirepass_file: Some("file".into()),
            ..settings
        };
        assert!(matches!(both.password_text(), Err(PasswordError::Both)));
    }
}
