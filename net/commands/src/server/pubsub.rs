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
        .docs("2.0.0", "O(channels)", "Receive the messages of channels"),
    server(("unsubscribe", -1), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Unsubscribe { kind: ChannelKind::Channel, names: &args[1..] })))
        .syntax("[channel]...")
        .channels(Span::from(1, 1))
        .docs("2.0.0", "O(channels)", "Unsubscribe from the given channels, or from all channels"),
    server(("psubscribe", -2), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Subscribe { kind: ChannelKind::Pattern, names: &args[1..] })))
        .syntax("pattern...")
        .channels(Span::from(1, 1))
        .docs("2.0.0", "O(patterns)", "Receive the messages of all channels that match"),
    server(("punsubscribe", -1), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Unsubscribe { kind: ChannelKind::Pattern, names: &args[1..] })))
        .syntax("[pattern]...")
        .channels(Span::from(1, 1))
        .docs("2.0.0", "O(patterns)", "Unsubscribe from the given patterns, or from all patterns"),
    server(("ssubscribe", -2), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Subscribe { kind: ChannelKind::Shard, names: &args[1..] })))
        .syntax("channel...")
        .channels(Span::from(1, 1))
        .docs("7.0.0", "O(channels)", "Receive the messages that SPUBLISH sends to the given channels"),
    server(("sunsubscribe", -1), Group::PubSub, SUBSCRIPTION,
        |args| Ok(Command::PubSub(PubSubCommand::Unsubscribe { kind: ChannelKind::Shard, names: &args[1..] })))
        .syntax("[channel]...")
        .channels(Span::from(1, 1))
        .docs("7.0.0", "O(channels)", "Cancel the given SSUBSCRIBE subscriptions, or all of them"),
    server(("publish", 3), Group::PubSub, PUBSUB.and(Flags::FAST), |args| publish(args, false))
        .syntax("channel message")
        .channels(Span::one(1))
        .texts()
        .docs("2.0.0", "O(receivers + patterns)", "Send a message, and count its receivers"),
    server(("spublish", 3), Group::PubSub, PUBSUB.and(Flags::FAST), |args| publish(args, true))
        .syntax("channel message")
        .channels(Span::one(1))
        .texts()
        .docs("7.0.0", "O(receivers)", "Send a message to a channel's SSUBSCRIBE subscribers"),
    container("pubsub", Group::PubSub)
        .docs("2.8.0", "That of the subcommand", "Inspect subscriptions"),
    server(("pubsub|channels", -2), Group::PubSub, PUBSUB, |args| channels(args, false))
        .syntax("[pattern]")
        .docs("2.8.0", "O(channels)", "Name the channels that have subscribers"),
    server(("pubsub|help", 2), Group::PubSub, ALWAYS, help)
        .docs("6.2.0", "O(1)", "List the subcommands"),
    server(("pubsub|numpat", 2), Group::PubSub, PUBSUB, |_| Ok(Command::PubSub(PubSubCommand::NumPat)))
        .docs("2.8.0", "O(patterns)", "Count the patterns that have subscribers"),
    server(("pubsub|numsub", -2), Group::PubSub, PUBSUB,
        |args| Ok(Command::PubSub(PubSubCommand::NumSub { is_sharded: false, names: &args[2..] })))
        .syntax("[channel]...")
        .docs("2.8.0", "O(channels)", "Count each channel's subscribers"),
    server(("pubsub|shardchannels", -2), Group::PubSub, PUBSUB, |args| channels(args, true))
        .syntax("[pattern]")
        .docs("7.0.0", "O(channels)", "List the channels that have SSUBSCRIBE subscribers"),
    server(("pubsub|shardnumsub", -2), Group::PubSub, PUBSUB,
        |args| Ok(Command::PubSub(PubSubCommand::NumSub { is_sharded: true, names: &args[2..] })))
        .syntax("[channel]...")
        .docs("7.0.0", "O(channels)", "Count each channel's SSUBSCRIBE subscribers"),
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
