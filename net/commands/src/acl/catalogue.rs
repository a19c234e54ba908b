//! All commands that rules can name: Fulmar's own, and those that only Redis has.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::LazyLock;

use crate::table::{COMMANDS, Category, CommandId, CommandSpec};

/// The commands and subcommands of Redis 7.0, each with its categories.
const REDIS_COMMANDS: &str = include_str!("redis_commands.txt");

/// The categories, in Redis's order.
pub const CATEGORIES: [&str; Category::ALL.len()] = {
    let (mut names, mut index) = ([""; Category::ALL.len()], 0);
    while index < names.len() {
        names[index] = Category::ALL[index].1;
        index += 1;
    }
    names
};

/// Size of the bit sets of commands.
pub(super) const COMMANDS_MAX: usize = 1_024;

/// A command or subcommand.
pub(super) struct Known {
    pub(super) name: &'static str,
    /// Bit n stands for `CATEGORIES[n]`.
    pub(super) categories: u32,
    /// Indexes of its subcommands, which follow it.
    pub(super) subcommands: Range<usize>,
    pub(super) is_subcommand: bool,
    /// False if it does the work of a command outside its container: `+cluster` must not allow the steps of SYNC.
    pub(super) follows_container: bool,
    /// Indexes of Fulmar's own commands to which its rules apply, too.
    pub(super) companions: Vec<usize>,
    /// It exists in Redis.
    pub(super) is_of_redis: bool,
}

pub(super) struct Catalogue {
    /// Sorted by name, but subcommands follow their container.
    pub(super) commands: Vec<Known>,
    places: HashMap<&'static str, usize>,
    /// By `CommandId`: the index in `commands`.
    of_ids: Vec<usize>,
}

pub(super) static CATALOGUE: LazyLock<Catalogue> = LazyLock::new(Catalogue::new);

impl Catalogue {
    fn new() -> Self {
        let mut categories: HashMap<&str, u32> = HashMap::new();
        for line in REDIS_COMMANDS.lines() {
            let mut words = line.split(' ');
            let name = words.next().unwrap_or_default();
            categories.insert(name, words.filter_map(category_bit).sum());
        }
        let of_redis = categories.clone();
        for spec in &COMMANDS {
            let own = spec.categories().filter(|_| spec.ruled_like.is_none());
            categories
                .entry(spec.name)
                .or_insert_with(|| own.map(Category::bit).sum());
        }
        let mut names: Vec<_> = categories.into_iter().collect();
        names.sort_by_key(|&(name, _)| name.split_once('|').unwrap_or((name, "")));
        assert!(names.len() < COMMANDS_MAX);
        let container = |name: &'static str| name.split_once('|').map(|(first, _)| first);
        let commands = names
            .iter()
            .enumerate()
            .map(|(place, &(name, categories))| {
                let behind = names[place + 1..].iter();
                let count = behind
                    .take_while(|(other, _)| container(other) == Some(name))
                    .count();
                Known {
                    name,
                    categories,
                    subcommands: place + 1..place + 1 + count,
                    is_subcommand: name.contains('|'),
                    follows_container: true,
                    companions: Vec::new(),
                    is_of_redis: of_redis.contains_key(name),
                }
            });
        let mut commands: Vec<Known> = commands.collect();
        let places = commands.iter().enumerate();
        let places: HashMap<_, _> = places.map(|(place, known)| (known.name, place)).collect();
        for (own, with) in COMMANDS
            .iter()
            .filter_map(|spec| Some((spec.name, spec.ruled_like?)))
        {
            commands[places[with]].companions.push(places[own]);
            commands[places[own]].follows_container = commands[places[with]].is_subcommand;
        }
        Self {
            of_ids: COMMANDS.iter().map(|spec| places[spec.name]).collect(),
            places,
            commands,
        }
    }

    /// The index of a command, whose name may be in any case.
    pub(super) fn find(&self, name: &[u8]) -> Option<usize> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.places.get(name.as_str()).copied()
    }

    #[inline]
    pub(super) fn place_of(&self, id: CommandId) -> usize {
        self.of_ids[id.index()]
    }
}

fn category_bit(name: &str) -> Option<u32> {
    let place = CATEGORIES.iter().position(|category| *category == name)?;
    Some(1 << place)
}

/// The bit of a category, whose name may be in any case.
pub(super) fn find_category(name: &[u8]) -> Option<u32> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    category_bit(&name)
}

/// The commands of this server in a category; `None` if there is no such category.
pub fn commands_in(category: &[u8]) -> Option<impl Iterator<Item = &'static CommandSpec>> {
    let name = String::from_utf8_lossy(category).to_ascii_lowercase();
    let is_in = move |spec: &&CommandSpec| spec.categories().any(|one| one.name() == name);
    find_category(category).map(|_| COMMANDS.iter().filter(is_in))
}

#[cfg(test)]
mod tests {
    use super::{CATALOGUE, CATEGORIES, commands_in};
    use crate::table::COMMANDS;

    #[test]
    fn containers_are_followed_by_their_subcommands() {
        let config = CATALOGUE.find(b"CONFIG").expect("it is there");
        let subcommands = CATALOGUE.commands[config].subcommands.clone();
        let names: Vec<_> = subcommands
            .map(|place| CATALOGUE.commands[place].name)
            .collect();
        let expected = ["get", "help", "resetstat", "rewrite", "set"];
        assert_eq!(names, expected.map(|name| format!("config|{name}")));
        assert!(CATALOGUE.find(b"pfadd").is_some(), "only Redis has it");
        assert!(CATALOGUE.find(b"hotkeys|get").is_some(), "only we have it");
        assert!(CATALOGUE.find(b"nosuch").is_none());
    }

    /// The table's own categories are those that Redis gives the same command.
    #[test]
    fn both_tables_agree() {
        for spec in COMMANDS.iter().filter(|spec| spec.ruled_like.is_none()) {
            let known = &CATALOGUE.commands[CATALOGUE.place_of(spec.id)];
            let bits = (0..).zip(CATEGORIES);
            let bits = bits.filter(|(place, _)| known.categories & (1 << place) != 0);
            let categories: Vec<_> = bits.map(|(_, name)| name).collect();
            let own: Vec<_> = spec.categories().map(|one| one.name()).collect();
            assert_eq!(own, categories, "{}", spec.name);
        }
    }

    #[test]
    fn a_category_lists_our_commands() {
        let names = |category: &[u8]| -> Vec<_> {
            let commands = commands_in(category).into_iter().flatten();
            commands.map(|spec| spec.name).collect()
        };
        assert!(names(b"STRING").contains(&"get"));
        assert!(!names(b"string").contains(&"del"));
        assert_eq!(names(b"hyperloglog"), ["pfadd", "pfcount", "pfmerge"]);
        assert!(commands_in(b"nosuch").is_none());
    }
}
