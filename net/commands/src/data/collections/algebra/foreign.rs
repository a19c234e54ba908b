//! The operands of a command whose keys are on several nodes. They are fetched with ordinary commands.
//!
//! An intersection or a difference has only members of its *lead*: the smallest operand, or the first. So it takes three rounds:
//! the sizes, then the lead and the short operands, and then the others, of which long ones are only asked for the lead's members.
//! A round with many commands is sent in batches.

use std::collections::BTreeMap;
use std::ops::Range;

use fulmar_protocol::CommandError;
use fulmar_protocol::resp::{Token, next_token};
use fulmar_shard::ValueSink;

use super::{Algebra, Members, Operands, Operation, SCORE_IN_SET, score, sum};
use crate::arguments::Parsed;
use crate::call::Replied;
use crate::data::collections::members::zero_if_nan;
use crate::data::steps::{AtOnce, Pause};
use crate::table::{CommandSpec, Group};

/// An operand up to this size is not worth another round.
const SHORT_MEMBERS_MAX: usize = 128;
/// The most bytes of a command that asks for members, and what each takes beside its name.
const PROBE_BYTES_MAX: usize = 512 << 10;
const MEMBER_BYTES: usize = 16;
/// The most commands of a batch, and about the most bytes of its probes.
const BATCH_COMMANDS_MAX: usize = 512;
const BATCH_BYTES_MAX: usize = 2 << 20;

/// A command with [combined](crate::table::Keys::Combined) keys, and what is known of them so far.
pub struct Combination {
    spec: &'static CommandSpec,
    args: Vec<Vec<u8>>,
    /// The distinct keys, as positions in `args`.
    keys: Vec<usize>,
    /// One for each of them.
    operands: Vec<Operand>,
    /// For each key of the command, its operand's index; `None` if a union of sets has it already.
    indexes: Vec<Option<usize>>,
    may_take_rounds: bool,
    /// The operands before this one have got their commands of the present round.
    asked_count: usize,
    /// The lead's members, if operands are asked for them.
    probed: Vec<Vec<u8>>,
    bytes: usize,
}

enum Operand {
    ToMeasure,
    Measured(usize),
    ToRead,
    ToProbe(usize),
    /// Its size, and the members that matter, sorted by name.
    Known(usize, Members),
    Failed(CommandError),
}

impl Combination {
    /// Without `may_take_rounds`, the first commands read all operands whole.
    pub fn new(spec: &'static CommandSpec, args: &[&[u8]], may_take_rounds: bool) -> Self {
        let has_lead = may_take_rounds && Operation::of(spec.name) != Operation::Union;
        let (mut keys, mut by_name) = (Vec::new(), BTreeMap::new());
        let ignores_repeats =
            spec.group == Group::Set && Operation::of(spec.name) == Operation::Union;
        let index_of = |position: usize| {
            let next = keys.len();
            let index = *by_name.entry(args[position]).or_insert(next);
            keys.extend((index == next).then_some(position));
            (index == next || !ignores_repeats).then_some(index)
        };
        let indexes = spec.key_positions(args).map(index_of).collect();
        let first_step = |_| match has_lead {
            true => Operand::ToMeasure,
            false => Operand::ToRead,
        };
        Self {
            spec,
            args: args.iter().map(|arg| arg.to_vec()).collect(),
            operands: keys.iter().map(first_step).collect(),
            keys,
            indexes,
            may_take_rounds,
            asked_count: 0,
            probed: Vec::new(),
            bytes: args
                .iter()
                .map(|arg| arg.len() + size_of::<Operand>())
                .sum(),
        }
    }

    /// About how much memory it takes, in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }

    /// About how much more its reply needs, after the last round.
    pub fn reply_bytes(&self) -> usize {
        let mut sizes =
            (0..self.indexes.len()).map(|at| self.members_at(at).map_or(0, Members::heap_bytes));
        2 * match Operation::of(self.spec.name) {
            Operation::Union => sizes.sum(),
            Operation::Intersection => sizes.min().unwrap_or(0),
            Operation::Difference => sizes.next().unwrap_or(0),
        }
    }

