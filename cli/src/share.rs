//! `fulmar share`.

use std::collections::HashMap;
use std::error::Error;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::size::Size;
use crate::tool::{Ending, Target};

const REPLY_MAX: Duration = Duration::from_secs(20);

#[derive(Subcommand)]
pub(crate) enum Action {
    /// Add a share on all nodes, or replace all the settings of an existing share.
    Set(Rule),
    /// List the shares, with their statistics on one node.
    List(Target),
    /// Remove a share on all nodes, but keep its keys. Exit with 1 if there is no such share.
    Del {
        /// Name of the share
        name: String,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Args)]
pub(crate) struct Rule {
    /// Name of the share; 'default' holds all keys that belong to no other share
    name: String,
    /// Include the keys with this prefix, unless another share has their database or a longer prefix; may be repeated
    #[arg(long)]
    prefix: Vec<OsString>,
    /// Include all keys of this database; may be repeated
    #[arg(long, value_name = "INDEX")]
    db: Vec<OsString>,
    /// Memory guaranteed to the share on each node, such as 30% or 512MiB. Units are those of CONFIG SET: mb is binary, m decimal
    #[arg(long, value_name = "SIZE")]
    min: Option<OsString>,
    /// Maximum memory that the share may use on each node, written like --min. Under noeviction or a volatile policy, even if that is the node's, it defaults to --min
    #[arg(long, value_name = "SIZE")]
    max: Option<OsString>,
    /// Eviction policy of the share, such as noeviction; auto is not allowed [default: the node's policy]
    #[arg(long)]
    policy: Option<OsString>,
    /// With 'replicas', delay replies for the share's keys until replicas have the writes, so that no failover undoes them while a complete copy survives
    #[arg(long, value_name = "WHO")]
    confirm: Option<OsString>,
    #[command(flatten)]
    target: Target,
}

impl Action {
    pub(crate) fn run(&self) -> Result<Ending, Box<dyn Error>> {
        match self {
            Self::Set(rule) => {
                rule.target
                    .connect()?
                    .execute::<()>(&rule.command(), REPLY_MAX)?;
                list(&rule.target)
            }
            Self::List(target) => list(target),
            Self::Del { name, target }
                if target
                    .connect()?
                    .query(&["SHARE", "DEL", name], REPLY_MAX)? =>
            {
                list(target)
            }
            Self::Del { name, .. } => {
                errln!("fulmar: there is no rule for the share {name}");
                Ok(Ending::Unwell)
            }
        }
    }
}

impl Rule {
    fn command(&self) -> redis::Cmd {
        let mut command = redis::cmd("SHARE");
        command.arg("SET").arg(&self.name);
        for (option, values) in [
            ("PREFIX", &*self.prefix),
            ("DB", &self.db),
            ("MIN", self.min.as_slice()),
            ("MAX", self.max.as_slice()),
            ("POLICY", self.policy.as_slice()),
            ("CONFIRM", self.confirm.as_slice()),
        ] {
            values
                .iter()
                .for_each(|value| _ = command.arg(option).arg(value.as_bytes()));
        }
        command
    }
}

fn list(target: &Target) -> Result<Ending, Box<dyn Error>> {
    let shares: Vec<HashMap<String, String>> =
        target.connect()?.query(&["SHARE", "LIST"], REPLY_MAX)?;
    let print = |[used, min, max, keys, hits, evicted, rule]: [&str; 7]| {
        outln!("{used:>9} {min:>9} {max:>9} {keys:>10} {hits:>7} {evicted:>11}  {rule}");
    };
    print(["memory", "min", "max", "keys", "hits", "evicted", "rule"]);
    for share in &shares {
        let text = |field| share.get(field).map_or("", String::as_str);
        let number = |field| text(field).parse::<u64>().unwrap_or(0);
        let [used, min, max] =
            ["bytes", "min_bytes", "max_bytes"].map(|field| Size(number(field)).to_string());
        let hits = match number("hits") + number("misses") {
            0 => "-".to_owned(),
            reads => format!("{:.1}%", 100.0 * number("hits") as f64 / reads as f64),
        };
        print([
            &used,
            &min,
            &max,
            text("keys"),
            &hits,
            text("evictions"),
            text("rule"),
        ]);
    }
    Ok(Ending::Well)
}
