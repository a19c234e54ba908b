//! Clients. Each is an `async` function that the world polls when bytes have arrived for it or its pause is over.

mod arguments;
mod audit;
mod batches;
mod caching;
mod channels;
mod confirmed;
mod connection;
mod crowd;
pub(crate) mod documents;
mod events;
mod expiry;
mod guard;
mod heavy;
mod http;
mod invalidations;
mod keys;
mod load;
mod matching;
mod memcached;
mod operator;
mod queues;
mod reply;
mod rights;
mod scan;
mod scene;
mod sent;
pub(crate) mod shares;
mod slot_map;
mod table;
mod transactions;
mod transfers;
#[cfg(test)]
mod trial;
mod witnesses;

use std::cell::RefMut;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use fastrand::Rng;
use fulmar_node::Port;

pub(crate) use self::connection::{Connection, describe};
pub(crate) use self::keys::Role;
pub(crate) use self::operator::Order;
pub(crate) use self::reply::{Failure, Reply};
pub(crate) use self::scene::Scene;
use crate::checkers::Checkers;
use crate::kernel::{Due, MS};
use crate::world::REFERENCE;

/// A client's function.
pub(crate) type Task = Pin<Box<dyn Future<Output = ()>>>;

/// A command and its arguments.
pub(crate) type Command = Vec<Vec<u8>>;

/// Makes a [`Command`] of texts and bytes.
macro_rules! command {
    ($($word:expr),+ $(,)?) => { vec![$(AsRef::<[u8]>::as_ref(&$word).to_vec()),+] };
}
use command;

/// Makes a [`Command`] of the words of a text, some of which stand for others.
fn spell(text: &str, meanings: &[(&str, &str)]) -> Command {
    let meant = |word: &str| {
        meanings
            .iter()
            .find(|(name, _)| *name == word)
            .map_or(word, |&(_, meaning)| meaning)
            .into()
    };
    text.split_whitespace().map(meant).collect()
}

fn in_transaction(commands: Vec<Command>) -> Vec<Command> {
    [vec![command!["MULTI"]], commands, vec![command!["EXEC"]]].concat()
}

/// What a client does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// Writes its own keys and reads everybody's, in all ways, through any node.
    Keys,
    /// The same with the slot map.
    KeysByMap,
    /// The same over HTTP.
    KeysByHttp,
    /// The same in memcached's protocol.
    KeysByMemcached,
    /// The same for a few hot keys.
    Hot(Role, Port),
    /// Computes a key when the guard says so.
    Guard,
    /// Deletes its keys by a pattern.
    Matching,
    /// Deletes or replaces cached values.
    Invalidator,
    /// Reads everybody's keys at the ports for replicas.
    ReplicaReads,
    /// Commands on keys from the command table, also sent to the reference.
    KeyCommands,
    /// The other commands of the table.
    OtherCommands,
    /// Increments of a shared key, guarded by WATCH or by its version.
    Transactions,
    /// Moves amounts between keys of any ranges and databases, and adds them up.
    Transfers,
    Publisher,
    Subscriber,
    /// Keeps what it has read until it is told otherwise.
    Caching,
    /// Changes a user's rights, and acts as that user.
    Rights,
    Scan,
    /// Pushes jobs onto queues.
    Producer,
    /// Blocks on them.
    Consumer,
    LongScripts,
    /// Sends pipelines without a pause.
    Crowd {
        has_mgets: bool,
    },
    /// Needs many shards beside these.
    ManyShards,
    /// Reads and writes groups of keys that others use too.
    Groups,
    /// Keeps the memory full.
    Filler,
    /// Writes values from which dictionaries are learnt.
    Documents,
    /// Writes keys that fit the minimum of their share.
    Tenant,
    /// Counts in a share with `CONFIRM replicas`.
    Confirmed,
    /// Changes the rules of shares.
    ShareRules,
    /// Fills a key, and takes batches out of it.
    Batches,
    /// Sends pipelines of heavy commands.
    Heavy,
    SlidingTtl,
    KeyEvents,
    /// Blocks on a stream.
    StreamReader,
    /// Waits for its keys to expire.
    Expiry,
    /// Looks for the writes that others were refused.
    Audit,
    /// Sends any command of the table.
    Unruly,
    Operator(Order),
    /// At the start, writes the keys that show a loss.
    FirstWrites,
    /// At the end, reads all keys that were written.
    LastReads,
    /// Then deletes everything.
    Flush,
}

