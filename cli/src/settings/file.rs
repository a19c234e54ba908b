//! The configuration file: TOML, in the encodings that editors use.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use fulmar_server::Bind;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserializer, Serialize, Serializer};
use toml::Spanned;
use toml::de::DeTable;

use super::convert::Translation;
use super::reload::by_name;
use super::{Settings, SettingsError};

pub(super) fn read_text(path: &Path) -> Result<String, SettingsError> {
    let bytes = fs::read(path).map_err(|error| SettingsError::File {
        path: path.into(),
        error,
    })?;
    decode(&bytes).map_err(|(before, what)| mistake(path, &before, what.into()))
}

/// Reads a file's settings.
pub(super) fn read(path: &Path) -> Result<Settings, SettingsError> {
    let text = with_underscores(&read_text(path)?);
    toml::from_str(&text).map_err(|error| {
        if let Some(translation) = Translation::of(&text) {
            return SettingsError::Unconverted {
                program: translation.program,
                path: path.into(),
                lines: translation.text(false),
            };
        }
        let start = error.span().map_or(0, |span| span.start);
        let (before, rest) = text.split_at_checked(start).unwrap_or_default();
        let mut message = error.message().trim().replace('\n', ", ");
        // No-break spaces are invisible, and common in text copied from a web page.
        let line = [before.rsplit('\n').next(), rest.split('\n').next()];
        if line
            .into_iter()
            .flatten()
            .any(|part| part.contains('\u{a0}'))
        {
            message.push_str("; there is a no-break space in this line");
        }
        mistake(path, before, message)
    })
}

/// Replaces hyphens in keys, which may be spelled as in flags and redis.conf. Preserves all byte offsets.
fn with_underscores(text: &str) -> String {
    let table = DeTable::parse(text).map(Spanned::into_inner);
    let mut changed = text.to_owned();
    for key in table.unwrap_or_default().keys() {
        changed.replace_range(key.span(), &text[key.span()].replace('-', "_"));
    }
    changed
}

/// Adds the line and column to an error that starts with a flag's name, if that setting came from the file.
pub(super) fn locate(given: &Settings, path: &Path, error: SettingsError) -> SettingsError {
    let what = error.to_string();
    let flag = what.split([' ', ':']).next().unwrap_or_default();
    let name = flag.trim_start_matches("--").replace('-', "_");
    let text = fs::read(path).map(|bytes| decode(&bytes).unwrap_or_default());
    let text = with_underscores(&text.unwrap_or_default());
    let settings = DeTable::parse(&text).map(Spanned::into_inner);
    match settings.unwrap_or_default().get_key_value(name.as_str()) {
        Some((key, _)) if by_name(given)[&name].is_null() => {
            mistake(path, &text[..key.span().start], what)
        }
        _ => error,
    }
}

/// An error located right after `before`, a prefix of the file.
fn mistake(path: &Path, before: &str, what: String) -> SettingsError {
    SettingsError::Toml {
        path: path.into(),
        line: before.split('\n').count(),
        column: 1 + before.chars().rev().take_while(|&one| one != '\n').count(),
        what,
    }
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark as Windows saves it. On failure, returns the valid text before the
/// first error and a hint for the user.
fn decode(bytes: &[u8]) -> Result<String, (String, &'static str)> {
    const NOT_UTF8: &str = "not UTF-8; save the file as UTF-8";
    let (unit, bytes): (fn([u8; 2]) -> u16, _) = match bytes {
        [0xFF, 0xFE, rest @ ..] => (u16::from_le_bytes, rest),
        [0xFE, 0xFF, rest @ ..] => (u16::from_be_bytes, rest),
        _ => {
            let bytes = bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes);
            let valid = { bytes.utf8_chunks().next() }.map_or("", |chunk| chunk.valid());
            // UTF-16 without a byte-order mark contains zero bytes.
            let text = valid.split('\0').next().unwrap_or_default();
            return match text.len() == bytes.len() {
                true => Ok(text.into()),
                false => Err((text.into(), NOT_UTF8)),
            };
        }
    };
    let units: Vec<u16> = bytes
        .chunks(2)
        .map(|pair| unit([pair[0], *pair.get(1).unwrap_or(&0)]))
        .collect();
    String::from_utf16(&units).map_err(|_| {
        let valid = char::decode_utf16(units).map_while(Result::ok);
        (valid.collect(), "damaged UTF-16; save the file as UTF-8")
    })
}

