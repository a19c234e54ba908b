//! Tells the decoder what to do with an argument that is too long to be kept in the input.

use fulmar_protocol::CommandError;
use fulmar_protocol::resp::LongArgument;

use super::Scope;
use super::lookup::resolve_partial;

/// What the argument behind `args` is, in a command of `args_count` arguments.
///
/// # Errors
/// The reply, if the command is wrong or that argument must be short.
pub fn long_argument(args: &[&[u8]], args_count: usize) -> Result<LongArgument, CommandError> {
    let (spec, position) = (resolve_partial(args, args_count)?, args.len());
    if spec.has_texts && spec.scope != Scope::Keys {
        return Ok(LongArgument::Text);
    }
    let keys = (spec.keys.specs().iter()).flat_map(|keys| keys.positions(args, args_count));
    let is_value = spec.values.positions(args_count).any(|at| at == position);
    match keys.take_while(|&key| key <= position).last() {
        Some(key) if key == position => Err(CommandError::KeyTooLong),
        Some(key) if is_value => Ok(LongArgument::Value { key }),
        _ if spec.has_texts => Ok(LongArgument::Text),
        _ => Err(CommandError::ArgumentTooLong),
    }
}

#[cfg(test)]
mod tests {
    use super::{CommandError, LongArgument, long_argument};

    #[test]
    fn a_value_belongs_to_the_key_before_it() {
        for (start, count, expected) in [
            ("mset a", 5, Ok(LongArgument::Value { key: 1 })),
            ("mset a 1 b", 5, Ok(LongArgument::Value { key: 3 })),
            ("mset a 1", 5, Err(CommandError::KeyTooLong)),
            ("setex a 1", 4, Ok(LongArgument::Value { key: 1 })),
            ("setex a", 4, Err(CommandError::ArgumentTooLong)),
            ("publish channel", 3, Ok(LongArgument::Text)),
            ("get a", 3, Err(CommandError::WrongArity("get"))),
        ] {
            let args: Vec<&[u8]> = start.split(' ').map(str::as_bytes).collect();
            assert_eq!(long_argument(&args, count), expected, "{start}");
        }
    }
}
