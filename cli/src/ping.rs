//! `fulmar ping`: whether a server answers, for health checks where there is no other client.

use std::error::Error;
use std::process::ExitCode;

use clap::Args;
use fulmar::login::Login;

use crate::node::Node;
use crate::settings::Settings;
use crate::tool::FAILED;

#[derive(Args)]
pub(crate) struct Arguments {
    /// RESP address of the server [default: the address that fulmar serve would use with the same environment variables]
    #[arg(long, value_name = "HOST:PORT")]
    node: Option<String>,
    /// Also fail while the server is not ready for clients, for example while it loads its snapshot, as the HTTP check /-/readyz does
    #[arg(long)]
    ready: bool,
    /// Without --node, the password and TLS files default to the server's own
    #[command(flatten)]
    login: Login,
}

/// Sends one request, and prints the result in one line. `environment` returns the settings that a server
/// would use.
pub(crate) fn run(arguments: &Arguments, environment: fn() -> Settings) -> ExitCode {
    match ping(arguments, environment) {
        Ok(line) => {
            outln!("{line}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            errln!("fulmar: {error}");
            ExitCode::from(FAILED)
        }
    }
}

fn ping(
    arguments: &Arguments,
    environment: fn() -> Settings,
) -> Result<&'static str, Box<dyn Error>> {
    let mut login = arguments.login.clone();
    let (address, own) = match &arguments.node {
        // The password of the local server must not be sent to another one.
        Some(node) => (node.clone(), None),
        None => {
            let settings = environment().with_file()?;
            if login.password.is_none() {
                login.password = settings.password_text()?;
            }
            let own = settings.encrypt_local(&mut login).cloned();
            (settings.local_address()?.to_string(), own)
        }
    };
    let pinged = Node::connect_to(&address, &login, own.as_ref()).and_then(|mut node| {
        node.ping()?;
        match arguments.ready {
            true => node.why_not_ready(),
            false => Ok(None),
        }
    });
    match pinged {
        Ok(None) => Ok("PONG"),
        Ok(Some(why)) => Err(format!("{address} is not ready: {why}").into()),
        // A certificate may be for servers only. Then the handshake is all that can be checked with it.
        Err(error)
            if error.is_certificate_refused()
                && !arguments.ready
                && own.is_some()
                && own == login.tls_cert_file =>
        {
            Ok(
                "the server answers, but does not accept its own certificate as a client certificate",
            )
        }
        Err(error) => Err(error.into()),
    }
}
