//! The usual command: a whole array of at most 99 arguments, each shorter than 10,000 bytes.

use super::ARGUMENT_BYTES_MAX;

const _: () = assert!(ARGUMENT_BYTES_MAX >= 9_999);

/// Passes the arguments of the command at the start of `input` to `push`, and returns the input behind it.
///
/// `None` if the command is not a usual one, or if `push` returns false. Then it is left to a
/// [`Decoder`](super::Decoder), which also refuses the first words of other protocols.
#[inline(always)]
pub fn split_short<'i>(
    input: &'i [u8],
    mut push: impl FnMut(&'i [u8]) -> bool,
) -> Option<&'i [u8]> {
    let (count, mut rest) = match input {
        [b'*', ones @ b'1'..=b'9', b'\r', _, rest @ ..] => (number([ones]), rest),
        [
            b'*',
            tens @ b'1'..=b'9',
            ones @ b'0'..=b'9',
            b'\r',
            _,
            rest @ ..,
        ] => (number([tens, ones]), rest),
        _ => return None,
    };
    for _ in 0..count {
        let (length, behind) = split_length(rest)?;
        let (line, behind) = behind.split_at_checked(length + 2)?;
        if !push(&line[..length]) {
            return None;
        }
        rest = behind;
    }
    Some(rest)
}

#[inline(always)]
#[rustfmt::skip]
fn split_length(input: &[u8]) -> Option<(usize, &[u8])> {
    // Even an empty argument has six bytes.
    Some(match input.first_chunk()? {
        [b'$', a @ b'0'..=b'9', b'\r', _, _, _] => (number([a]), &input[4..]),
        [b'$', a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, _] => (number([a, b]), &input[5..]),
        [b'$', a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', _] => (number([a, b, c]), &input[6..]),
        [b'$', a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', d @ b'0'..=b'9', b'\r'] => {
            (number([a, b, c, d]), input.get(7..)?)
        }
        _ => return None,
    })
}

#[inline(always)]
fn number<const N: usize>(digits: [&u8; N]) -> usize {
    digits
        .into_iter()
        .fold(0, |number, digit| 10 * number + usize::from(digit - b'0'))
}

#[cfg(test)]
mod tests {
    use super::split_short;
    use crate::resp::{Decoded, Decoder, Slices};

    /// Whether `input` begins with a usual command. If so, a decoder must read the same.
    fn is_short(input: &[u8]) -> bool {
        let mut args = Vec::new();
        let push = |arg| {
            args.push(arg);
            true
        };
        let Some(rest) = split_short(input, push) else {
            return false;
        };
        let (mut decoder, mut slices) = (Decoder::guarded(), Slices::new());
        let Decoded::Command { frame, consumed } = decoder.decode(input, &mut slices) else {
            panic!("no command: {}", input.escape_ascii());
        };
        assert_eq!((frame.argv().args, &input[consumed..]), (&*args, rest));
        true
    }

    fn command(count: usize, length: usize) -> Vec<u8> {
        let argument = format!("${length}\r\n{}\r\n", "7".repeat(length));
        format!("*{count}\r\n{}", argument.repeat(count)).into_bytes()
    }

    #[test]
    fn it_reads_whole_commands_within_its_limits() {
        for (count, length) in [
            (1, 0),
            (9, 9),
            (10, 10),
            (99, 99),
            (2, 100),
            (2, 999),
            (1, 1_000),
            (1, 9_999),
        ] {
            let input = command(count, length);
            assert!(is_short(&input) && is_short(&input.repeat(2)));
            assert!(!(0..input.len()).any(|cut| is_short(&input[..cut])));
        }
        assert!(
            ![(0, 1), (100, 1), (1, 10_000)]
                .into_iter()
                .any(|(count, length)| is_short(&command(count, length)))
        );
    }

    #[test]
    fn it_agrees_with_the_decoder_whatever_byte_is_wrong() {
        for length in [0, 3, 12, 123, 1_234] {
            let input = command(2, length).repeat(2);
            for (at, byte) in (0..24).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
                let mut changed = input.clone();
                changed[at] = byte;
                is_short(&changed);
            }
        }
    }
}
