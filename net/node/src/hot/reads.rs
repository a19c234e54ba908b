//! Which commands a copy can answer.

use fulmar_commands::table::{CommandId, CommandSpec, Flags, Keys};

/// On what the reply to a read of one key depends, beside its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depends {
    OnValue,
    /// It tells the time to live beside the value.
    OnTimeToo,
}

/// `None` unless it reads only its first argument, and repeats its reply while that key stays as it is.
pub(crate) fn depends(spec: &CommandSpec, args: &[&[u8]]) -> Option<Depends> {
    let has_one_key = spec.has_one_key || args.len() == 2 && matches!(spec.keys, Keys::Apart(..));
    let is_repeatable = spec.flags.contains(Flags::READONLY)
        && has_one_key
        && !spec.tips.contains(&"nondeterministic_output")
        && !spec.has_other_keys(args);
    match is_repeatable.then_some(spec.id)? {
        CommandId::RECEIPT | CommandId::TOUCH => None,
        CommandId::GETITEM => Some(Depends::OnTimeToo),
        CommandId::MCGET if args[2] == b"me" => None,
        CommandId::MCGET if args[2] == b"mg" => {
            let has = |flag: &[u8]| {
                args[3]
                    .split(|&byte| byte == b' ')
                    .any(|word| word.starts_with(flag))
            };
            match (has(b"h") || has(b"l") || has(b"u"), has(b"t")) {
                (true, _) => None,
                (false, true) => Some(Depends::OnTimeToo),
                (false, false) => Some(Depends::OnValue),
            }
        }
        _ => Some(Depends::OnValue),
    }
}

#[cfg(test)]
mod tests {
    use fulmar_commands::table::COMMANDS;

    use super::depends;

    /// A new command must be judged before copies answer it.
    #[test]
    fn these_commands_can_be_copied() {
        let is_copied = |spec: &&super::CommandSpec| {
            depends(spec, &vec![&b"1"[..]; spec.arity.unsigned_abs().into()]).is_some()
        };
        let mut names = Vec::from_iter(COMMANDS.iter().filter(is_copied).map(|spec| spec.name));
        names.sort_unstable();
        let expected = "bitcount bitfield_ro bitpos digest exists expiretime geodist geohash geopos georadius_ro georadiusbymember_ro \
            geosearch get getbit getitem getrange hexists hexpiretime hget hgetall hkeys hlen hmget hpexpiretime hstrlen hvals lindex \
            llen lpos lrange mcget mget pexpiretime scard sismember smembers smismember strlen substr type xlen xrange xrevrange zcard \
            zcount zlexcount zmscore zrange zrangebylex zrangebyscore zrank zrevrange zrevrangebylex zrevrangebyscore zrevrank zscore";
        assert_eq!(names.join(" "), expected);
    }
}
