//! Translates a `redis.conf` line by line into a configuration file.

mod rules;

use std::io::{Write, stdout};
use std::path::Path;

use fulmar_protocol::resp::words;

use super::{Settings, SettingsError, file};
use crate::tool::Ending;
use rules::Verdict;

/// The directives of a file, behind the defaults that it relies on.
pub(super) struct Translation(Vec<Line>);

struct Line {
    /// Where it stands, and its name. Its values may be secrets.
    origin: String,
    verdict: Verdict,
}

/// `fulmar convert`.
pub(crate) fn convert(path: &Path) -> Result<Ending, Box<dyn std::error::Error>> {
    let translation = Translation::of(&file::read_text(path)?)
        .ok_or_else(|| SettingsError::NoRedisConf(path.into()))?;
    stdout().write_all(translation.text(true).as_bytes())?;
    let mut ending = Ending::Well;
    for line in &translation.0 {
        if let Verdict::Check(advice) = &line.verdict {
            eprintln!("fulmar: check {}: {advice}", line.origin);
            ending = Ending::Unwell;
        }
    }
    Ok(ending)
}

impl Translation {
    /// `None` if the text has no directive of Redis, or has a line of TOML.
    pub(super) fn of(text: &str) -> Option<Self> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let lines = (1..)
            .zip(text.lines().map(str::trim))
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let mut directives: Vec<_> = lines
            .map(|(number, line): (u64, _)| (format!("line {number}"), split(line)))
            .collect();
        let all = || directives.iter().map(|(_, words)| words);
        let is_toml = |words: &Vec<String>| {
            words[0].contains('=')
                || words.get(1).is_some_and(|word| {
                    word == "=" || word.starts_with('=') && words[0] != "requirepass"
                })
        };
        if all().any(is_toml) || !all().any(|words| rules::judge(&words[0], &[], None).is_some()) {
            return None;
        }
        let defaults: Vec<_> = rules::DEFAULTS
            .into_iter()
            .map(split)
            .filter(|one| all().all(|words| words[0] != one[0]))
            .collect();
        directives.splice(
            ..0,
            defaults
                .into_iter()
                .map(|words| ("Redis's default".into(), words)),
        );
        let period = shortest_period(directives.iter().map(|(_, words)| &words[..]));
        let mut translation = Self(Vec::new());
        for (place, words) in &directives {
            let values: Vec<&str> = words[1..].iter().map(String::as_str).collect();
            let verdict = match rules::judge(&words[0], &values, period) {
                None => Verdict::Check("this directive is unknown".into()),
                Some(_) if values.is_empty() => {
                    Verdict::Check("it has no value, or a quote is open".into())
                }
                Some(Verdict::Setting(key, value)) => checked(key, &value),
                Some(other) => other,
            };
            translation.push(Line {
                origin: format!("{place}, {}", words[0].escape_debug()),
                verdict,
            });
        }
        translation.shut_other_doors();
        if translation.value_of("shares").is_some() {
            translation.0.push(Line {
                origin: "min-replicas-to-write".into(),
                verdict: Verdict::Check(
                    "CONFIRM replicas needs a cluster with replicas; a single server refuses it"
                        .into(),
                ),
            });
        }
        Some(translation)
    }

    fn value_of(&self, name: &str) -> Option<&str> {
        self.0.iter().find_map(|line| match &line.verdict {
            Verdict::Setting(key, value) if key == name => Some(value.as_str()),
            _ => None,
        })
    }

    /// By default Fulmar serves HTTP too, and takes port 0 for any free port.
    fn shut_other_doors(&mut self) {
        let has_no_port = self.value_of("port") == Some("0")
            && matches!(self.value_of("tls_port"), None | Some("0"));
        let no_http = (
            "http_port",
            "0",
            "Redis serves no HTTP; remove this line for Fulmar's HTTP API, metrics and probes",
        );
        let settings = [
            Some(no_http),
            has_no_port.then_some(("no_tcp", "true", "port 0")),
        ];
        for (key, value, origin) in settings.into_iter().flatten() {
            self.0.push(Line {
                origin: origin.into(),
                verdict: Verdict::Setting(key.into(), value.into()),
            });
        }
    }

    fn push(&mut self, line: Line) {
        for earlier in &mut self.0 {
            if matches!((&earlier.verdict, &line.verdict), (Verdict::Setting(one, _), Verdict::Setting(other, _)) if one == other)
            {
                earlier.verdict = Verdict::NotNeeded(match line.origin.ends_with(" save") {
                    true => "the shortest period counts, whatever the number of changes",
                    false => "a later line replaces it",
                });
            }
        }
        self.0.push(line);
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
        self.0.iter().map(line).collect()
    }
}

