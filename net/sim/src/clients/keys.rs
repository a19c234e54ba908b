//! Clients whose writes and reads the checker `history` judges.
//!
//! Each key has one writer, which numbers its values. The same write or read is sent in many forms: alone, with other
//! keys, in a transaction, in a script, over HTTP, as memcached's.

use fulmar_node::Port;

use super::slot_map::{SlotMap, is_redirection};
use super::{Client, Command, Connection, Failure, Reply, command, in_transaction};
use crate::checkers::history::{Outcome, Read, Sender};
use crate::kernel::MS;
use crate::plan::{Compression, REPLICA_LAG_MS_MAX, pick};

/// The keys that each client writes.
const KEYS_COUNT: usize = 5;
/// They are read so much more often than written that they get copies.
const HOT_KEYS: [&str; 3] = ["key:hot:0", "key:hot:1", "key:hot:2"];
/// Beyond the first length a value is a chain, is streamed, and is replicated in parts.
const LONG_BYTES: [usize; 3] = [5_000, 20_000, 90_000];
/// How far a replica may be behind without faults.
const REPLICA_LAG_US: u64 = REPLICA_LAG_MS_MAX as u64 * MS;

const SET_SCRIPT: &str = "return redis.call('SET', KEYS[1], ARGV[1])";
/// It is not known to use only its declared keys, so it holds all shards.
const WIDE_SET_SCRIPT: &str = "return redis.call('SET', KEYS[1] .. '', ARGV[1])";
const GET_SCRIPT: &str = "return redis.call('GET', KEYS[1])";

/// One access to a key, which waits for its reply.
enum Access {
    Read(Read),
    /// Its key and number.
    Write(String, u64),
    /// A write that returns the old value.
    Swap(Read, u64),
    /// The counter, and when the command was sent.
    Increment(String, u64),
}

/// Commands that belong together. The last one's reply tells what has become of the accesses.
struct Step {
    commands: Vec<Command>,
    accesses: Vec<Access>,
    /// That reply has an element for each access.
    has_elements: bool,
}

impl From<(Command, Access)> for Step {
    fn from((command, access): (Command, Access)) -> Self {
        Self {
            commands: vec![command],
            accesses: vec![access],
            has_elements: false,
        }
    }
}

/// Which steps a client takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Usual,
    /// It mostly reads [`HOT_KEYS`], and is their one writer.
    HotWriter,
    HotReader,
    /// Its increments follow each other, and so are combined.
    HotCounter,
}

/// What a session's steps are made of.
struct Session {
    role: Role,
    own: Vec<String>,
    counter: String,
    /// The digest of [`SET_SCRIPT`], if the node has loaded it.
    digest: Option<Vec<u8>>,
    replicas: u8,
}

impl Session {
    fn new(client: &Client) -> Self {
        let own: Vec<String> = (0..KEYS_COUNT)
            .map(|index| format!("key:{}:{index}", client.index))
            .collect();
        own.iter()
            .for_each(|key| client.checkers().history.add_key(key));
        Self {
            role: Role::Usual,
            own,
            counter: format!("counter:{}", client.index),
            digest: None,
            replicas: client.scene.setup.replicas,
        }
    }
}

pub(super) async fn through_any_node(client: &mut Client, port: Port) -> Option<()> {
    let (mut session, mut connection) = (Session::new(client), client.connect(port)?);
    if port == Port::Resp {
        let version = pick(&mut client.rng, &["2", "3"]);
        let replies = connection
            .pipeline(&[
                command!["HELLO", version],
                command!["SCRIPT", "LOAD", SET_SCRIPT],
            ])
            .await?;
        session.digest = Some(replies[1].text().to_vec()).filter(|digest| !digest.is_empty());
    }
    let all = client.checkers().history.keys();
    // Some connections read one key most of the time, so that it becomes hot.
    let others = if client.one_in(3) {
        &all[..1]
    } else {
        &all[..]
    };
    while client.pause().await {
        round(client, &mut connection, &session, (&session.own, others)).await?;
    }
    Some(())
}

pub(super) async fn hot(client: &mut Client, role: Role, port: Port) -> Option<()> {
    let (mut session, mut connection) = (
        Session {
            role,
            ..Session::new(client)
        },
        client.connect(port)?,
    );
    let hot = HOT_KEYS.map(String::from);
    hot.iter()
        .for_each(|key| client.checkers().history.add_key(key));
    // One cold key stays for its MGETs.
    session.own.splice(1.., hot.clone());
    while client.pause().await {
        round(client, &mut connection, &session, (&session.own, &hot)).await?;
    }
    Some(())
}