/// Accepts one address, several in one string, or a list.
pub(super) fn bind<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Bind>, D::Error> {
    struct Addresses;

    impl<'de> Visitor<'de> for Addresses {
        type Value = Bind;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an address in quotes, or a list of them")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Bind, E> {
            text.parse().map_err(E::custom)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Bind, A::Error> {
            let mut addresses: Vec<String> = Vec::new();
            while let Some(address) = list.next_element()? {
                addresses.push(address);
            }
            self.visit_str(&addresses.join(","))
        }
    }

    deserializer.deserialize_any(Addresses).map(Some)
}

/// Writes addresses in their original form.
pub(super) fn bind_text<S: Serializer>(bind: &Option<Bind>, to: S) -> Result<S::Ok, S::Error> {
    bind.as_ref().map(Bind::to_string).serialize(to)
}

/// Writes a path for comparisons, even if it is not valid UTF-8.
pub(super) fn path_text<S: Serializer>(path: &Option<PathBuf>, to: S) -> Result<S::Ok, S::Error> {
    let text = path.as_ref().map(|path| path.to_string_lossy());
    text.serialize(to)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Settings, decode, locate, read};

    #[test]
    fn texts_are_read_as_editors_save_them() {
        let text = "port = 1\r\nzone = \"K\u{f6}ln\"\r\n";
        let utf16 = |mark: &[u8], bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            let units = text.encode_utf16().flat_map(bytes);
            mark.iter().copied().chain(units).collect()
        };
        for saved in [
            text.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
            utf16(b"\xFF\xFE", u16::to_le_bytes),
            utf16(b"\xFE\xFF", u16::to_be_bytes),
        ] {
            assert_eq!(decode(&saved).as_deref(), Ok(text));
            assert!(toml::from_str::<Settings>(text).is_ok());
        }
        for (bytes, text) in [
            (&b"port = 1\n# K\xF6ln"[..], "port = 1\n# K"),
            (b"p\0o\0r\0t\0", "p"),
            (b"\xFF\xFEp\0\x00\xD8", "p"),
        ] {
            let (before, what) = decode(bytes).expect_err("no text");
            assert_eq!(before, text);
            assert!(what.contains("UTF-8"), "{what}");
        }
    }

    #[test]
    fn a_mistake_is_told_with_its_place() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("fulmar.toml");
        for (text, line) in [
            (
                "port = 1\nprot = 2\n",
                "fulmar.toml, line 2, column 1: unknown field `prot`",
            ),
            (
                "\u{feff}zone = \"K\u{f6}ln\"\r\nzone = \"\u{f6}\" 1\r\n",
                "line 2, column 12: ",
            ),
            (
                "tls-port = 1\ntls_port = 2\n",
                "line 2, column 1: duplicate",
            ),
            (
                "log-level = \"loud\"",
                "column 13: expected off, error, warn, info, debug or trace",
            ),
            ("port =\u{a0}1\n", "a no-break space in this line"),
            (
                "\nbind = [\"nowhere\"]\n",
                "line 2, column 8: 'nowhere' is not an IP address",
            ),
            (
                "bind = 1\n",
                "line 1, column 8: invalid type: integer `1`, expected an address",
            ),
        ] {
            fs::write(&path, text).expect("written");
            let error = read(&path).expect_err(text).to_string();
            assert!(error.contains(line), "{error}");
        }
    }

    #[test]
    fn a_value_that_cannot_be_is_told_with_its_place() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("fulmar.toml");
        fs::write(&path, "port = 1\n  hot_copy_ms = 1001\n").expect("written");
        let refused = |hot_copy_ms| {
            let given = Settings {
                config: Some(path.clone()),
                hot_copy_ms,
                ..Settings::default()
            };
            let error = given.resolve().expect_err("too long");
            locate(&given, &path, error).to_string()
        };
        let told = refused(None);
        assert!(
            told.ends_with(
                "fulmar.toml, line 2, column 3: --hot-copy-ms 1001: must be at most 1000"
            ),
            "{told}"
        );
        // The flag overrides the file.
        assert_eq!(
            refused(Some(1_002)),
            "--hot-copy-ms 1002: must be at most 1000"
        );
    }

    #[test]
    fn addresses_are_one_text_or_a_list() {
        for (text, addresses) in [
            ("bind = \"127.0.0.1\"", "127.0.0.1"),
            ("bind = \"127.0.0.1 -::1\"", "127.0.0.1 -::1"),
            ("bind = [\"127.0.0.1\", \"::1\"]", "127.0.0.1 ::1"),
        ] {
            let settings: Settings = toml::from_str(text).expect(text);
            assert_eq!(settings.bind().to_string(), addresses);
        }
        assert!(toml::from_str::<Settings>("bind = []").is_err());
    }
}