/// A directive's name in lower case, and its values.
fn split(line: &str) -> Vec<String> {
    let (name, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    // Faulty TOML is recognized by its `=`, even if a quote is open.
    let values = words(rest.as_bytes())
        .or_else(|| {
            rest.trim_start()
                .starts_with('=')
                .then(|| vec![b"=".to_vec()])
        })
        .unwrap_or_default()
        .into_iter()
        .map(String::from_utf8);
    let mut words = values.collect::<Result<Vec<_>, _>>().unwrap_or_default();
    match words
        .first_mut()
        .filter(|_| name.eq_ignore_ascii_case("sentinel"))
    {
        Some(first) => first.insert_str(0, "sentinel-"),
        None => words.insert(0, name.into()),
    }
    words[0].make_ascii_lowercase();
    words
}

/// `save` lines add up, and an empty one cancels those before it.
fn shortest_period<'a>(directives: impl DoubleEndedIterator<Item = &'a [String]>) -> Option<u32> {
    let saves = directives
        .rev()
        .filter(|words| words[0] == "save")
        .map(|words| words[1..].join(" "));
    let shortest = |text: String| {
        text.split(' ')
            .step_by(2)
            .filter_map(|seconds| seconds.parse().ok())
            .min()
    };
    saves.map_while(shortest).min()
}

/// The setting with its value in TOML, if the server takes it.
fn checked(key: String, value: &str) -> Verdict {
    let error_of = |value: &str| match toml::from_str::<Settings>(&format!("{key} = {value}")) {
        Ok(settings) => settings.parameters().err().map(|error| error.to_string()),
        Err(error) => Some(error.message().to_owned()),
    };
    let number = value
        .parse::<i64>()
        .ok()
        .map(|number| number.to_string())
        .filter(|number| number == value && error_of(number).is_none());
    let value = number.unwrap_or_else(|| serde_json::Value::from(value).to_string());
    let value = if key == "shares" {
        format!("[{value}]")
    } else {
        value
    };
    match error_of(&value) {
        None => Verdict::Setting(key, value),
        Some(error) => Verdict::Check(format!(
            "{key} does not take this: {}",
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
            ("requirepass 007", "requirepass = \"007\""),
            ("requirepass \"a \\\"#b\"", "requirepass = \"a \\\"#b\""),
            ("unixsocketperm 770", "unix_socket_perm = \"770\""),
            (
                "save 60 9\nsave \"\"\nsave 300 10\nsave 900 1",
                "snapshot_every = 300 ",
            ),
            ("save \"\"", "dir: not needed"),
            ("hz 10", "eviction = \"noeviction\"  # Redis's default"),
            ("appendonly yes", "appendonly: CHECK"),
            ("appendonly no", "appendonly: not needed"),
            ("port 1", "\nhttp_port = 0 "),
            ("port 0", "\nno_tcp = true "),
            ("port many", "port: CHECK"),
            ("requirepass \"open", "requirepass: CHECK"),
            (
                "min-replicas-to-write 1",
                "shares = [\"default CONFIRM replicas\"]",
            ),
            ("min-replicas-to-write 1", "min-replicas-to-write: CHECK"),
            ("SENTINEL monitor jobs 10.0.0.1 6379 2", "sentinel_names"),
        ] {
            assert!(translate(lines).contains(expected), "{}", translate(lines));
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
