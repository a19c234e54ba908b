//! Finds the ports that give the same keys with less protection than the others, which is easy to overlook.

use super::Ports;
use crate::config::Config;
use crate::tls::{AuthClients, TlsNodes};

/// Lets all other users connect to a socket. The usual umask removes it.
const OTHERS: u32 = 0o002;

/// A warning for each such port. `has_password`: a client must log in, at whichever port.
pub(super) fn warnings(config: &Config, ports: Ports, has_password: bool) -> Vec<String> {
    let plain = [
        (
            "RESP",
            Some(ports.resp).filter(|&port| port != 0),
            ports.tls,
        ),
        ("HTTP", ports.http, ports.tls_http),
        (
            "memcached",
            config.memcached.port,
            config.memcached.tls_port,
        ),
    ];
    let tls = config
        .tls
        .as_ref()
        .filter(|_| plain.iter().any(|(.., tls_port)| tls_port.is_some()));
    let mut sockets = config
        .unix_socket
        .iter()
        .chain(&config.memcached.unix_socket);
    let is_socket_private = sockets.any(|socket| socket.mode.is_none_or(|mode| mode & OTHERS == 0));
    let lack = match tls {
        Some(tls) if tls.auth_clients == AuthClients::Yes => {
            Some("has no TLS and asks for no certificate, unlike the TLS ports")
        }
        Some(_) => Some("has no TLS, unlike other ports"),
        None if is_socket_private && !has_password => {
            Some("admits anyone who reaches it, unlike the Unix socket; see --no-tcp")
        }
        None => None,
    };
    let weak = plain
        .into_iter()
        .filter(|(_, port, tls_port)| port != tls_port);
    let mut all = Vec::from_iter(
        weak.filter_map(|(name, port, _)| Some(format!("the {name} port {} {}", port?, lack?))),
    );
    let are_nodes_verified = config
        .tls
        .as_ref()
        .is_some_and(|tls| tls.nodes == TlsNodes::Only);
    // A certificate is no substitute for a password: a client's own is good enough to join.
    let needs_secret = has_password || lack.is_some() && !are_nodes_verified;
    match &config.cluster {
        Some(cluster) if cluster.secret.is_empty() && needs_secret => {
            all.push("the cluster port admits any node, unlike the ports for clients; set --cluster-secret-file".to_owned());
        }
        Some(_) if tls.is_some() && !are_nodes_verified => all.push(
            "the cluster port admits nodes without TLS, unlike other ports; see --tls-cluster"
                .to_owned(),
        ),
        _ => {}
    }
    all
}
