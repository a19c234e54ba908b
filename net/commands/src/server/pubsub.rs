//! Commands on channels.

use fulmar_protocol::CommandError;
use fulmar_protocol::command::Publication;
use fulmar_protocol::resp::{ARGUMENT_BYTES_MAX, FRAME_BYTES_MAX};

use super::ConnectionCommand as Command;
use super::{ChannelKind, PubSubCommand, help};
use crate::table::declare::*;

const PUBSUB: Flags = ALWAYS.and(Flags::PUBSUB);
const SUBSCRIPTION: Flags = PUBSUB.and(Flags::NO_SCRIPT);

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandSpec] = &[
    server(("subscribe", -2), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Subscribe { kind: ChannelKind::Channel, names: &args[1..] })))
        .syntax("channel...")
        .channels(Span::from(1, 1))
        .docs(
            "2.0.0",
            "O(N) where N is the number of channels to subscribe to.",
            "Listen for messages published to the given channels",
        ),
    server(("unsubscribe", -1), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Unsubscribe { kind: ChannelKind::Channel, names: &args[1..] })))
        .syntax("[channel]...")
        .channels(Span::from(1, 1))
        .docs(
            "2.0.0",
            "O(N) where N is the number of clients already subscribed to a channel.",
            "Stop listening for messages posted to the given channels",
        ),
    server(("psubscribe", -2), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Subscribe { kind: ChannelKind::Pattern, names: &args[1..] })))
        .syntax("pattern...")
        .channels(Span::from(1, 1))
        .docs(
            "2.0.0",
            "O(N) where N is the number of patterns the client is already subscribed to.",
            "Listen for messages published to channels matching the given patterns",
        ),
    server(("punsubscribe", -1), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Unsubscribe { kind: ChannelKind::Pattern, names: &args[1..] })))
        .syntax("[pattern]...")
        .channels(Span::from(1, 1))
        .docs(
            "2.0.0",
            "O(N+M) where N is the number of patterns the client is already subscribed and M is the \
             number of total patterns subscribed in the system (by any client).",
            "Stop listening for messages posted to channels matching the given patterns",
        ),
    server(("ssubscribe", -2), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Subscribe { kind: ChannelKind::Shard, names: &args[1..] })))
        .syntax("channel...")
        .channels(Span::from(1, 1))
        .docs(
            "7.0.0",
            "O(N) where N is the number of shard channels to subscribe to.",
            "Listen for messages published to the given shard channels",
        ),
    server(("sunsubscribe", -1), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Unsubscribe { kind: ChannelKind::Shard, names: &args[1..] })))
        .syntax("[channel]...")
        .channels(Span::from(1, 1))
        .docs(
            "7.0.0",
            "O(N) where N is the number of clients already subscribed to a shard channel.",
            "Stop listening for messages posted to the given shard channels",
        ),
    server(("publish", 3), Group::PubSub, PUBSUB.and(Flags::FAST), |args| publish(args, false))
        .syntax("channel message")
        .channels(Span::one(1))
        .texts()
        .docs(
            "2.0.0",
            "O(N+M) where N is the number of clients subscribed to the receiving channel and M is the \
             total number of subscribed patterns (by any client).",
            "Post a message to a channel",
        ),
    server(("spublish", 3), Group::PubSub, PUBSUB.and(Flags::FAST), |args| publish(args, true))
        .syntax("channel message")
        .channels(Span::one(1))
        .texts()
        .docs(
            "7.0.0",
            "O(N) where N is the number of clients subscribed to the receiving shard channel.",
            "Post a message to a shard channel",
        ),
    container("pubsub", Group::PubSub)
        .docs("2.8.0", "Depends on subcommand.", "A container for Pub/Sub commands"),
    server(("pubsub|channels", -2), Group::PubSub, PUBSUB, |args| channels(args, false))
        .syntax("[pattern]")
        .docs(
            "2.8.0",
            "O(N) where N is the number of active channels, and assuming constant time pattern \
             matching (relatively short channels and patterns)",
            "List active channels",
        ),
    server(("pubsub|help", 2), Group::PubSub, ALWAYS, help)
        .docs("6.2.0", "O(1)", "Show helpful text about the different subcommands"),
    server(("pubsub|numpat", 2), Group::PubSub, PUBSUB, |_| Ok(Command::PubSub(PubSubCommand::NumPat)))
        .docs("2.8.0", "O(1)", "Get the count of unique patterns pattern subscriptions"),
    server(("pubsub|numsub", -2), Group::PubSub, PUBSUB,
        |args| Ok(Command::PubSub(PubSubCommand::NumSub { is_sharded: false, names: &args[2..] })))
        .syntax("[channel]...")
        .docs(
            "2.8.0",
            "O(N) for the NUMSUB subcommand, where N is the number of requested channels",
            "Get the count of subscribers for channels",
        ),
    server(("pubsub|shardchannels", -2), Group::PubSub, PUBSUB, |args| channels(args, true))
        .syntax("[pattern]")
        .docs(
            "7.0.0",
            "O(N) where N is the number of active shard channels, and assuming constant time pattern \
             matching (relatively short shard channels).",
            "List active shard channels",
        ),
    server(("pubsub|shardnumsub", -2), Group::PubSub, PUBSUB,
        |args| Ok(Command::PubSub(PubSubCommand::NumSub { is_sharded: true, names: &args[2..] })))
        .syntax("[channel]...")
        .docs(
            "7.0.0",
            "O(N) for the SHARDNUMSUB subcommand, where N is the number of requested shard channels",
            "Get the count of subscribers for shard channels",
        ),
];

fn publish<'a>(args: &[&'a [u8]], is_sharded: bool) -> Parsed<Command<'a>> {
    let (channel, message) = (args[1], args[2]);
    // Only the message may be long. Matching a channel takes its length times that of the pattern.
    if channel.len() > ARGUMENT_BYTES_MAX {
        return Err(CommandError::ArgumentTooLong);
    }
    // A script can pass a longer value than a client, but other nodes would refuse it.
    if channel.len() + message.len() > FRAME_BYTES_MAX {
        return Err(CommandError::CommandTooLarge);
    }
    Ok(Command::PubSub(PubSubCommand::Publish(Publication {
        is_sharded,
        channel,
        message,
    })))
}

fn channels<'a>(args: &[&'a [u8]], is_sharded: bool) -> Parsed<Command<'a>> {
    if args.len() > 3 {
        return Err(CommandError::arity_of(args[1], "PUBSUB HELP"));
    }
    let pattern = args.get(2).copied();
    Ok(Command::PubSub(PubSubCommand::Channels {
        is_sharded,
        pattern,
    }))
}
