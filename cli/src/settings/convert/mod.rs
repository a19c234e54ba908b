//! Translates a configuration of Redis, Sentinel or memcached line by line into one of Fulmar.

mod memcached;
mod redis;
mod redis_rules;

use std::io::{Write, stdout};
use std::path::Path;

use super::{Settings, SettingsError, file};
use crate::tool::Ending;

pub(super) struct Translation {
    /// Whose file it was.
    pub(super) program: &'static str,
    /// The file's lines, behind the defaults that it relies on.
    lines: Vec<Line>,
}

struct Line {
    /// Where it stands, and its name. Its values may be secrets.
    origin: String,
    verdict: Verdict,
}

/// Why a line is not needed that undoes earlier ones of its name.
const IS_DEFAULT: &str = "this is the default";

impl Line {
    fn name(&self) -> Option<&str> {
        self.origin.rsplit(", ").next()
    }

    fn replaces(&self, earlier: &Self) -> bool {
        match (&earlier.verdict, &self.verdict) {
            (Verdict::Setting(one, _), Verdict::Setting(other, _)) => one == other,
            (Verdict::Setting(..), Verdict::NotNeeded(IS_DEFAULT)) => earlier.name() == self.name(),
            _ => false,
        }
    }
}

enum Verdict {
    /// A key of the configuration file, and its value.
    Setting(String, String),
    NotNeeded(&'static str),
    /// Fulmar would behave otherwise than the file says.
    Check(String),
}

impl Verdict {
    fn set(key: &str, value: &str) -> Self {
        Self::Setting(key.replace('-', "_"), value.into())
    }
}

/// `fulmar convert`.
pub(crate) fn run(path: &Path) -> Result<Ending, Box<dyn std::error::Error>> {
    let mut translation = Translation::of(&file::read_text(path)?)
        .ok_or_else(|| SettingsError::NotConvertible(path.into()))?;
    if let Some(error) = start_error(&toml::from_str(&translation.text(true))?) {
        let error = error.replace(char::is_control, " ");
        translation.push(
            "the whole file",
            Verdict::Check(format!("it would not start here: {error}")),
        );
    }
    stdout().write_all(translation.text(true).as_bytes())?;
    let mut ending = Ending::Well;
    for line in &translation.lines {
        if let Verdict::Check(advice) = &line.verdict {
            errln!("fulmar: check {}: {advice}", line.origin);
            ending = Ending::Unwell;
        }
    }
    Ok(ending)
}

fn start_error(settings: &Settings) -> Option<String> {
    let files = [
        &settings.aclfile,
        &settings.tls_cert_file,
        &settings.tls_key_file,
        &settings.tls_ca_cert_file,
    ];
    match files
        .into_iter()
        .flatten()
        .find(|file| matches!(file.try_exists(), Ok(false)))
    {
        Some(file) => Some(format!("{} does not exist", file.display())),
        None => settings.resolve().err().map(|error| error.to_string()),
    }
}

impl Translation {
    fn new(program: &'static str) -> Self {
        Self {
            program,
            lines: Vec::new(),
        }
    }

    /// `None` if the text is no such configuration.
    pub(super) fn of(text: &str) -> Option<Self> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let lines: Vec<_> = (1_u64..)
            .zip(text.lines().map(str::trim))
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
            .map(|(number, line)| (format!("line {number}"), line))
            .collect();
        memcached::translate(&lines).or_else(|| redis::translate(&lines))
    }

    fn value_of(&self, name: &str) -> Option<&str> {
        self.lines.iter().find_map(|line| match &line.verdict {
            Verdict::Setting(key, value) if key == name => Some(value.as_str()),
            _ => None,
        })
    }

    fn shut_http(&mut self) {
        let origin = format!(
            "{} serves no HTTP; remove this line for Fulmar's HTTP API, metrics and probes",
            self.program
        );
        self.push(&origin, Verdict::set("http_port", "0"));
    }

