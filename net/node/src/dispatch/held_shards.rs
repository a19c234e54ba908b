//! The shards of a command that needs several, of a transaction, or of a script.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use fulmar_cluster::replication::Role;
use fulmar_cluster::{HomeTable, ShardIndex};
use fulmar_commands::QUEUE_BYTES_MAX;
use fulmar_commands::table::CommandSpec;
use fulmar_engine::{Database, Key};
use fulmar_protocol::command::Argv;
use fulmar_protocol::command::Eval;
use fulmar_shard::Pace;
use fulmar_shard::StagedChain;
use fulmar_shard::{
    Access, Budget, Databases, Held, Now, Outcome, Placement, ScanPart, Shard, ShardSet, Steps,
    ValueSink, Waiter,
};

use super::long_commands::Rest;
use super::publisher::Publisher;
use super::script::run::Started;
use crate::client::state::ClientState;
use crate::cluster::map::endpoint::Endpoint;
use crate::script::{CoreScripts, Permit};
use crate::shards::token::Tokens;

/// All shards whose tokens are held.
pub(crate) struct HeldShards<'t, 'n> {
    pub(crate) tokens: &'t mut Tokens<'n>,
    pub(crate) scripts: Rc<CoreScripts<'n>>,
    pub(crate) placement: Placement<'n>,
    pub(crate) databases: Databases,
    /// The selected database.
    pub(crate) database: Database,
    /// The core that holds the tokens, for publishing messages.
    pub(crate) publisher: Publisher<'n>,
    /// The client whose rights limit the commands of scripts; `None`: they are not limited.
    pub(crate) client: Option<&'t ClientState>,
    /// Replaces it once its transaction has changed its rights.
    pub(crate) changed_client: Option<Box<ClientState>>,
    /// Scripts may read the values of replicas.
    pub(crate) allows_stale: bool,
    pub(crate) scan_part: ScanPart,
    /// Commands on all keys mean those of this endpoint.
    pub(crate) endpoint: Endpoint,
    /// The client takes a cluster for one server.
    pub(crate) is_plain: bool,
    /// A script or a long command that has not ended.
    pub(crate) suspended: Option<Rest<'n>>,
    /// A command that takes long is executed all the same.
    pub(crate) is_at_once: bool,
    /// Set while a script roams.
    pub(crate) permit: Option<Permit>,
    /// When the first long script of a transaction began. The time limits of all its scripts count from then.
    pub(crate) long_since_us: Option<u64>,
    /// A command on a large collection leaves its rest in `steps`. Otherwise it keeps the core until it ends.
    pub(crate) may_take_steps: bool,
    pub(crate) steps: Option<Steps>,
    pub(crate) has_shortage: bool,
    /// A command that finds no element waits as this. Otherwise it replies with null.
    pub(crate) waiter: Option<Arc<Waiter>>,
}

impl HeldShards<'_, '_> {
    /// The client whose rights limit a script now.
    #[inline]
    pub(crate) fn limited(&self) -> Option<&ClientState> {
        self.changed_client.as_deref().or(self.client)
    }

    /// Executes a command that takes long where it can't be suspended.
    pub(crate) fn execute_at_once(
        &mut self,
        (spec, argv, chains): (&CommandSpec, Argv<'_>, &mut [Option<StagedChain>]),
        now: Now,
        reply: &mut dyn ValueSink,
    ) -> Outcome {
        self.is_at_once = true;
        let outcome = fulmar_commands::execute(spec, &argv, chains, self, now, reply);
        self.is_at_once = false;
        outcome
    }
}

impl Held for HeldShards<'_, '_> {
    fn engine(&mut self, place: usize) -> Option<&mut fulmar_engine::Cache> {
        self.tokens.engine(place)
    }
}

impl ShardSet for HeldShards<'_, '_> {
    fn budget(&self) -> Option<&Arc<Budget>> {
        Some(&self.publisher.process.budget)
    }

