//! Reads a `memcached.conf` as Debian has it: options of the command line, one on each line.

use std::net::IpAddr;

use super::{Translation, Verdict};

/// memcached's defaults where Fulmar has others.
const DEFAULTS: [(&str, &str); 3] = [("-p", "11211"), ("-m", "64"), ("-I", "1m")];

/// The long names of the options that [`judge`] knows.
#[rustfmt::skip]
const LONG_NAMES: &[(&str, &str)] = &[
    ("-p", "port"), ("-U", "udp-port"), ("-s", "unix-socket"), ("-a", "unix-mask"), ("-l", "listen"), ("-d", "daemon"),
    ("-r", "enable-coredumps"), ("-u", "user"), ("-m", "memory-limit"), ("-M", "disable-evictions"), ("-c", "conn-limit"),
    ("-k", "lock-memory"), ("-v", "verbose"), ("-P", "pidfile"), ("-f", "slab-growth-factor"), ("-n", "slab-min-size"),
    ("-L", "enable-largepages"), ("-t", "threads"), ("-R", "max-reqs-per-event"), ("-C", "disable-cas"), ("-b", "listen-backlog"),
    ("-B", "protocol"), ("-I", "max-item-size"), ("-S", "enable-sasl"), ("-F", "disable-flush-all"), ("-X", "disable-dumping"),
    ("-W", "disable-watch"), ("-Y", "auth-file"), ("-e", "memory-file"), ("-Z", "enable-ssl"), ("-o", "extended"),
];

/// `None` unless most lines are options.
pub(super) fn translate(lines: &[(String, &str)]) -> Option<Translation> {
    let options_count = lines
        .iter()
        .filter(|(_, line)| line.starts_with('-'))
        .count();
    if options_count == 0 || 2 * options_count < lines.len() {
        return None;
    }
    let options: Vec<_> = lines
        .iter()
        .map(|(place, line)| (place.as_str(), split(line)))
        .collect();
    let values_of = |name| {
        options
            .iter()
            .filter(move |(_, option)| option.0 == name)
            .map(|(_, option)| option.1)
    };
    let has_socket = values_of("-s").next().is_some();
    let addresses = values_of("-l").flat_map(|list| list.split(','));
    let addresses: Vec<_> = addresses
        .map(|one| if one == "localhost" { "127.0.0.1" } else { one })
        .collect();
    let defaults = DEFAULTS
        .into_iter()
        .chain([("-l", "")])
        .filter(|(name, _)| values_of(name).next().is_none());
    let mut translation = Translation::new("memcached");
    for (place, (name, value)) in defaults
        .map(|option| ("memcached's default", option))
        .chain(options.iter().copied())
    {
        let verdict = match name {
            _ if value.contains(char::is_whitespace) => {
                Verdict::Check("put each option on a line of its own".into())
            }
            "-p" | "-l" if has_socket => Verdict::NotNeeded("-s closes all ports"),
            "-a" if !has_socket => Verdict::NotNeeded("there is no socket"),
            "-l" if addresses.is_empty() => Verdict::set("bind", "* -::*"),
            "-l" => Verdict::set("bind", &addresses.join(" ")),
            _ => judge(name, value),
        };
        translation.push(&format!("{place}, {}", name.escape_debug()), verdict);
    }
    translation.shut_http();
    let is_local = |address: &&str| address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if has_socket {
        translation.push("-s", Verdict::set("no_tcp", "true"));
        if values_of("-a").next().is_none() {
            translation.push("memcached's default, -a", judge("-a", "700"));
        }
    } else {
        translation.push(
            "Fulmar always serves RESP too, which its tools use",
            Verdict::set("port", "6379"),
        );
        if addresses.is_empty() || !addresses.iter().all(is_local) {
            translation.push(
                "port",
                Verdict::Check(
                    "other machines can reach the RESP port; guard it as you guard memcached's"
                        .into(),
                ),
            );
        }
    }
    Some(translation)
}

/// An option's short name, and its value.
fn split(line: &str) -> (&str, &str) {
    let line = line.split_once(" #").map_or(line, |(before, _)| before);
    let (name, value) = match line.split_at_checked(2) {
        Some((name, value)) if name.starts_with('-') && name != "--" => (name, value),
        _ => line.split_once(['=', ' ', '\t']).unwrap_or((line, "")),
    };
    let short = LONG_NAMES
        .iter()
        .find(|(_, long)| name.strip_prefix("--") == Some(long));
    (short.map_or(name, |(short, _)| short), value.trim())
}

fn judge(name: &str, value: &str) -> Verdict {
    let check = |advice: &str| Verdict::Check(advice.into());
    match (name, value) {
        ("-p", _) => Verdict::set("memcached_port", value),
        ("-s", _) => Verdict::set("memcached_unix_socket", value),
        ("-a", _) => Verdict::set("unix_socket_perm", value),
        ("-c", _) => Verdict::set("maxclients", value),
        ("-m", _) => Verdict::set(
            "max_memory",
            &format!("{}MiB", value.trim_end_matches(['m', 'M'])),
        ),
        ("-I", _) => Verdict::set(
            "max_value_size",
            &value.replace(['m', 'M'], "MiB").replace(['k', 'K'], "KiB"),
        ),
        ("-M", "") => Verdict::set("eviction", "noeviction"),
        ("-U", "0") => Verdict::NotNeeded("it is off"),
        ("-d" | "-r", "") | ("-u" | "-P", _) => {
            Verdict::NotNeeded("the service manager handles this")
        }
        ("logfile", _) | ("-v", "" | "v" | "vv") => {
            Verdict::NotNeeded("the log goes to stderr; see log_level")
        }
        ("-t", _) => Verdict::NotNeeded("all cores serve; see shards"),
        ("-f" | "-n", _) | ("-L" | "-C", "") => {
            Verdict::NotNeeded("Fulmar lays out its memory by itself")
        }
        ("-R" | "-b", _) => Verdict::NotNeeded("connections have nothing to tune"),
        ("-B", _) => Verdict::NotNeeded("each client's protocol is detected"),
        ("-W", "") => Verdict::NotNeeded("there is no watch command"),
        ("-U", _) => check("there is no UDP"),
        ("-k", _) => check("memory is not locked; turn swapping off for the service"),
        ("-S" | "-Y", _) => {
            check("name the users in an aclfile, or set requirepass; until then anyone may connect")
        }
        ("-F" | "-X", _) => check("deny FLUSHDB or SCAN in an aclfile"),
        ("-e", _) => check("set snapshot_dir to keep the items through a restart"),
        ("-Z", _) => check(
            "set tls_memcached_port in place of memcached_port, with tls_cert_file and tls_key_file",
        ),
        ("-o", _) => check(
            "the flash settings replace ext_path, the tls settings ssl_*, and timeout idle_timeout; tuning is not needed",
        ),
        _ => check("this option is unknown"),
    }
}
