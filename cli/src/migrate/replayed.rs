//! The writes that Redis sends to its replicas and its append-only file, in the form that Fulmar takes from a client.

/// `None` for a write that changes nothing that Fulmar keeps.
pub(super) fn adapt<'a>(args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let word_at = |place: usize| args.get(place).map(|word| word.to_ascii_uppercase());
    match word_at(0).as_deref() {
        Some(b"XIDMPRECORD" | b"XCFGSET") => return None,
        Some(b"XADD" | b"XTRIM") if args.len() > 2 => {}
        _ => return Some(args.to_vec()),
    }
    let (mut adapted, mut place) = (args[..2].to_vec(), 2);
    while let Some(option) = word_at(place) {
        let (count, is_kept) = match &option[..] {
            b"IDMP" => (3, false),
            // Redis turns `~` into `=`, but leaves LIMIT, which a client may send only with `~`.
            b"IDMPAUTO" | b"LIMIT" => (2, false),
            b"MAXLEN" | b"MINID" if word_at(place + 1).as_deref() == Some(b"=") => (3, true),
            b"MAXLEN" | b"MINID" if word_at(place + 1).as_deref() != Some(b"~") => (2, true),
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => (1, true),
            _ => (args.len(), true),
        };
        adapted.extend(args[place..].iter().take(count).filter(|_| is_kept));
        place += count;
    }
    Some(adapted)
}

/// Whether a write may store other elements in Fulmar, since it takes some of several that qualify.
pub(super) fn picks_freely(name: &str, args: &[&[u8]]) -> bool {
    matches!(name, "geosearchstore" | "georadius" | "georadiusbymember")
        && args.iter().any(|word| word.eq_ignore_ascii_case(b"COUNT"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_options_are_dropped() {
        for (sent, expected) in [
            (
                "XADD s MAXLEN = 5 limit 9 1-1 LIMIT 2",
                "XADD s MAXLEN = 5 1-1 LIMIT 2",
            ),
            (
                "XADD s KEEPREF IDMP p LIMIT MINID 3 4-0 a b",
                "XADD s KEEPREF MINID 3 4-0 a b",
            ),
            (
                "XTRIM s MINID = 7-0 LIMIT 9 ACKED",
                "XTRIM s MINID = 7-0 ACKED",
            ),
            ("XTRIM s MAXLEN ~ 7 LIMIT 9", "XTRIM s MAXLEN ~ 7 LIMIT 9"),
            ("XADD s IDMPAUTO", "XADD s"),
            ("HSET h LIMIT 2", "HSET h LIMIT 2"),
            ("XIDMPRECORD s p i 1-1", ""),
        ] {
            let args = Vec::from_iter(sent.split(' ').map(str::as_bytes));
            let adapted = super::adapt(&args).unwrap_or_default();
            assert_eq!(adapted.join(&b' '), expected.as_bytes(), "{sent}");
        }
    }
}