    fn run_script(&mut self, eval: &Eval<'_>, now: Now, reply: &mut dyn ValueSink) -> Outcome {
        // A database that the script selects is only valid for the script.
        let database = self.database;
        let scripts = Rc::clone(&self.scripts);
        let outcome = match scripts.start(eval, self, now, reply) {
            Started::Ended(outcome) => outcome,
            Started::Suspended(mut script) => {
                script.since_us = *self.long_since_us.get_or_insert(script.since_us);
                self.suspended = Some(Rest::Script(script));
                Outcome::Done
            }
        };
        self.database = database;
        outcome
    }

    fn reply_bytes_max(&self) -> usize {
        let config = &self.publisher.process.config;
        config.client_buffer_bytes_max.max(QUEUE_BYTES_MAX)
    }

    fn note_shortage(&mut self) {
        self.has_shortage = true;
    }

    fn take_shortage(&mut self) -> bool {
        std::mem::take(&mut self.has_shortage)
    }

    fn visible(&self) -> Range<usize> {
        match self.endpoint {
            Endpoint::Core(shard) => shard.index()..shard.index() + 1,
            Endpoint::Primary | Endpoint::Replica => 0..self.count(),
        }
    }

    fn role(&self) -> Role {
        if self.endpoint == Endpoint::Replica {
            Role::Replica
        } else {
            Role::Primary
        }
    }

    fn scan_part(&self) -> ScanPart {
        self.scan_part
    }

    fn is_unfinished(&self) -> bool {
        self.suspended.is_some() || matches!(self.steps, Some(Steps::Again | Steps::Blocked(_)))
    }

    fn may_have_copies(&self) -> bool {
        self.publisher.process.cluster.is_some()
    }

    fn pace(&self) -> Pace {
        if self.is_at_once {
            Pace::AtOnce
        } else {
            Pace::Brief(self.publisher.process.host.brief_work_max())
        }
    }

    fn may_take_steps(&self) -> bool {
        self.may_take_steps
    }

    fn waiter(&self) -> Option<Arc<Waiter>> {
        self.waiter.clone()
    }

    fn leave(&mut self, steps: Steps) {
        self.steps = Some(steps);
    }

    fn database(&self) -> Database {
        self.database
    }

    fn select(&mut self, database: Database) {
        self.database = database;
    }

    fn place<'k>(&self, key: &'k [u8]) -> (ShardIndex, Key<'k>) {
        let (shard, key) = self.placement.place(key);
        (shard, key.in_database(self.database))
    }

    fn homes(&self) -> &HomeTable {
        self.placement.homes
    }

    fn count(&self) -> usize {
        self.tokens.shards_count()
    }

    fn at(&mut self, index: usize) -> &mut Shard {
        let index = u16::try_from(index).expect("at most 1,024 shards");
        self.tokens.shard(ShardIndex(index))
    }
}

/// Whether this node may serve all keys of a command in this way now. Their shards must be held, and `visit` is
/// called with each. `first` is the shard and the range of the first key, if they are known. `guard` is the owner of
/// the command's reservations.
#[inline]
pub(crate) fn serves(
    tokens: &mut Tokens<'_>,
    placement: &Placement<'_>,
    (spec, args): (&CommandSpec, &[&[u8]]),
    first: Option<(ShardIndex, u16)>,
    (access, guard): (Access, Option<u64>),
    mut visit: impl FnMut(&mut Shard),
) -> bool {
    let mut is_served = |(shard, range)| {
        let shard = tokens.shard(shard);
        visit(shard);
        match shard.reservations.owner(range) {
            // The hand-over waits for the reservation, so its owner does not wait for the hand-over.
            Some(owner) if access == Access::Write => {
                guard == Some(owner) && shard.can_serve(range, Access::Read)
            }
            _ => shard.can_serve(range, access),
        }
    };
    match first {
        Some(only) if spec.has_one_key => is_served(only),
        _ => spec.keys_in(args).all(|key| {
            let range = placement.range_of.range(key);
            is_served((placement.homes.home(range), range.index()))
        }),
    }
}
