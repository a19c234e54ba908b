//! Parses the first line of a script if it is one like `#!lua flags=no-writes`.

use fulmar_protocol::CommandError;

/// The flags of scripts and functions. Only the first two have an effect.
pub(crate) const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

/// The program after this line, and whether it may write according to the flags; `None` without such a line.
pub(crate) fn read_shebang(text: &[u8]) -> Result<(&[u8], Option<bool>), CommandError> {
    let Some(rest) = text.strip_prefix(b"#!") else {
        return Ok((text, None));
    };
    let end = rest.iter().position(|&byte| byte == b'\n');
    let Some(end) = end else {
        return Err(CommandError::script("ERR Invalid script shebang"));
    };
    let line = String::from_utf8_lossy(&rest[..end]);
    let mut words = line.split_ascii_whitespace();
    let engine = words
        .next()
        .filter(|_| !line.starts_with(' '))
        .unwrap_or_default();
    if engine != "lua" {
        let text = format!("ERR Unexpected engine in script shebang: #!{engine}");
        return Err(CommandError::script(text));
    }
    let mut writes = true;
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(CommandError::script(format!(
                "ERR Unknown lua shebang option: {word}"
            )));
        };
        for flag in flags.split(',').filter(|_| !flags.is_empty()) {
            match flag {
                "no-writes" => writes = false,
                _ if FLAGS.contains(&flag) => {}
                _ => {
                    let text = format!("ERR Unexpected flag in script shebang: {flag}");
                    return Err(CommandError::script(text));
                }
            }
        }
    }
    // The line break stays, so that Lua counts lines from the first one.
    Ok((&rest[end..], Some(writes)))
}

/// Whether a script says in its first line that it writes nothing.
pub fn has_no_writes_flag(text: &[u8]) -> bool {
    matches!(read_shebang(text), Ok((_, Some(false))))
}
