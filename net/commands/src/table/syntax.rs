//! The arguments of a command, as its row writes them down.
//!
//! ```text
//! key [NX|XX] (score member)...
//! ```
//! | notation | meaning |
//! |---|---|
//! | `NX`, `*` | this word |
//! | `score` | an argument that the client chooses. A name that begins with `num` counts the repetitions behind it |
//! | `(A\|B c)` | one of these sequences |
//! | `[A\|B c]` | one of them, or nothing |
//! | `member...` | once or several times |

use super::CommandSpec;

/// A part of a command's syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Argument {
    /// This word, in any case.
    Word(&'static str),
    /// What the client chooses. A name means the same in all commands.
    Named(&'static str),
    /// One of these sequences. If it is optional, one of them is empty.
    Choice(Vec<Vec<Self>>),
    /// Once or several times.
    Repeated(Box<Self>),
}

impl CommandSpec {
    /// The syntax of its arguments, as a tree.
    pub fn arguments(&self) -> Vec<Argument> {
        let mut rest = self.syntax;
        let arguments = sequence(&mut rest);
        assert!(
            rest.is_empty(),
            "the syntax of {} has a stray {rest}",
            self.name
        );
        arguments
    }
}

fn sequence(rest: &mut &'static str) -> Vec<Argument> {
    let next = || {
        let argument = argument(rest)?;
        Some(match skip(rest, "...") {
            true => Argument::Repeated(Box::new(argument)),
            false => argument,
        })
    };
    std::iter::from_fn(next).collect()
}

fn argument(rest: &mut &'static str) -> Option<Argument> {
    skip(rest, " ");
    let is_optional = skip(rest, "[");
    if is_optional || skip(rest, "(") {
        let mut choices = vec![sequence(rest)];
        while skip(rest, "|") {
            choices.push(sequence(rest));
        }
        assert!(
            skip(rest, if is_optional { "]" } else { ")" }),
            "a bracket is open"
        );
        choices.extend(is_optional.then(Vec::new));
        return Some(Argument::Choice(choices));
    }
    let word;
    (word, *rest) = rest.split_at(rest.find([' ', '|', ')', ']', '.']).unwrap_or(rest.len()));
    Some(match word.bytes().next()? {
        b'a'..=b'z' => Argument::Named(word),
        _ => Argument::Word(word),
    })
}

fn skip(rest: &mut &'static str, prefix: &str) -> bool {
    rest.strip_prefix(prefix)
        .map(|behind| *rest = behind)
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::Argument;
    use crate::table::COMMANDS;

    fn shortest(argument: &Argument) -> usize {
        match argument {
            Argument::Word(_) | Argument::Named(_) => 1,
            Argument::Choice(all) => (all.iter().map(|one| one.iter().map(shortest).sum()))
                .min()
                .expect("not empty"),
            Argument::Repeated(one) => shortest(one),
        }
    }

    #[test]
    fn each_syntax_agrees_with_its_arity() {
        for spec in COMMANDS.iter().filter(|spec| !spec.is_container()) {
            let count =
                spec.name.split('|').count() + spec.arguments().iter().map(shortest).sum::<usize>();
            assert_eq!(
                count,
                usize::from(spec.arity.unsigned_abs()),
                "{}",
                spec.name
            );
            assert!(
                spec.arity < 0 || !spec.syntax.contains(['[', '.']),
                "{}",
                spec.name
            );
        }
    }
}