    /// What is known of the command's key with this number.
    fn members_at(&self, number: usize) -> Option<&Members> {
        match &self.operands[self.indexes[number]?] {
            Operand::Known(_, members) => Some(members),
            _ => None,
        }
    }

    /// Visits the commands of the next batch, each with its operand's index and key. All earlier ones must have their replies.
    /// There are none if nothing is left to fetch.
    pub fn next_commands(&mut self, mut visit: impl FnMut(usize, &[u8], &[&[u8]])) {
        let is_wanted = |one: &Operand| {
            matches!(
                one,
                Operand::ToMeasure | Operand::ToRead | Operand::ToProbe(_)
            )
        };
        if !self.operands[self.asked_count..].iter().any(is_wanted) {
            self.asked_count = 0;
            self.plan_round();
        }
        let probe = |name, key| {
            [name, key]
                .into_iter()
                .chain(self.probed.iter().map(Vec::as_slice))
                .collect()
        };
        let (mut count, mut bytes) = (0, 0);
        for index in self.asked_count..self.operands.len() {
            if self.may_take_rounds && (count == BATCH_COMMANDS_MAX || bytes >= BATCH_BYTES_MAX) {
                break;
            }
            let key = &self.args[self.keys[index]][..];
            self.asked_count = index + 1;
            let command: Vec<&[u8]> = match (&self.operands[index], self.has_scores()) {
                (Operand::ToMeasure, false) => vec![b"SCARD", key],
                (Operand::ToMeasure, true) => vec![b"ZCARD", key],
                (Operand::ToRead, false) => vec![b"SMEMBERS", key],
                (Operand::ToRead, true) => vec![b"ZUNION", b"1", key, b"WITHSCORES"],
                (Operand::ToProbe(_), false) => probe(&b"SMISMEMBER"[..], key),
                (Operand::ToProbe(_), true) => probe(&b"ZMSCORE"[..], key),
                _ => continue,
            };
            count += 1;
            bytes += command
                .iter()
                .map(|arg| arg.len() + MEMBER_BYTES)
                .sum::<usize>();
            visit(index, key, &command);
        }
    }

    /// Takes the reply to one of them. False if it is an error that ends the command.
    pub fn take(&mut self, index: usize, mut reply: &[u8]) -> bool {
        // An error in the arguments comes before this one.
        let is_wrong_type = reply.starts_with(b"-WRONGTYPE");
        if reply.starts_with(b"-") && !is_wrong_type {
            return false;
        }
        let operand = match self.operands[index] {
            Operand::ToMeasure => match next_token(&mut reply) {
                Some(Token::Integer(len)) => usize::try_from(len).ok().map(Operand::Measured),
                // It may be a plain set among sorted ones.
                _ => Some(Operand::ToRead),
            },
            _ if is_wrong_type => Some(Operand::Failed(CommandError::WrongType)),
            Operand::ToProbe(len) => self
                .decode_probe(reply)
                .map(|found| Operand::Known(len, found)),
            _ => self
                .decode_members(reply)
                .map(|all| Operand::Known(all.len(), all)),
        };
        if let Some(Operand::Known(_, members)) = &operand {
            self.bytes += members.heap_bytes();
        }
        self.operands[index] = operand.unwrap_or(Operand::Failed(CommandError::TryAgain));
        true
    }

