//! A thread that makes the shards' memory resident before they need it.
//!
//! Linux clears memory when it is first used, a huge page of 2 MiB at a time. This takes a core 0.2 ms, and
//! up to 9 ms if a hypervisor has to provide the memory first. With this thread no client waits for it: it
//! does not interrupt the cores, and these use small pages if they need memory earlier.
//!
//! Memory is allocated close to the CPU that uses it first, so this thread runs on the socket of a shard's
//! core for the shard's memory.

use std::{io, thread};

use super as machine;
use crossbeam_channel::bounded;
use fulmar_engine::Populate;
use fulmar_shard::Shard;

use super::numa;

/// Starts the thread on the CPUs of the cores. It ends with the last shard.
///
/// # Errors
/// The thread can't be started.
pub(crate) fn start(shards: &mut [Shard], cpus: &[usize]) -> io::Result<()> {
    // Each shard has at most one request, so there is always room.
    let (sender, asked) = bounded::<(usize, Populate)>(shards.len());
    let cpus = numa::cpus_beside_shards(shards.len(), cpus);
    thread::Builder::new()
        .name("populate".into())
        .spawn(move || {
            machine::yield_to_others();
            let mut current: &[usize] = &[];
            for (shard, populate) in asked {
                // All CPUs of the socket: with only that of the shard it would wait while the core is busy.
                if current != cpus[shard] {
                    current = &cpus[shard];
                    machine::pin_to(current);
                }
                populate.run();
            }
        })?;
    for (index, shard) in shards.iter_mut().enumerate() {
        let sender = sender.clone();
        // Without this thread the memory becomes resident when it is used.
        shard.populate_by(move |populate| drop(sender.try_send((index, populate))));
    }
    Ok(())
}
