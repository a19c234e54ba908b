//! Publishers, which announce each of their writes, and subscribers, which read what was announced.

use fulmar_node::Port;

use super::{Client, Command, command};
use crate::checkers::Case;
use crate::checkers::messages::{Published, Subscription};
use crate::kernel::MS;
use crate::plan::pick;

const CHANNEL: &str = "news";
/// The time that a node gets to refill a socket that was full.
const REFILL_US: u64 = 100 * MS;

pub(super) async fn publish(client: &mut Client) -> Option<()> {
    let mut connection = client.connect(Port::Resp)?;
    let key = format!("{}@{}", client.fresh_name("announced"), connection.machine);
    let mut number = 0;
    while client.pause().await {
        let numbers = number + 1..=number + pick(&mut client.rng, &[1, 1, 5]);
        number = *numbers.end();
        let announce = |number: u64| {
            [
                command!["SET", key, number.to_string()],
                command!["PUBLISH", CHANNEL, format!("{number} {key}")],
            ]
        };
        let commands: Vec<Command> = numbers.clone().flat_map(announce).collect();
        let since = client.now();
        let replies = connection.pipeline(&commands).await?;
        for (number, replies) in numbers.zip(replies.chunks(2)) {
            if replies[0].is_ok() {
                client.scene.judge("messages", |checkers, _| {
                    checkers
                        .messages
                        .note_written(&key, number, since, &checkers.timeline)
                });
            }
            // A gap in the numbers would look like a lost message.
            replies[1].failure().is_none().then_some(())?;
            let (publisher, case) = (
                key.clone(),
                Case::of_machine(connection.machine, since..client.now()),
            );
            client.scene.checkers().messages.published.push(Published {
                publisher,
                number,
                case,
            });
        }
    }
    Some(())
}

pub(super) async fn subscribe(client: &mut Client) -> Option<()> {
    let (mut connection, mut reader) = (client.connect(Port::Resp)?, client.connect(Port::Resp)?);
    connection
        .call(command!["HELLO", pick(&mut client.rng, &["2", "3"])])
        .await?;
    connection.send(&[pick(
        &mut client.rng,
        &[
            command!["SUBSCRIBE", CHANNEL],
            command!["PSUBSCRIBE", "ne*"],
        ],
    )]);
    connection.expect_no_reply();
    let (mut subscription, mut behind_until) = (Subscription::default(), 0);
    while client.pause().await {
        let mut latest = None;
        for message in connection.take_messages()? {
            let [kind, .., payload] = message.items() else {
                panic!("a subscriber got {message:?}");
            };
            subscription
                .confirmed_at
                .get_or_insert_with(|| client.now());
            if kind.text().ends_with(b"message") {
                let text = String::from_utf8_lossy(payload.text()).into_owned();
                let (key, number) = (text.split_once(' ')?.1.to_owned(), payload.number()?);
                let machines =
                    1 << connection.machine | 1 << key.split_once('@')?.1.parse::<u16>().ok()?;
                client.scene.judge("messages", |checkers, now| {
                    subscription.check(&key, number, machines, &checkers.timeline, now)
                });
                latest = Some((key, number));
            }
        }
        let is_old = |(key, number): &(String, u64)| {
            let now = client.now();
            client.scene.checkers().messages.is_old(key, *number, now)
        };
        if latest.as_ref().is_some_and(is_old) {
            behind_until = client.now() + REFILL_US;
        } else if client.now() >= behind_until {
            client.scene.judge("messages", |checkers, now| {
                subscription.check_arrived(
                    &checkers.messages,
                    connection.machine,
                    &checkers.timeline,
                    now,
                )
            });
        }
        if let Some((key, number)) = latest
            && let [value] = reader.call(command!["MGET", key]).await?.items()
            && value.number().unwrap_or(0) < number
        {
            client.scene.judge("messages", |checkers, _| {
                checkers
                    .messages
                    .note_overtaken(&key, number, &checkers.timeline)
            });
        }
    }
    Some(())
}
