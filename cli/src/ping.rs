//! `fulmar ping`: whether a server answers, for health checks where there is no other client.

use std::error::Error;
use std::process::ExitCode;

use clap::Args;

use crate::cluster::{FAILED, Node};
use crate::login::Login;
use crate::settings::Settings;

#[derive(Args)]
pub(crate) struct Arguments {
    /// RESP address of the server [default: that of a server started with the same environment variables]
    #[arg(long, value_name = "HOST:PORT")]
    node: Option<String>,
    /// Without --node, the password and TLS files default to the server's own
    #[command(flatten)]
    login: Login,
}

/// Sends one request, and prints the result in one line. `environment` returns the settings that a server
/// would use.
pub(crate) fn run(arguments: &Arguments, environment: fn() -> Settings) -> ExitCode {
    match ping(arguments, environment) {
        Ok(()) => {
            println!("PONG");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("fulmar: {error}");
            ExitCode::from(FAILED)
        }
    }
}

fn ping(arguments: &Arguments, environment: fn() -> Settings) -> Result<(), Box<dyn Error>> {
    let mut login = arguments.login.clone();
    let address = match &arguments.node {
        // The password of the local server must not be sent to another one.
        Some(node) => node.clone(),
        None => {
            let settings = environment().with_file()?;
            if login.password.is_none() {
                login.password = settings.password_text()?;
            }
            settings.encrypt_local(&mut login);
            settings.local_address()?.to_string()
        }
    };
    Ok(Node::connect(&address, &login)?.ping()?)
}