/// Such a client gives up on a slow node, and writes again where the new map leads it.
pub(super) async fn by_map(client: &mut Client) -> Option<()> {
    let (session, mut map) = (Session::new(client), SlotMap::fetch(client).await?);
    while client.pause().await {
        let key = pick(&mut client.rng, &session.own);
        let is_beside = |other: &String| map.endpoint_of(other) == map.endpoint_of(&key);
        let others: Vec<String> = client
            .checkers()
            .history
            .keys()
            .into_iter()
            .filter(is_beside)
            .collect();
        let connection = map.connection(client, &key)?;
        connection
            .hang_up_after(client.pause_ms * MS + pick(&mut client.rng, &[20, 300, 5_000]) * MS);
        round(client, connection, &session, (&[key], &others)).await?;
        connection.hang_up_after(3_600_000 * MS);
    }
    Some(())
}

pub(super) async fn at_replicas(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Replica)?;
    while client.pause().await {
        let keys = client.checkers().history.keys();
        let key = client.rng.choice(keys)?;
        let read = Read {
            stale_us: REPLICA_LAG_US,
            is_at_replica: true,
            ..begin_read(client, &connection, &key)
        };
        let reply = connection.call(command!["GET", key]).await?;
        end_read(client, &read, &reply);
    }
    Some(())
}

pub(super) async fn read_all(client: &mut Client) {
    let keys = client.checkers().history.keys();
    let mut connection = client.connect_for_good();
    for key in keys {
        let read = begin_read(client, &connection, &key);
        if let Some(reply) = connection.call(command!["MGET", key]).await {
            end_read(client, &read, reply.items().first().unwrap_or(&reply));
        }
    }
}

/// Sends some steps, at once or one after the other without waiting, and judges their replies.
async fn round(
    client: &mut Client,
    connection: &mut Connection,
    session: &Session,
    keys: (&[String], &[String]),
) -> Option<()> {
    let (steps_count, gap_us) = (
        pick(&mut client.rng, &[1, 1, 3, 8, 20]),
        pick(&mut client.rng, &[0, 0, 300, 5_000]),
    );
    let mut steps = Vec::new();
    for _ in 0..steps_count {
        let step = next_step(client, connection, session, keys);
        connection.send(&step.commands);
        steps.push(step);
        if gap_us > 0 {
            let us = client.rng.u64(..gap_us);
            client.sleep(us).await;
        }
    }
    let (mut written, mut is_redirected) = (Vec::new(), false);
    for step in steps {
        let replies = connection.replies(step.commands.len()).await?;
        is_redirected |=
            connection.port == Port::ClusterClient && replies.iter().any(is_redirection);
        judge(client, step, replies.last()?, &mut written);
    }
    if connection.speaks_resp() && session.replicas > 0 && !written.is_empty() && client.one_in(3) {
        let wanted = client.rng.u8(1..=session.replicas);
        let reply = connection
            .call(command!["WAIT", wanted.to_string(), "200"])
            .await?;
        if reply.count() > Some(0) {
            written
                .iter()
                .for_each(|(key, number)| client.checkers().history.confirm(key, *number));
        }
    }
    (!is_redirected).then_some(())
}

fn next_step(
    client: &mut Client,
    connection: &Connection,
    session: &Session,
    (own, others): (&[String], &[String]),
) -> Step {
    let mut maker = StepMaker {
        client,
        connection,
        session,
        own,
        others,
    };
    match session.role {
        Role::Usual => {}
        Role::HotWriter if maker.client.one_in(12) => {}
        Role::HotCounter => return maker.increment().into(),
        _ if connection.speaks_resp() && maker.client.one_in(4) => return maker.many_reads(),
        _ => {
            let key = pick(&mut maker.client.rng, others);
            return maker.get(&key).into();
        }
    }
    let forms_count = if connection.speaks_resp() { 20 } else { 8 };
    match maker.client.rng.u8(..forms_count) {
        0..15 => maker.single().into(),
        15 => maker.many_writes(),
        16 => maker.many_reads(),
        17 if connection.port == Port::Resp => maker.increment().into(),
        _ => maker.transaction(),
    }
}

struct StepMaker<'a> {
    client: &'a mut Client,
    connection: &'a Connection,
    session: &'a Session,
    own: &'a [String],
    others: &'a [String],
}

