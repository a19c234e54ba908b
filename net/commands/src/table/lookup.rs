//! From a command's name to its row: one multiplication, one compare of at most 16 folded bytes.
//!
//! A name is folded to lower case by setting one bit in each byte, and compared as two words. The hash table is built
//! while compiling, and is so empty that nearly all names are found in their first slot.

use fulmar_protocol::CommandError;

use super::{COMMANDS, CommandId, CommandSpec};

/// Bit 5 of a byte turns an ASCII capital into a small letter, and no other character into a letter.
const FOLD: u64 = 0x2020_2020_2020_2020;
/// 2^64 divided by the golden ratio.
const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;
const SLOTS_COUNT: usize = (4 * CommandId::COUNT).next_power_of_two();
/// Marks slots without a command.
const NO_COMMAND: u16 = u16::MAX;

/// A name in lower case, as its first and last bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Folded {
    first: u64,
    last: u64,
    bytes_count: usize,
}

impl Folded {
    /// `None` if no command's name has this length.
    #[inline(always)]
    const fn new(name: &[u8]) -> Option<Self> {
        let (first, last) = match *name {
            [a, b] => (a as u64 | (b as u64) << 8, 0),
            [a, b, c] => (a as u64 | (b as u64) << 8 | (c as u64) << 16, 0),
            _ => {
                if let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) {
                    (u64::from_le_bytes(*first), u64::from_le_bytes(*last))
                } else if let (Some(first), Some(last)) = (name.first_chunk(), name.last_chunk()) {
                    let first = u32::from_le_bytes(*first) as u64;
                    (first | (u32::from_le_bytes(*last) as u64) << 32, 0)
                } else {
                    return None;
                }
            }
        };
        Some(Self {
            first: first | FOLD,
            last: last | FOLD,
            bytes_count: name.len(),
        })
    }

    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "only a few bits are left")]
    const fn slot(self) -> usize {
        let mixed = (self.first ^ self.last.rotate_left(1)).wrapping_add(self.bytes_count as u64);
        (mixed.wrapping_mul(MULTIPLIER) >> (u64::BITS - SLOTS_COUNT.ilog2())) as usize
    }
}

/// The folded name of each row, and whether that stands for no other name: it has at most 16 bytes, all letters.
static NAMES: [(Folded, bool); CommandId::COUNT] = {
    let mut names = [(Folded::new(b"no").unwrap(), false); CommandId::COUNT];
    let mut index = 0;
    while index < COMMANDS.len() {
        let mut name = COMMANDS[index].name.as_bytes();
        names[index] = (Folded::new(name).unwrap(), name.len() <= 16);
        while let [first, rest @ ..] = name {
            names[index].1 &= first.is_ascii_lowercase();
            name = rest;
        }
        index += 1;
    }
    names
};

#[expect(clippy::cast_possible_truncation, reason = "it is an id")]
static SLOTS: [u16; SLOTS_COUNT] = {
    let mut slots = [NO_COMMAND; SLOTS_COUNT];
    let mut step = 0;
    while step < 2 * COMMANDS.len() {
        // Commands on one key are the most frequent, so they choose first.
        let (index, is_first_round) = (step % COMMANDS.len(), step < COMMANDS.len());
        let mut slot = NAMES[index].0.slot();
        while slots[slot] != NO_COMMAND {
            slot = (slot + 1) % SLOTS_COUNT;
        }
        if !COMMANDS[index].is_subcommand() && COMMANDS[index].has_one_key == is_first_round {
            slots[slot] = index as u16;
        }
        step += 1;
    }
    slots
};

/// The command or container called `name`, in any case.
#[inline(always)]
pub fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    let folded = Folded::new(name)?;
    let mut slot = folded.slot();
    loop {
        let index = usize::from(SLOTS[slot]);
        let (&(other, is_exact), spec) = (NAMES.get(index)?, COMMANDS.get(index)?);
        if other == folded && (is_exact || is_named(spec, name)) {
            return Some(spec);
        }
        slot = (slot + 1) % SLOTS_COUNT;
    }
}