impl Workload {
    /// Those that any run may have.
    pub(crate) const USUAL: [Self; 20] = [
        Self::Keys,
        Self::KeysByMap,
        Self::KeysByHttp,
        Self::KeysByMemcached,
        Self::Guard,
        Self::Matching,
        Self::ReplicaReads,
        Self::KeyCommands,
        Self::OtherCommands,
        Self::Transactions,
        Self::Publisher,
        Self::Subscriber,
        Self::Caching,
        Self::Rights,
        Self::Scan,
        Self::Producer,
        Self::Consumer,
        Self::Batches,
        Self::StreamReader,
        Self::Expiry,
    ];

    /// Whether it needs neither collections nor versions, which came with format level 2.
    pub(crate) fn works_at_first_level(self) -> bool {
        matches!(
            self,
            Self::Keys
                | Self::KeysByMap
                | Self::KeysByHttp
                | Self::Matching
                | Self::Invalidator
                | Self::ReplicaReads
                | Self::OtherCommands
                | Self::Publisher
                | Self::Subscriber
                | Self::Caching
                | Self::Rights
                | Self::Scan
                | Self::LongScripts
                | Self::KeyEvents
        )
    }

    pub(crate) fn start(self, mut client: Client) -> Task {
        Box::pin(async move {
            let client = &mut client;
            if matches!(
                self,
                Self::Operator(_) | Self::FirstWrites | Self::LastReads | Self::Flush
            ) {
                return self.session(client).await.unwrap_or(());
            }
            while client.pause().await {
                self.session(client).await;
            }
        })
    }

    /// What it does from connecting until a connection ends, which is `None`.
    async fn session(self, client: &mut Client) -> Option<()> {
        match self {
            Self::Keys => keys::through_any_node(client, Port::Resp).await,
            Self::KeysByHttp => keys::through_any_node(client, Port::Http).await,
            Self::KeysByMemcached => keys::through_any_node(client, Port::Memcached).await,
            Self::Hot(role, port) => keys::hot(client, role, port).await,
            Self::Matching => matching::write_and_delete(client).await,
            Self::Invalidator => invalidations::invalidate_one(client).await,
            Self::Guard => guard::read_or_compute(client).await,
            Self::KeysByMap => keys::by_map(client).await,
            Self::ReplicaReads => keys::at_replicas(client).await,
            Self::KeyCommands => table::key_commands(client).await,
            Self::OtherCommands => table::other_commands(client).await,
            Self::Transactions => transactions::increment(client).await,
            Self::Transfers => transfers::move_and_add_up(client).await,
            Self::Publisher => channels::publish(client).await,
            Self::Subscriber => channels::subscribe(client).await,
            Self::Caching => caching::read_and_keep(client).await,
            Self::Rights => rights::change_and_use(client).await,
            Self::Scan => scan::scan(client).await,
            Self::Producer => queues::produce(client).await,
            Self::Consumer => queues::consume(client).await,
            Self::LongScripts => load::long_scripts(client).await,
            Self::Crowd { has_mgets } => crowd::keep_busy(client, has_mgets).await,
            Self::ManyShards => crowd::use_many_shards(client).await,
            Self::Groups => crowd::share_a_group(client).await,
            Self::Documents => documents::write_and_read(client).await,
            Self::Tenant => shares::write_within_minimum(client).await,
            Self::Confirmed => confirmed::count_and_read(client).await,
            Self::ShareRules => shares::change_rules(client).await,
            Self::Filler => load::fill(client).await,
            Self::Batches => batches::fill_and_take(client).await,
            Self::Heavy => heavy::copy_sets(client).await,
            Self::SlidingTtl => heavy::slide_ttl(client).await,
            Self::KeyEvents => events::hear_key_events(client).await,
            Self::StreamReader => events::follow_stream(client).await,
            Self::Expiry => expiry::outlive_keys(client).await,
            Self::Audit => audit::look_for_refused_writes(client).await,
            Self::Unruly => table::unruly_commands(client).await,
            Self::Operator(order) => operator::give(client, order).await,
            Self::FirstWrites => witnesses::write(client).await,
            Self::LastReads => {
                keys::read_all(client).await;
                witnesses::read(client).await?;
                invalidations::read_all(client).await?;
                queues::take_rest(client).await
            }
            Self::Flush => {
                // A last node would refuse it.
                if client.scene.setup.has_confirmed_share {
                    client
                        .connect_for_good()
                        .call(command!["SHARE", "DEL", "sure"])
                        .await?;
                }
                load::flush(client).await;
                None
            }
        }
    }
}

