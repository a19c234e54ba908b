//! Commands on channels.

use super::Parsed;
use crate::command::table::CommandId as Id;
use crate::command::{ChannelKind, CommandError, PubSubCommand, Publication};
use crate::resp::{ARGUMENT_BYTES_MAX, FRAME_BYTES_MAX};

pub(super) fn parse<'a>(id: Id, args: &'a [&'a [u8]]) -> Parsed<PubSubCommand<'a>> {
    let names = args.get(1..).unwrap_or_default();
    let subscribe = |kind| PubSubCommand::Subscribe { kind, names };
    let unsubscribe = |kind| PubSubCommand::Unsubscribe { kind, names };
    Ok(match (id, args) {
        (Id::Subscribe, _) => subscribe(ChannelKind::Channel),
        (Id::PSubscribe, _) => subscribe(ChannelKind::Pattern),
        (Id::SSubscribe, _) => subscribe(ChannelKind::Shard),
        (Id::Unsubscribe, _) => unsubscribe(ChannelKind::Channel),
        (Id::PUnsubscribe, _) => unsubscribe(ChannelKind::Pattern),
        (Id::SUnsubscribe, _) => unsubscribe(ChannelKind::Shard),
        // Only the message may be long. Matching a channel takes its length times that of the pattern.
        (Id::Publish | Id::SPublish, &[_, channel, _]) if channel.len() > ARGUMENT_BYTES_MAX => {
            return Err(CommandError::ArgumentTooLong);
        }
        // A script can pass a longer value than a client, but other nodes would refuse it.
        (Id::Publish | Id::SPublish, &[_, channel, message])
            if channel.len() + message.len() > FRAME_BYTES_MAX =>
        {
            return Err(CommandError::CommandTooLarge);
        }
        (Id::Publish | Id::SPublish, &[_, channel, message]) => {
            PubSubCommand::Publish(Publication {
                is_sharded: id == Id::SPublish,
                channel,
                message,
            })
        }
        (Id::PubSubChannels | Id::PubSubShardChannels, &[_, _, ref pattern @ ..])
            if pattern.len() < 2 =>
        {
            PubSubCommand::Channels {
                is_sharded: id == Id::PubSubShardChannels,
                pattern: pattern.first().copied(),
            }
        }
        (Id::PubSubChannels | Id::PubSubShardChannels, &[_, subcommand, ..]) => {
            return Err(CommandError::arity_of(subcommand, "PUBSUB HELP"));
        }
        (Id::PubSubNumSub | Id::PubSubShardNumSub, [_, _, names @ ..]) => PubSubCommand::NumSub {
            is_sharded: id == Id::PubSubShardNumSub,
            names,
        },
        (Id::PubSubNumPat, _) => PubSubCommand::NumPat,
        _ => return Err(CommandError::WrongArity(id)),
    })
}
