//! The client whose command this thread executes, if it uses tracking. Shards that report a change don't know
//! which client made it.

use std::cell::Cell;

#[derive(Clone, Copy)]
pub(crate) struct Client {
    id: u64,
    keeps_values: bool,
}

thread_local! {
    static CLIENT: Cell<Option<Client>> = const { Cell::new(None) };
}

/// Exists while a command is executed.
pub(crate) struct Executing(());

impl Executing {
    /// `keeps_values`: the client must be informed when a key changes that the command reads.
    pub(crate) fn begin(id: u64, keeps_values: bool) -> Self {
        CLIENT.set(Some(Client { id, keeps_values }));
        Self(())
    }

    /// The client has changed its choice inside a transaction.
    pub(crate) fn choose(keeps_values: bool) {
        CLIENT.set(CLIENT.get().map(|client| Client {
            keeps_values,
            ..client
        }));
    }

    /// The client, for a script that is suspended.
    pub(crate) fn client() -> Option<Client> {
        CLIENT.get()
    }

    pub(crate) fn resume(client: Client) -> Self {
        Self::begin(client.id, client.keeps_values)
    }

    pub(super) fn id() -> Option<u64> {
        CLIENT.get().map(|client| client.id)
    }

    /// The client, if it must be informed.
    pub(super) fn reader() -> Option<u64> {
        let client = CLIENT.get().filter(|client| client.keeps_values);
        client.map(|client| client.id)
    }
}

impl Drop for Executing {
    fn drop(&mut self) {
        CLIENT.set(None);
    }
}
