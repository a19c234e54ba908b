//! Executes one command on an empty shard.

use fulmar_commands::server::{ConnectionCommand, parse_eval};
use fulmar_commands::table::{Handler, lookup, reply_command};
use fulmar_protocol::ReplySink;
use fulmar_protocol::resp::{Encoder, RespVersion};

use crate::store::Store;

/// The reply in RESP2. That of a script, or of a command that only a node can answer, is `+parsed`.
pub(crate) fn answer(args: &[&[u8]]) -> Vec<u8> {
    let (mut reply, mut of_data) = (Vec::new(), Vec::new());
    let sink = &mut Encoder::new(&mut reply, RespVersion::Resp2);
    let answered = lookup(args).and_then(|spec| {
        match spec.handler {
            Handler::Server(parse) => match parse(args)? {
                ConnectionCommand::Command(command) => reply_command(&command, sink),
                _ => sink.status("parsed"),
            },
            Handler::Script => parse_eval(spec, args).map(|_| sink.status("parsed"))?,
            Handler::Data(_) => of_data = Store::new(8 << 20).run(args),
        }
        Ok(())
    });
    answered.unwrap_or_else(|error| sink.error(&error));
    [reply, of_data].concat()
}