    fn push(&mut self, origin: &str, verdict: Verdict) {
        let verdict = match verdict {
            Verdict::Setting(key, value) => checked(key, &value),
            other => other,
        };
        let line = Line {
            origin: origin.into(),
            verdict,
        };
        for earlier in &mut self.lines {
            if line.replaces(earlier) {
                earlier.verdict = Verdict::NotNeeded(match line.origin.ends_with(" save") {
                    true => "the shortest interval is used, and the number of changes is ignored",
                    false => "a later line replaces it",
                });
            }
        }
        self.lines.push(line);
    }

    /// As TOML.
    pub(super) fn text(&self, shows_password: bool) -> String {
        let line = |Line { origin, verdict }: &Line| match verdict {
            Verdict::Setting(key, _) if key == "requirepass" && !shows_password => {
                format!("{key} = ...  # {origin}\n")
            }
            Verdict::Setting(key, value) => format!("{key} = {value}  # {origin}\n"),
            Verdict::NotNeeded(reason) => format!("# {origin}: not needed: {reason}\n"),
            Verdict::Check(advice) => format!("# {origin}: CHECK: {advice}\n"),
        };
        self.lines.iter().map(line).collect()
    }
}

/// The setting with its value in TOML, if the server takes it.
fn checked(key: String, value: &str) -> Verdict {
    let error_of = |value: &str| match toml::from_str::<Settings>(&format!("{key} = {value}")) {
        Ok(settings) => [
            settings.parameters().err(),
            settings.value_size().err(),
            settings.databases().err(),
        ]
        .iter()
        .flatten()
        .next()
        .map(ToString::to_string),
        Err(error) => Some(error.message().to_owned()),
    };
    let is_bare = value == "true"
        || value
            .parse::<i64>()
            .is_ok_and(|number| number.to_string() == value);
    let quoted = serde_json::Value::from(value).to_string();
    let value = match key.as_str() {
        "shares" | "sentinel_names" => format!("[{quoted}]"),
        _ if is_bare && toml::from_str::<Settings>(&format!("{key} = {value}")).is_ok() => {
            value.to_owned()
        }
        _ => quoted,
    };
    match error_of(&value) {
        None => Verdict::Setting(key, value),
        Some(error) => Verdict::Check(format!(
            "invalid value for {key}: {}",
            error.replace(char::is_control, " ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::{Settings, Translation};

    fn translate(text: &str) -> String {
        let toml = Translation::of(text).expect("a redis.conf").text(true);
        toml::from_str::<Settings>(&toml).expect("valid settings");
        toml
    }

    #[test]
    fn values_keep_their_meaning() {
        for (lines, expected) in [
            (
                "maxmemory 2gb",
                "max_memory = \"2GiB\"  # line 1, maxmemory",
            ),
            ("MaxMemory 100m", "max_memory = 100000000 "),
            ("port 1\r\n\r\nport 2", "port = 2  # line 3"),
            ("port 1\rtimeout 2", "timeout = 2  # line 2"),
            (
                "requirepass x\nrequirepass ''",
                "line 1, requirepass: not needed",
            ),
            (
                "maxmemory 1gb\nmaxmemory 0",
                "line 1, maxmemory: not needed",
            ),
            ("requirepass 007", "requirepass = \"007\""),
            ("requirepass \"a \\\"#b\"", "requirepass = \"a \\\"#b\""),
            (
                "unixsocket r.sock\ndir /data",
                "unix_socket = \"/data/r.sock\"",
            ),
            ("dir /data\naclfile /etc/users", "aclfile = \"/etc/users\""),
            ("dir ./\naclfile users", "aclfile = \"users\""),
            ("requirepass a\naclfile users", "with aclfile: CHECK"),
            (
                "client-output-buffer-limit normal 0 0 0 pubsub 1mb 0 0",
                "limit: CHECK",
            ),
            ("unixsocketperm 770", "unix_socket_perm = \"770\""),
            (
                "save 60 9\nsave \"\"\nsave 300 10\nsave 900 1",
                "snapshot_every = 300 ",
            ),
            ("save \"\"", "dir: not needed"),
            ("save \"\"\nshutdown-on-sigterm save", "sigterm: CHECK"),
            ("hz 10", "eviction = \"noeviction\"  # Redis's default"),
            ("appendonly yes", "appendonly: CHECK"),
            ("appendonly no", "appendonly: not needed"),
            (
                "appendonly yes\nappendonly no",
                "line 1, appendonly: not needed",
            ),
            ("port 1", "\nhttp_port = 0 "),
            ("port 0", "\nno_tcp = true "),
            ("port many", "port: CHECK"),
            ("requirepass \"open", "requirepass: CHECK"),
            (
                "min-replicas-to-write 1",
                "shares = [\"default CONFIRM replicas\"]",
            ),
            ("min-replicas-to-write 1", "min-replicas-to-write: CHECK"),
            ("appendonly yes\nsave ''", "\nsnapshot_every = 60 "),
            ("databases 64", "databases: CHECK"),
            ("proto-max-bulk-len 1gb", "len: CHECK"),
            (
                "proto-max-bulk-len 2mb",
                "max_value_size = \"2MiB\"  # line 1",
            ),
            ("hz 10", "max_value_size = \"512MiB\"  # Redis's default"),
            ("replica-read-only no", "only: CHECK"),
            ("sentinel notification-script a b", "script: CHECK"),
            (
                "SENTINEL monitor jobs 10.0.0.1 6379 2",
                "sentinel_names = [\"jobs\"]",
            ),
            (
                "port 5000\nsentinel monitor a b 1 2",
                "\nsentinel_port = 5000 ",
            ),
            ("sentinel monitor a b 1 2", "\nopen_sentinel = true "),
            ("-d\nlogfile x\n-m 128", "\nmax_memory = \"128MiB\" "),
            ("-l localhost\n--listen=::1", "\nbind = \"127.0.0.1 ::1\" "),
            ("-I5m", "\nmax_value_size = \"5MiB\" "),
            ("-s /run/m.sock", "\nno_tcp = true "),
            ("-l 10.0.0.1", "port: CHECK"),
            ("-d -M", "-d: CHECK"),
            ("save 0 1", "\nsnapshot_every = 1 "),
            ("tls-cluster yes", "\ntls_cluster = \"only\" "),
            ("tls-replication yes", "\ntls_replication = \"only\" "),
            ("client-output-buffer-limit normal 0 1mb 9", "limit: CHECK"),
            (
                "client-output-buffer-limit normal 1mb 0 0\nclient-output-buffer-limit normal 0 0 0",
                "line 1, client-output-buffer-limit: not needed",
            ),
        ] {
            assert!(translate(lines).contains(expected), "{}", translate(lines));
        }
    }

    #[test]
    fn a_sentinel_with_users_is_not_opened() {
        for (line, expected) in [
            ("user default on >secret ~* +@all", None),
            ("user default off nopass", None),
            ("user default on nopass >secret ~* +@all", None),
            ("user default on nopass -@all +ping", None),
            ("user default on nopass +@all off", None),
            ("aclfile users.acl", None),
            ("user default on nopass ~* +@all", Some(true)),
            ("user other on >secret", Some(true)),
        ] {
            let lines = translate(&format!("sentinel monitor a b 1 2\n{line}"));
            let settings: Settings = toml::from_str(&lines).expect("valid settings");
            assert_eq!(settings.open_sentinel, expected, "{line}");
        }
    }

    #[test]
    fn a_snapshot_of_any_age_is_loaded() {
        for (lines, expected) in [
            ("save 2 1", Some(u32::MAX)),
            ("port 1", Some(u32::MAX)),
            ("appendonly yes\nsave ''", Some(u32::MAX)),
            ("save ''", None),
            ("sentinel monitor a b 1 2", None),
        ] {
            let settings: Settings = toml::from_str(&translate(lines)).expect("valid settings");
            assert_eq!(settings.snapshot_max_age, expected, "{lines}");
        }
    }

    #[test]
    fn no_secret_reaches_the_log() {
        let text =
            "requirepass sesame\nmasterauth sesame\nuser a on >sesame\nsentinel auth-pass a sesame";
        assert!(
            !Translation::of(text)
                .expect("a redis.conf")
                .text(false)
                .contains("sesame")
        );
    }

    #[test]
    fn faulty_toml_is_not_taken_for_one() {
        for text in [
            "port = 1\ntimeout 5",
            "port=1x",
            "bind = \"open",
            "max_memory 1GiB",
            "",
        ] {
            assert!(Translation::of(text).is_none(), "{text}");
        }
    }
}
