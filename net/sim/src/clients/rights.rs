//! An operator who grants and withdraws a user's right to some keys, and that user, at the same node.

use fulmar_node::Port;

use super::{Client, command};
use crate::checkers::Case;
use crate::checkers::rights::{Attempt, check};
use crate::kernel::MS;

/// It reads a key that it has not declared, so only the node that runs it can check the right.
const SCRIPT: &str = "return redis.call('GET', ARGV[1])";

pub(super) async fn change_and_use(client: &mut Client) -> Option<()> {
    let machine = client.any_machine()?;
    let (mut operator, mut user) = (
        client.connect_to(machine, Port::Resp)?,
        client.connect_to(machine, Port::Resp)?,
    );
    let name = client.fresh_name("user");
    operator
        .call(command![
            "ACL",
            "SETUSER",
            name,
            "on",
            ">password",
            "+@all",
            "~open:*"
        ])
        .await?;
    user.call(command!["AUTH", name, "password"]).await?;
    let (mut is_granted, mut changed_at) = (false, client.now());
    while client.pause().await {
        if client.now() > changed_at + 500 * MS && client.one_in(20) {
            is_granted = !is_granted;
            let pattern = if is_granted { "~secret:*" } else { "~open:*" };
            operator
                .call(command![
                    "ACL",
                    "SETUSER",
                    name,
                    "resetkeys",
                    "~open:*",
                    pattern
                ])
                .await?;
            changed_at = client.now();
        }
        let tag = client.rng.u8(..8);
        let (open, secret) = (format!("open:{{{tag}}}"), format!("secret:{{{tag}}}"));
        let is_script = client.rng.bool();
        let command = if is_script {
            command!["EVAL", SCRIPT, "1", open, secret]
        } else {
            command!["GET", secret]
        };
        let reply = user.call(command).await?;
        let attempt = Attempt {
            is_granted,
            is_script,
        };
        client.scene.judge("rights", |checkers, now| {
            check(
                attempt,
                &reply,
                &checkers.timeline,
                &Case::of_key(&secret, changed_at..now).through(machine),
            )
        });
    }
    Some(())
}
