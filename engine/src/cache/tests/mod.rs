//! The cache against a model, over random sequences of calls.

mod attributes;
mod budget;
mod databases;
mod model;
mod operation;
mod parted;
#[cfg(not(miri))]
mod populate;
mod properties;
mod s3_fifo;
mod scans;
mod scenarios;

use crate::{Attributes, Cache, Expiry, Key, StoreError, Time, Version};

/// The version of a key's item, which gets one if it has none.
fn version(cache: &mut Cache, key: &Key<'_>, now: Time) -> Result<Option<Version>, StoreError> {
    let Some(old) = cache.look_up_any(key, now).map(|item| item.attributes()) else {
        return Ok(None);
    };
    if old.version.is_some() {
        return Ok(old.version);
    }
    let version = Some(cache.new_version());
    cache.set_attributes(key, Expiry::Keep, Attributes { version, ..old }, now)?;
    Ok(version)
}