#[cold]
fn is_named(spec: &CommandSpec, name: &[u8]) -> bool {
    spec.name.as_bytes().eq_ignore_ascii_case(name)
}

/// The same, or a subcommand by `container|subcommand`.
pub fn find_any(name: &[u8]) -> Option<&'static CommandSpec> {
    find(name).or_else(|| COMMANDS.iter().find(|spec| is_named(spec, name)))
}

/// Finds the command that `args` call, name(s) first, and checks their number.
///
/// # Errors
///
/// Unknown command, unknown subcommand, or wrong number of arguments, in this order.
#[inline(always)]
pub fn lookup(args: &[&[u8]]) -> Result<&'static CommandSpec, CommandError> {
    resolve_partial(args, args.len())
}

/// [`lookup`] for a command of `args_count` arguments of which only the first ones have arrived.
#[inline(always)]
pub(super) fn resolve_partial(
    args: &[&[u8]],
    args_count: usize,
) -> Result<&'static CommandSpec, CommandError> {
    let found = args.first().and_then(|name| find(name));
    let Some(mut spec) = found else {
        return Err(CommandError::unknown_command(args));
    };
    if spec.subcommands_count > 0 {
        spec = find_subcommand(spec, args)?;
    }
    if spec.takes(args_count) {
        Ok(spec)
    } else {
        Err(CommandError::WrongArity(spec.name))
    }
}

/// The subcommand that `args` name, or the container itself if they name none.
#[cold]
fn find_subcommand(
    container: &'static CommandSpec,
    args: &[&[u8]],
) -> Result<&'static CommandSpec, CommandError> {
    let Some(wanted) = args.get(1) else {
        return Ok(container);
    };
    let prefix_bytes = container.name.len() + 1;
    container
        .subcommands()
        .iter()
        .find(|spec| spec.name.as_bytes()[prefix_bytes..].eq_ignore_ascii_case(wanted))
        .ok_or_else(|| CommandError::unknown_subcommand(container.name, wanted))
}

#[cfg(test)]
mod tests {
    use super::{find, lookup};
    use crate::table::COMMANDS;

    #[test]
    fn every_command_is_found_in_any_case() {
        for spec in COMMANDS.iter().filter(|spec| !spec.is_subcommand()) {
            let name = spec.name.as_bytes();
            let capitals = name.to_ascii_uppercase();
            let mut mixed = name.to_vec();
            mixed[0].make_ascii_uppercase();
            for spelling in [name, &capitals, &mixed] {
                assert_eq!(
                    find(spelling).map(|found| found.id),
                    Some(spec.id),
                    "{}",
                    spec.name
                );
            }
        }
    }

    #[test]
    fn every_subcommand_is_found_behind_its_container() {
        for spec in COMMANDS.iter().filter(|spec| spec.is_subcommand()) {
            let (container, name) = spec.name.split_once('|').unwrap();
            let name = name.to_ascii_uppercase();
            let mut args = vec![container.as_bytes(), name.as_bytes()];
            args.resize(usize::from(spec.arity.unsigned_abs()), b"x");
            assert_eq!(
                lookup(&args).map(|found| found.id),
                Ok(spec.id),
                "{}",
                spec.name
            );
        }
    }

    #[test]
    fn what_differs_in_a_byte_is_not_found() {
        for spec in COMMANDS.iter().filter(|spec| !spec.is_subcommand()) {
            let name = spec.name.as_bytes();
            for position in 0..name.len() {
                for byte in 0..=u8::MAX {
                    let mut other = name.to_vec();
                    other[position] = byte;
                    let expected = COMMANDS
                        .iter()
                        .find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(&other));
                    assert_eq!(
                        find(&other).map(|found| found.id),
                        expected.map(|spec| spec.id)
                    );
                }
            }
            assert!(find(&[name, b"q"].concat()).is_none());
            assert!(find(&[name, name, name, name, name].concat()).is_none());
            assert!(find(&name[..name.len() - 1]).is_none_or(|found| found.id != spec.id));
        }
        assert!(find(b"").is_none());
        assert!(find(b"client|id").is_none());
    }
}