impl StepMaker<'_> {
    fn own_key(&mut self) -> String {
        pick(&mut self.client.rng, self.own)
    }

    /// Begins a write, and returns its number and value.
    fn write(&mut self, key: &str) -> (u64, String) {
        let number = begin_write(self.client, self.connection, key, false);
        let mut value = format!("{number} of {key} ");
        if self.client.one_in(40) {
            value.extend(std::iter::repeat_n(
                '.',
                pick(&mut self.client.rng, &LONG_BYTES),
            ));
        } else if self.client.scene.setup.compression == Compression::Early && self.client.one_in(3)
        {
            value += &super::documents::any(self.client);
        }
        (number, value)
    }

    fn single(&mut self) -> (Command, Access) {
        let key = self.own_key();
        let forms_count = if self.connection.speaks_resp() {
            20
        } else {
            15
        };
        match self.client.rng.u8(..forms_count) {
            0..4 => self.get(&key),
            4..8 => {
                let key = pick(&mut self.client.rng, self.others);
                self.get(&key)
            }
            8 => {
                let number = begin_write(self.client, self.connection, &key, true);
                (command!["DEL", key], Access::Write(key, number))
            }
            15 => (
                command!["EVAL_RO", GET_SCRIPT, "1", key],
                Access::Read(begin_read(self.client, self.connection, &key)),
            ),
            16 | 17 => {
                let read = begin_read(self.client, self.connection, &key);
                let (number, value) = self.write(&key);
                (
                    command!["SET", key, value, "GET"],
                    Access::Swap(read, number),
                )
            }
            form => {
                let (number, value) = self.write(&key);
                let command = match (form, &self.session.digest) {
                    (18, Some(digest)) => command!["EVALSHA", digest, "1", key, value],
                    (18, None) => command!["EVAL", SET_SCRIPT, "1", key, value],
                    (19, _) => command!["EVAL", WIDE_SET_SCRIPT, "1", key, value],
                    _ => command!["SET", key, value],
                };
                (command, Access::Write(key, number))
            }
        }
    }

    fn get(&mut self, key: &str) -> (Command, Access) {
        (
            command!["GET", key],
            Access::Read(begin_read(self.client, self.connection, key)),
        )
    }

    fn increment(&mut self) -> (Command, Access) {
        let counter = &self.session.counter;
        self.client.checkers().counters.begin(counter);
        (
            command!["INCR", counter],
            Access::Increment(counter.clone(), self.client.now()),
        )
    }

    fn several_keys(&mut self) -> Vec<String> {
        let count = self.client.rng.usize(1..=self.own.len());
        self.client
            .rng
            .choose_multiple(self.own.iter().cloned(), count)
    }

    fn many_writes(&mut self) -> Step {
        let (mut command, mut accesses) = (command!["MSET"], Vec::new());
        for key in self.several_keys() {
            let (number, value) = self.write(&key);
            command.extend(command![key, value]);
            accesses.push(Access::Write(key, number));
        }
        Step {
            commands: vec![command],
            accesses,
            has_elements: false,
        }
    }

    fn many_reads(&mut self) -> Step {
        let (mut command, mut accesses) = (command!["MGET"], Vec::new());
        for key in self.several_keys() {
            accesses.push(Access::Read(begin_read(self.client, self.connection, &key)));
            command.push(key.into_bytes());
        }
        Step {
            commands: vec![command],
            accesses,
            has_elements: true,
        }
    }

    fn transaction(&mut self) -> Step {
        if self.connection.port == Port::ClusterClient {
            self.others = self.own;
        }
        let count = self.client.rng.usize(1..4);
        let (queue, accesses): (Vec<_>, _) = (0..count).map(|_| self.single()).unzip();
        Step {
            commands: in_transaction(queue),
            accesses,
            has_elements: true,
        }
    }
}

fn sender(client: &Client, connection: &Connection) -> Sender {
    Sender {
        connection: connection.stream,
        machine: connection.machine,
        port: connection.port,
        at: client.now(),
    }
}

pub(super) fn begin_read(client: &Client, connection: &Connection, key: &str) -> Read {
    client
        .checkers()
        .history
        .begin_read(key, sender(client, connection))
}

fn begin_write(client: &Client, connection: &Connection, key: &str, is_deletion: bool) -> u64 {
    client
        .checkers()
        .history
        .begin_write(key, sender(client, connection), is_deletion)
}

pub(super) fn end_read(client: &Client, read: &Read, reply: &Reply) {
    if reply.failure().is_some() {
        return;
    }
    client.scene.judge("history", |checkers, now| {
        checkers
            .history
            .end_read(read, reply, &checkers.timeline, now)
    });
}

/// Passes a step's results to the checkers, and adds its acknowledged writes to `written`.
fn judge(client: &Client, step: Step, last: &Reply, written: &mut Vec<(String, u64)>) {
    for (index, access) in step.accesses.into_iter().enumerate() {
        let reply = if step.has_elements && last.failure().is_none() {
            &last.items()[index]
        } else {
            last
        };
        let outcome = match reply.failure() {
            None => Outcome::Done,
            Some(Failure::Unknown) => Outcome::Unknown,
            Some(Failure::Unavailable | Failure::Refused | Failure::OutOfMemory) => {
                Outcome::NotExecuted
            }
            Some(Failure::Own) => {
                return client
                    .scene
                    .fail("replies", format!("a valid command got {reply:?}"));
            }
        };
        let (key, number) = match access {
            Access::Read(read) => {
                end_read(client, &read, reply);
                continue;
            }
            Access::Increment(key, sent_at) => {
                client.scene.judge("counters", |checkers, now| {
                    checkers
                        .counters
                        .end(&key, sent_at, reply, outcome, &checkers.timeline, now)
                });
                continue;
            }
            Access::Write(key, number) => (key, number),
            Access::Swap(read, number) => {
                end_read(client, &read, reply);
                (read.key, number)
            }
        };
        client.scene.judge("history", |checkers, now| {
            checkers.history.end_write(&key, number, outcome, now)
        });
        written.extend((outcome == Outcome::Done).then_some((key, number)));
    }
}
