//! Decides which node gets which pieces, and which pieces must wait for others.

use std::collections::BTreeMap;

use fulmar_cluster::{Range, Time};
use fulmar_commands::Combination;
use fulmar_commands::table::Flags;
use fulmar_commands::table::{CommandId, Keys, Scope, lookup};
use fulmar_protocol::CommandError;

use super::merge::{encode, says_not_executed};
use super::{Gather, HELD_BACK_MS, LIBRARIES_CHANGED, Next, Piece, RIGHTS_CHANGED, stays_last};
use crate::cluster::view::{Owner, View};
use crate::forward::forwards::FORWARD_MS_MAX;
use crate::users::queued_user::ChangedRights;

impl Gather {
    /// Divides what is left by the present topology.
    pub(crate) fn next(&mut self, view: &View, now: Time) -> Next {
        if std::mem::take(&mut self.has_new_batch) {
            self.deadline = self.deadline.max(now.plus_ms(FORWARD_MS_MAX));
        }
        let held_count = self.held_back.len();
        self.unsent.append(&mut self.held_back);
        if let Some(failure) = self
            .failure
            .clone()
            .filter(|_| !(self.ignores_failures || self.has_run && self.is_queue))
        {
            self.end_unsent(
                |_| true,
                if says_not_executed(&failure) {
                    &failure
                } else {
                    b"-TRYAGAIN\r\n"
                },
            );
            return Next::Nothing;
        }
        self.place(view);
        self.placed = (view.topology().epoch(), now);
        if self.is_for_one_node && self.owners_of_keys().len() > 1 {
            self.give_up(&CommandError::WatchedKeyChanged);
        }
        self.hold_back_push();
        // Now, so that the deciding part is not executed before a refusal.
        self.require_rights();
        self.hold_back_until_decided();
        self.require_rights();
        self.refuse_early_calls();
        if self.held_back.len() < held_count {
            self.sent = self.sent.map(|(epoch, _)| (epoch, now));
            if self.failure.is_none() {
                self.deadline = self.deadline.max(now.plus_ms(HELD_BACK_MS));
            }
        }
        let is_foreign = |piece: &Piece| piece.label.owner != Owner::Own;
        let is_due = self
            .sent
            .is_none_or(|(epoch, at)| epoch != self.placed.0 || now >= at);
        match self.unsent.iter().any(is_foreign) {
            true if self.is_late(now) => {
                let error = encode(&CommandError::TryAgain);
                self.end_unsent(is_foreign, &error);
                self.failure.get_or_insert(error);
                Next::Nothing
            }
            true if is_due => Next::Others,
            true => Next::Later,
            false if self.unsent.is_empty() => Next::Nothing,
            false => Next::Own,
        }
    }

    /// Lets the part with a queue's last push wait for earlier writes at other nodes. Otherwise a worker could pop a job's id before
    /// the job is stored.
    fn hold_back_push(&mut self) {
        if !self.is_queue {
            return;
        }
        let spec = |piece: &Piece| self.commands[piece.label.command].spec;
        let Some(push) = self
            .unsent
            .iter()
            .rposition(|piece| spec(piece).flags.contains(Flags::PUSH))
        else {
            return;
        };
        let owner = self.unsent[push].label.owner;
        let waits = |piece: &Piece| piece.label.owner == owner || stays_last(spec(piece));
        let goes_first = |piece: &Piece| {
            spec(piece).is_write() && piece.label.command >= self.hidden_count && !waits(piece)
        };
        let is_last_anyway = owner == Owner::Own && self.deciding_count == 0;
        if !is_last_anyway && self.unsent[..push].iter().any(goes_first) {
            self.held_back
                .extend(self.unsent.extract_if(.., |piece| waits(piece)));
        }
    }

    fn hold_back_until_decided(&mut self) {
        let decides = |first: &&Piece| !self.has_run && first.label.command < self.deciding_count;
        if let Some(owner) = self
            .unsent
            .first()
            .filter(decides)
            .map(|first| first.label.owner)
        {
            self.held_back.extend(self.unsent.extract_if(.., |piece| {
                piece.label.owner != owner || stays_last(self.commands[piece.label.command].spec)
            }));
        }
    }

    /// Gives up if a script would run with other rights than it has at its place in the queue. Another node's part has one user,
    /// which that node must know. Here, the commands that change the rights must be in the script's part.
    fn require_rights(&mut self) {
        if self.changed_rights.is_empty() {
            return;
        }
        let spec = |piece: &Piece| self.commands[piece.label.command].spec;
        let rights = |piece: &Piece| self.changed_rights.get(&piece.label.command);
        let overtakes = self.held_back.iter().any(|piece| stays_last(spec(piece)))
            && (self.unsent.iter())
                .any(|piece| piece.label.owner == Owner::Own && rights(piece).is_some());
        let mut by_node = BTreeMap::new();
        let can_be_sent = (self.unsent.iter().chain(&self.held_back))
            .filter(|piece| spec(piece).scope == Scope::Script)
            .all(|piece| match (piece.label.owner, rights(piece)) {
                (Owner::Own, _) => true,
                (_, Some(ChangedRights::Edited)) => false,
                (Owner::Node(node), rights) => *by_node.entry(node).or_insert(rights) == rights,
            });
        if overtakes || !can_be_sent {
            self.give_up(&RIGHTS_CHANGED);
        }
    }

