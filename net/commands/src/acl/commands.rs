//! Which commands a selector allows.

use super::catalogue::{CATALOGUE, CATEGORIES, COMMANDS_MAX, find_category};
use super::selector::has_spaces;
use super::user::RuleError;
use crate::table::{CommandSpec, Flags};

/// The last bit stands for commands that later versions add.
const FUTURE: usize = COMMANDS_MAX - 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Commands {
    bits: [u64; COMMANDS_MAX / 64],
    /// Commands that are allowed with this first argument only: `+select|0`.
    first_args: Vec<(usize, Box<[u8]>)>,
}

impl Commands {
    pub(super) const NONE: Self = Self {
        bits: [0; COMMANDS_MAX / 64],
        first_args: Vec::new(),
    };

    pub(super) const ALL: Self = Self {
        bits: [u64::MAX; COMMANDS_MAX / 64],
        first_args: Vec::new(),
    };

    pub(super) fn first_args(&self) -> impl Iterator<Item = &[u8]> {
        self.first_args.iter().map(|(_, word)| &**word)
    }

    /// Whether it allows a command with these arguments.
    pub(super) fn allow(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let place = CATALOGUE.place_of(spec.id);
        if self.has(place) || spec.flags.contains(Flags::NO_AUTH) {
            return true;
        }
        let first = args.get(1 + usize::from(spec.is_subcommand()));
        first.is_some_and(|first| {
            let mut allowed = self.first_args.iter();
            allowed.any(|(command, arg)| *command == place && first.eq_ignore_ascii_case(arg))
        })
    }

    /// Applies a rule: `+get`, `-config|set`, `+@read`, `+select|0`.
    pub(super) fn set(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        let (allowed, name) = match rule {
            [b'+', name @ ..] => (true, name),
            [b'-', name @ ..] => (false, name),
            _ => return Err(RuleError::Syntax),
        };
        if let [b'@', category @ ..] = name {
            if category.eq_ignore_ascii_case(b"all") {
                *self = if allowed { Self::ALL } else { Self::NONE };
                return Ok(());
            }
            let bit = find_category(category).ok_or(RuleError::Unknown)?;
            self.set_category(bit, allowed);
            return Ok(());
        }
        let bar = name.iter().rposition(|&byte| byte == b'|');
        if let Some(bar) = bar.filter(|_| allowed) {
            let (container, argument) = (&name[..bar], &name[bar + 1..]);
            let command = CATALOGUE.find(container).ok_or(RuleError::Unknown)?;
            let known = &CATALOGUE.commands[command];
            if known.is_subcommand {
                return Err(RuleError::ArgumentOfSubcommand);
            }
            if argument.is_empty() || has_spaces(argument) {
                return Err(RuleError::Syntax);
            }
            if known.subcommands.is_empty() {
                let entry = (command, argument.into());
                if !self.first_args.contains(&entry) {
                    self.first_args.push(entry);
                }
                return Ok(());
            }
        }
        let command = CATALOGUE.find(name).ok_or(RuleError::Unknown)?;
        self.change(command, allowed);
        Ok(())
    }

    /// The shortest rules that Redis would find for this set. They begin with all commands or none; then come
    /// categories, as long as one corrects more commands than it spoils, and then single commands.
    pub(super) fn describe(&self) -> Vec<u8> {
        let adds = !self.has(FUTURE);
        let sign = |adds| if adds { '+' } else { '-' };
        let mut told = if adds { Self::NONE } else { Self::ALL };
        let mut text = format!("{}@all", sign(!adds)).into_bytes();
        let mut left = self.clone();
        let mut categories: Vec<usize> = (0..CATEGORIES.len()).collect();
        loop {
            // How many commands each category would correct, and how many it would spoil.
            let counts = categories.iter().enumerate().filter_map(|(at, &category)| {
                let commands = CATALOGUE.commands.iter().enumerate();
                let places = commands.filter(|(_, known)| known.categories & (1 << category) != 0);
                let (mut right, mut wrong) = (0, 0);
                for (place, _) in places {
                    match left.has(place) == adds {
                        true => right += 1,
                        false => wrong += 1,
                    }
                }
                (right > wrong).then_some((wrong, -right, at))
            });
            let Some((.., at)) = counts.min() else {
                break;
            };
            let category = categories.remove(at);
            told.set_category(1 << category, adds);
            left.set_category(1 << category, !adds);
            text.extend(format!(" {}@{}", sign(adds), CATEGORIES[category]).bytes());
        }
        let commands = CATALOGUE.commands.iter().enumerate();
        let (known, own): (Vec<_>, Vec<_>) = commands.partition(|(_, known)| known.is_of_redis);
        for (place, known) in known.into_iter().chain(own) {
            let allowed = self.has(place);
            if told.has(place) != allowed {
                told.change(place, allowed);
                text.extend(format!(" {}{}", sign(allowed), known.name).bytes());
            }
            let first_args = self.first_args.iter();
            for (_, arg) in first_args.filter(|(command, _)| *command == place && !allowed) {
                text.extend(
                    format!(" +{}|", known.name)
                        .bytes()
                        .chain(arg.iter().copied()),
                );
            }
        }
        text
    }

    fn has(&self, place: usize) -> bool {
        self.bits[place / 64] & (1 << (place % 64)) != 0
    }

    fn set_category(&mut self, bit: u32, allowed: bool) {
        for (place, known) in CATALOGUE.commands.iter().enumerate() {
            if known.categories & bit != 0 {
                self.change(place, allowed);
            }
        }
    }

    /// Allows or forbids a command with its subcommands and companions.
    fn change(&mut self, command: usize, allowed: bool) {
        self.first_args.retain(|(other, _)| *other != command);
        let bit = 1 << (command % 64);
        match allowed {
            true => self.bits[command / 64] |= bit,
            false => self.bits[command / 64] &= !bit,
        }
        let known = &CATALOGUE.commands[command];
        for place in known
            .subcommands
            .clone()
            .filter(|&place| CATALOGUE.commands[place].follows_container)
            .chain(known.companions.iter().copied())
        {
            self.change(place, allowed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Commands;
    use crate::table::CommandId;

    #[test]
    fn the_steps_of_a_backup_follow_sync_and_not_cluster() {
        for (rules, is_allowed) in [
            ("-@all +cluster", false),
            ("-@all +sync", true),
            ("+@all -cluster", true),
            ("+@all -sync", false),
        ] {
            let mut commands = Commands::NONE;
            rules
                .split(' ')
                .for_each(|rule| commands.set(rule.as_bytes()).expect("a rule"));
            assert_eq!(
                commands.allow(CommandId::CLUSTER_DUMPSTEP.spec(), &[]),
                is_allowed,
                "{rules}"
            );
            assert_eq!(commands.describe(), rules.as_bytes());
        }
    }
}
