//! Reads a `redis.conf` or a `sentinel.conf`.

use std::path::{Path, PathBuf};

use fulmar_protocol::resp::words;

use super::redis_rules::{DEFAULTS, judge, judge_for_sentinel};
use super::{Translation, Verdict};

/// The snapshots' period in place of an append-only file.
const APPEND_ONLY_SECONDS: u32 = 60;

/// Directives whose relative paths Redis looks up in its `dir`.
const PATHS: [&str; 5] = [
    "aclfile",
    "unixsocket",
    "tls-cert-file",
    "tls-key-file",
    "tls-ca-cert-file",
];

/// Where a directive stands, and its words.
type Directive = (String, Vec<String>);

/// `None` if there is no directive of Redis, or a line of TOML.
pub(super) fn translate(lines: &[(String, &str)]) -> Option<Translation> {
    let directives: Vec<_> = lines
        .iter()
        .map(|(place, line)| (place.clone(), split(line)))
        .collect();
    let all = || directives.iter().map(|(_, words)| words);
    let is_toml = |words: &Vec<String>| {
        words[0].contains('=')
            || words.get(1).is_some_and(|word| {
                word == "=" || word.starts_with('=') && words[0] != "requirepass"
            })
    };
    if all().any(is_toml) || !all().any(|words| judge(&words[0], &[], None).is_some()) {
        return None;
    }
    let masters = all().filter(|words| words[0] == "sentinel-monitor");
    let masters: Vec<_> = masters.filter_map(|words| words.get(1).cloned()).collect();
    let has_users = all().any(|words| match &words[..] {
        [name, user, rules @ ..] if name == "user" => user == "default" && !allows_anyone(rules),
        _ => words[0] == "aclfile",
    });
    let sentinel_defaults: &[&str] = match has_users {
        true => &["port 26379"],
        false => &["port 26379", "requirepass ''"],
    };
    Some(match masters.is_empty() {
        true => of_server(&with_defaults(&DEFAULTS, with_paths_in_dir(directives))),
        false => of_sentinel(&with_defaults(sentinel_defaults, directives), &masters),
    })
}

/// Whether a user with these rules needs no password, and may run all commands.
fn allows_anyone(rules: &[String]) -> bool {
    let has = |rule| rules.iter().any(|one| one == rule);
    let restricts = rules.iter().any(|rule| rule.starts_with(['>', '#', '-']))
        || ["off", "reset", "resetpass", "nocommands"]
            .into_iter()
            .any(has);
    has("on") && has("nopass") && (has("+@all") || has("allcommands")) && !restricts
}

fn with_defaults(defaults: &[&str], directives: Vec<Directive>) -> Vec<Directive> {
    let defaults = defaults
        .iter()
        .map(|line| ("Redis's default".into(), split(line)));
    let mut all: Vec<_> = defaults
        .filter(|(_, one)| directives.iter().all(|(_, words)| words[0] != one[0]))
        .collect();
    all.extend(directives);
    all
}

fn with_paths_in_dir(mut directives: Vec<Directive>) -> Vec<Directive> {
    let last = directives.iter().rfind(|(_, words)| words[0] == "dir");
    let dir = last.and_then(|(_, words)| words.get(1)).map(PathBuf::from);
    let Some(dir) = dir.filter(|dir| dir != Path::new(".")) else {
        return directives;
    };
    for (_, words) in &mut directives {
        if let [name, path] = &mut words[..]
            && PATHS.contains(&name.as_str())
            && !path.is_empty()
        {
            *path = dir.join(&path).display().to_string();
        }
    }
    directives
}

fn each_line(
    directives: &[Directive],
    judge: impl Fn(&str, &[&str]) -> Option<Verdict>,
) -> Translation {
    let mut translation = Translation::new("Redis");
    for (place, words) in directives {
        let values: Vec<&str> = words[1..].iter().map(String::as_str).collect();
        let verdict = match judge(&words[0], &values) {
            None => Verdict::Check("this directive is unknown".into()),
            Some(_) if values.is_empty() => {
                Verdict::Check("it has no value, or a quote is not closed".into())
            }
            Some(verdict) => verdict,
        };
        translation.push(&format!("{place}, {}", words[0].escape_debug()), verdict);
    }
    translation
}

fn of_server(directives: &[Directive]) -> Translation {
    let all = || directives.iter().map(|(_, words)| &words[..]);
    let is_append_only = all()
        .rfind(|words| words[0] == "appendonly")
        .is_some_and(|words| words[1..].concat().eq_ignore_ascii_case("yes"));
    let period = shortest_period(all())
        .into_iter()
        .chain(is_append_only.then_some(APPEND_ONLY_SECONDS))
        .min();
    let memory_limit = all().rfind(|words| words[0] == "maxmemory");
    let normal_limit = all().rfind(|words| {
        words.starts_with(&["client-output-buffer-limit", "normal"].map(String::from))
    });
    let mut translation = each_line(directives, |name, values| match (name, values) {
        // A later line has turned it off.
        ("appendonly", ["yes"]) if !is_append_only => judge(name, &["no"], period),
        ("maxmemory", _) if memory_limit.is_some_and(|last| last[1..] != *values) => {
            Some(Verdict::NotNeeded("a later line replaces it"))
        }
        ("client-output-buffer-limit", ["normal", ..])
            if normal_limit.is_some_and(|last| last[1..] != *values) =>
        {
            Some(Verdict::NotNeeded("a later line replaces it"))
        }
        _ => judge(name, values, period),
    });
    if translation.value_of("snapshot_dir").is_some() {
        translation.push(
            "Redis loads a snapshot of any age; remove this line to drop evictable keys that are too old after a crash",
            Verdict::set("snapshot_max_age", &u32::MAX.to_string()),
        );
    }
    translation.shut_http();
    // Fulmar takes port 0 for any free port.
    if translation.value_of("port") == Some("0")
        && matches!(translation.value_of("tls_port"), None | Some("0"))
    {
        translation.push("port 0", Verdict::set("no_tcp", "true"));
    }
    if translation.value_of("aclfile").is_some() && translation.value_of("requirepass").is_some() {
        let advice = "this password works even if the ACL file gives the default user another; remove it if it is outdated";
        translation.push("requirepass with aclfile", Verdict::Check(advice.into()));
    }
    if translation.value_of("shares").is_some() {
        let advice = "CONFIRM replicas needs a cluster with replicas; a single server refuses it";
        translation.push("min-replicas-to-write", Verdict::Check(advice.into()));
    }
    translation
}

/// The result has no key that a server's has, so the two can be joined.
fn of_sentinel(directives: &[Directive], masters: &[String]) -> Translation {
    let mut translation = each_line(directives, judge_for_sentinel);
    translation.push(
        "sentinel-monitor",
        Verdict::set("sentinel_names", &masters[0]),
    );
    if masters.len() > 1 {
        let advice = "only the first master is named here; each needs a cluster of its own to keep its keys apart";
        translation.push("sentinel-monitor", Verdict::Check(advice.into()));
    }
    translation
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