    /// Refuses the calls that would run a function's old code. The change comes last, in this node's part.
    fn refuse_early_calls(&mut self) {
        if self.changed_calls.is_empty() {
            return;
        }
        let calls = self.changed_calls.clone();
        let is_change_held = (self.held_back.iter())
            .any(|piece| stays_last(self.commands[piece.label.command].spec));
        let is_early = |Piece { label, .. }: &Piece| {
            (is_change_held || label.owner != Owner::Own)
                && calls.binary_search(&label.command).is_ok()
        };
        self.end_unsent(is_early, &encode(&LIBRARIES_CHANGED));
    }

    pub(super) fn place(&mut self, view: &View) {
        let mut pieces = std::mem::take(&mut self.unsent);
        pieces.sort_by_key(|piece| piece.label.command);
        // Keys may have moved to a member that has executed its share of a command on all keys.
        if let (false, Some(first)) = (self.is_queue, pieces.first_mut())
            && self.commands[0].is_outdated(view.topology().epoch())
            && std::mem::take(&mut first.label.is_bound)
        {
            self.commands[0].begin_again();
            self.sent = None;
            pieces.truncate(1);
        }
        for mut piece in pieces {
            let whole = &mut self.commands[piece.label.command];
            let args = piece.args.args();
            // The piece that reads one operand is another command.
            let mut owners = (lookup(&args).unwrap_or(whole.spec))
                .keys_in(&args)
                .map(|key| view.owner(Range::of(key)));
            let first = owners.next();
            let is_together = owners.all(|owner| Some(owner) == first);
            drop(owners);
            // In a queue for a sole primary, SELECT stays with the commands on data.
            let sole_owner = view
                .sole_owner()
                .filter(|_| whole.spec.is_on_data() || whole.spec.id == CommandId::SELECT);
            match (whole.spec.keys, piece.label.owner) {
                (_, Owner::Node(node))
                    if piece.label.is_bound && view.topology().member(node).is_none() =>
                {
                    whole.add(Vec::new(), encode(&CommandError::TryAgain));
                }
                _ if piece.label.is_bound => self.unsent.push(piece),
                _ if sole_owner.is_some() => {
                    piece.label.owner = sole_owner.unwrap_or(Owner::Own);
                    self.unsent.push(piece);
                }
                (Keys::All(_), _) => {
                    whole.divided_in = Some(view.topology().epoch());
                    self.unsent.extend(piece.for_each_member(view));
                }
                _ if is_together => {
                    piece.label.owner = first.unwrap_or(Owner::Own);
                    self.unsent.push(piece);
                }
                (Keys::Apart(keys, _), _) => self.unsent.extend(piece.shares(keys.step(), view)),
                (Keys::Combined(_), _) => {
                    let combination = whole.combined.insert(Box::new(Combination::new(
                        whole.spec,
                        &args,
                        !self.is_queue,
                    )));
                    let owner_of = |key: &[u8]| view.owner(Range::of(key));
                    combination.next_commands(|index, key, args| {
                        self.unsent.push(Piece::new(
                            piece.label.command,
                            owner_of(key),
                            vec![index],
                            args,
                        ));
                    });
                }
                _ => whole.add(Vec::new(), encode(&CommandError::TryAgain)),
            }
        }
        self.place_keyless_scripts();
    }

    /// The nodes of the pieces that have keys: a single one if it has them all.
    fn owners_of_keys(&self) -> Vec<Owner> {
        let keyed = self.unsent.iter().filter(|piece| self.has_keys(piece));
        let mut owners: Vec<_> = keyed.map(|piece| piece.label.owner).collect();
        owners.dedup();
        owners
    }

    fn has_keys(&self, piece: &Piece) -> bool {
        let (spec, args) = (self.commands[piece.label.command].spec, piece.args.args());
        spec.key_positions(&args).next().is_some()
    }

    /// A script without keys may use those of the other commands, if one node has them all.
    fn place_keyless_scripts(&mut self) {
        let is_keyless = |piece: &Piece| {
            self.commands[piece.label.command].spec.scope == Scope::Script && !self.has_keys(piece)
        };
        let keyless: Vec<_> = (0..self.unsent.len())
            .filter(|&index| is_keyless(&self.unsent[index]))
            .collect();
        if !keyless.is_empty()
            && let [owner] = self.owners_of_keys()[..]
        {
            (keyless.into_iter()).for_each(|index| self.unsent[index].label.owner = owner);
        }
    }
}
