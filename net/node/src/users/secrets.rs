//! Keeps passwords out of SLOWLOG and MONITOR.

use fulmar_commands::table::CommandId;

const REDACTED: &[u8] = b"(redacted)";

/// Removes passwords from the logged arguments of a command.
pub(crate) fn hide_secrets(id: CommandId, args: &mut [&[u8]]) {
    let (word, count) = match id {
        CommandId::HELLO => (&b"AUTH"[..], 2),
        CommandId::CONFIG_SET => (&b"requirepass"[..], 1),
        CommandId::AUTH => return args[1..].fill(REDACTED),
        CommandId::ACL_SETUSER => return args[2..].fill(REDACTED),
        _ => return,
    };
    let mut hidden = 0;
    for arg in args {
        if hidden > 0 {
            *arg = REDACTED;
            hidden -= 1;
        } else if arg.eq_ignore_ascii_case(word) {
            hidden = count;
        }
    }
}

#[cfg(test)]
mod tests {
    use fulmar_commands::table::lookup;

    use super::hide_secrets;

    #[test]
    fn no_password_is_shown() {
        for (line, kept) in [
            (
                "HELLO 3 auth me pass SETNAME n",
                "HELLO 3 auth (redacted) (redacted) SETNAME n",
            ),
            (
                "HELLO 3 AUTH AUTH AUTH",
                "HELLO 3 AUTH (redacted) (redacted)",
            ),
            (
                "CONFIG SET timeout 1 RequirePass pass",
                "CONFIG SET timeout 1 RequirePass (redacted)",
            ),
            ("AUTH pass", "AUTH (redacted)"),
            ("ACL SETUSER me >pass", "ACL SETUSER (redacted) (redacted)"),
            ("SET requirepass pass", "SET requirepass pass"),
        ] {
            let mut args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let id = lookup(&args).expect("a command").id;
            hide_secrets(id, &mut args);
            assert_eq!(args.join(&b' '), kept.as_bytes());
        }
    }
}