/// The number of a port on every machine.
pub(crate) fn port_number(port: Port) -> u16 {
    match port {
        Port::Resp => 6_379,
        Port::Replica => 6_380,
        Port::Http => 8_379,
        Port::Memcached => 11_211,
        Port::Node => 16_379,
        Port::ClusterClient => 16_380,
        Port::Core => 16_381,
        Port::Sentinel => 26_379,
    }
}

/// What a client's function has.
pub(crate) struct Client {
    scene: Rc<Scene>,
    index: usize,
    rng: Rng,
    pause_ms: u64,
    names_count: u64,
}

impl Client {
    pub(crate) fn new(scene: &Rc<Scene>, index: usize, seed: u64, pause_ms: u64) -> Self {
        Self {
            scene: Rc::clone(scene),
            index,
            rng: Rng::with_seed(seed),
            pause_ms,
            names_count: 0,
        }
    }

    fn now(&self) -> u64 {
        self.scene.kernel.now()
    }

    fn checkers(&self) -> RefMut<'_, Checkers> {
        self.scene.checkers()
    }

    /// True once in `count` times.
    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    /// A name that nobody has used.
    fn fresh_name(&mut self, prefix: &str) -> String {
        self.names_count += 1;
        format!("{prefix}{}.{}", self.index, self.names_count)
    }

    async fn sleep(&self, us: u64) {
        let until = self.now() + us;
        self.scene.kernel.lock().after(us, Due::Client(self.index));
        poll_fn(|_| {
            if self.now() >= until {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Pauses between two rounds of commands. False if the time for clients is over.
    async fn pause(&mut self) -> bool {
        let us = self.rng.u64(..=self.pause_ms * MS);
        self.sleep(us).await;
        self.has_time()
    }

    fn has_time(&self) -> bool {
        self.now() < self.scene.end_at.get()
    }

    /// Any machine on which a node runs.
    fn any_machine(&mut self) -> Option<usize> {
        let state = self.scene.kernel.lock();
        let running = (0..REFERENCE).filter(|&index| state.machines[index].control.is_some());
        self.rng.choice(running.collect::<Vec<_>>())
    }

    /// Connects to any node. Now and then the connection is one that the client drops at a random moment.
    fn connect(&mut self, port: Port) -> Option<Connection> {
        let machine = self.any_machine()?;
        let mut connection = self.connect_to(machine, port)?;
        if self.one_in(3) {
            connection.hang_up_after(self.rng.u64(..3_000 * MS));
        }
        Some(connection)
    }

    fn connect_to(&mut self, machine: usize, port: Port) -> Option<Connection> {
        Connection::open(&self.scene, self.index, machine, (port, port_number(port)))
    }

    /// Connects to any node, while there is no fault.
    fn connect_for_good(&mut self) -> Connection {
        let machine = self.any_machine().expect("a node runs");
        self.connect_to(machine, Port::Resp).expect("it listens")
    }
}