    /// Plans the next round, once all commands have their replies.
    fn plan_round(&mut self) {
        let len_of = |operand: &Operand| match *operand {
            Operand::Measured(len) | Operand::Known(len, _) => len,
            _ => 0,
        };
        let lead = match Operation::of(self.spec.name) {
            Operation::Intersection => {
                (0..self.operands.len()).min_by_key(|&index| len_of(&self.operands[index]))
            }
            _ => Some(0),
        };
        if !self
            .operands
            .iter()
            .any(|one| matches!(one, Operand::Measured(_)))
        {
            return;
        }
        let probed_count = match lead.map(|lead| &self.operands[lead]) {
            Some(Operand::Known(len, all))
                if all
                    .iter()
                    .map(|(name, _)| name.len() + MEMBER_BYTES)
                    .sum::<usize>()
                    <= PROBE_BYTES_MAX =>
            {
                self.probed = all.iter().map(|(name, _)| name.to_vec()).collect();
                Some(*len)
            }
            Some(Operand::Known(..)) => Some(usize::MAX),
            Some(Operand::Failed(_)) => Some(0),
            _ => None,
        };
        for (index, operand) in self.operands.iter_mut().enumerate() {
            let Operand::Measured(len) = *operand else {
                continue;
            };
            *operand = match probed_count {
                None if len > SHORT_MEMBERS_MAX && Some(index) != lead => continue,
                Some(0) => Operand::Known(len, Members::default()),
                Some(count) if count < len / 2 => Operand::ToProbe(len),
                _ => Operand::ToRead,
            };
        }
    }

    /// Replies to the command, after the last round.
    pub fn reply(self, reply: &mut dyn ValueSink) {
        let args: Vec<_> = self.args.iter().map(Vec::as_slice).collect();
        let replied = Algebra::new(self.spec.name, &args).and_then(|mut algebra| {
            let result = algebra.compute(&mut &self)?;
            algebra.reply(result, reply, &mut AtOnce)
        });
        replied.unwrap_or_else(|error| reply.error(&error));
    }

    fn has_scores(&self) -> bool {
        self.spec.group != Group::Set
    }

    fn decode_members<'r>(&self, mut reply: &'r [u8]) -> Option<Members> {
        let next_text = |reply: &mut &'r [u8]| loop {
            if let Token::Bulk(text) = next_token(reply)? {
                return Some(text);
            }
        };
        let mut members = Members::default();
        while let Some(name) = next_text(&mut reply) {
            members.push(
                name,
                if self.has_scores() {
                    score(next_text(&mut reply)?).ok()?
                } else {
                    SCORE_IN_SET
                },
            );
        }
        members.sort_by_name(None, sum, &mut AtOnce).ok()?;
        reply.is_empty().then_some(members)
    }

    fn decode_probe(&self, mut reply: &[u8]) -> Option<Members> {
        next_token(&mut reply).filter(|head| *head == Token::Array(self.probed.len()))?;
        let mut members = Members::default();
        for name in &self.probed {
            match next_token(&mut reply)? {
                Token::Integer(1) => members.push(name, SCORE_IN_SET),
                Token::Bulk(text) => members.push(name, score(text).ok()?),
                _ => {}
            }
        }
        members.sort_by_name(None, sum, &mut AtOnce).ok()?;
        Some(members)
    }
}

impl Operands for &Combination {
    fn len(&mut self, index: usize) -> Parsed<usize> {
        match self.indexes[index].map(|index| &self.operands[index]) {
            None => Ok(0),
            Some(Operand::Known(len, _)) => Ok(*len),
            Some(Operand::Failed(error)) => Err(error.clone()),
            _ => Err(CommandError::TryAgain),
        }
    }

    fn copy(
        &mut self,
        index: usize,
        (ranks, weight): (Range<usize>, f64),
        members: &mut Members,
    ) -> Replied {
        if let Some(own) = self.members_at(index) {
            own.iter_from(ranks.start)
                .take(ranks.len())
                .for_each(|(name, score)| members.push(name, zero_if_nan(score * weight)));
        }
        Ok(())
    }

    fn visit(&mut self, index: usize, _: usize, mut visit: impl FnMut(&[u8])) -> Replied {
        if let Some(own) = self.members_at(index) {
            own.iter().for_each(|(name, _)| visit(name));
        }
        Ok(())
    }

    fn compare(
        &mut self,
        index: usize,
        members: &mut Members,
        update: impl Fn(f64, Option<f64>) -> f64,
    ) -> Replied {
        if let Some(own) = self.members_at(index) {
            members
                .scores_mut()
                .for_each(|(name, score)| *score = update(*score, own.score_of(name)));
        }
        Ok(())
    }
}

impl Pause for &Combination {}
