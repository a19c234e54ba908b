//! The file with the records.

use std::path::Path;
use std::sync::Arc;

use super::records::Records;
use crate::config::Config;
use crate::host::{BackgroundFile, Host};

const NAME: &str = "shares.records";

/// `None` if the node has no directory.
pub(super) fn of(config: &Config) -> Option<Arc<BackgroundFile>> {
    let of_cluster = config.cluster.as_ref().map(|cluster| &cluster.directory);
    let directory = of_cluster.or_else(|| Some(&config.snapshots.as_ref()?.directory))?;
    Some(BackgroundFile::new(directory.join(NAME), "the shares"))
}

pub(super) fn read(path: &Path, host: &dyn Host) -> Result<Records, String> {
    let (mut records, shown) = (Records::default(), path.display());
    match host.read(path) {
        Ok(text) => records
            .merge(&text)
            .map_err(|line| format!("line {line} of {shown} is damaged; fix or remove it"))?,
        // A directory for snapshots that can't be used does not stop a server.
        Err(_) if host.modified(path).is_none() => {}
        Err(error) => {
            let advice = host.access_advice(path, &error);
            return Err(format!("cannot read {shown}: {error}{advice}"));
        }
    }
    Ok(records)
}
