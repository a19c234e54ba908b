//! The users and their rights, shared by all cores.
//!
//! Each connection caches its user, and looks it up again when the generation has changed: when it is next
//! served, or at the next tick if it is idle. In a cluster, a change by ACL is saved in the node directory and
//! sent to all other nodes, and so is CONFIG SET requirepass. The password in a node's configuration is its own.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use fulmar_cluster::{FormatLevel, NodeId};
use fulmar_commands::acl::{Configured, FileError, Password, User, Users};
use fulmar_protocol::CommandError;
use fulmar_shard::{Budget, RecordsCharge};

use super::acl_log::AclLog;
use super::records::{Author, UserRecords};
use crate::host::{BackgroundFile, Host};
use crate::locks::lock;

/// The file in the node directory with the latest change of each user.
const RECORDS_NAME: &str = "users.records";
/// The file there with the hash of the password that the configuration had when it was last read.
const SEEN_PASSWORD_NAME: &str = "password.seen";
/// A user's record must fit one message to other nodes.
const LINE_BYTES_MAX: usize = 1_000_000;
/// A user may grow by so much even on a full node, so that its passwords can always be changed.
const SMALL_EDIT_BYTES: usize = 128;
/// The least that a selector takes.
const SELECTOR_BYTES: usize = 128;
/// So many are built without asking for room, since they may only replace others.
const UNASKED_SELECTORS: usize = 4_096;

pub(crate) struct Access {
    host: Arc<dyn Host>,
    users: Mutex<Arc<Users>>,
    charge: Mutex<RecordsCharge>,
    generation: AtomicU64,
    /// `requirepass`, for when a file says nothing of the default user.
    password: Mutex<Option<Password>>,
    /// The same at the start. Records have a mark in its place, which each node reads as its own.
    configured: Option<Password>,
    /// The same when the configuration was last read.
    reloaded: Mutex<Option<Password>>,
    file: Option<PathBuf>,
    /// Held while that file is saved or loaded.
    file_turn: Mutex<()>,
    log: Mutex<AclLog>,
    cluster: Option<ClusterUsers>,
}

/// The changes of a cluster's users.
struct ClusterUsers {
    own: NodeId,
    started_boot_ms: u64,
    records: Mutex<UserRecords>,
    /// The number of changes that this node has made.
    own_changes: AtomicU64,
    /// This node is a member without a quorum.
    is_cut_off: AtomicBool,
    /// The cluster's format level has records of revoked logins.
    records_revocations: AtomicBool,
    file: Arc<BackgroundFile>,
}

impl Access {
    /// Loads the users of `file`, if there is one, and applies the cluster's later changes. `cluster` has this
    /// node's name and its directory.
    ///
    /// # Errors
    /// What is wrong with a file.
    pub(crate) fn open(
        host: Arc<dyn Host>,
        file: Option<&Path>,
        password: Option<Password>,
        cluster: Option<(NodeId, &Path)>,
    ) -> Result<Self, String> {
        let started_boot_ms = host.boot_ms();
        let access = Self {
            host,
            users: Mutex::default(),
            charge: Mutex::new(RecordsCharge::new(None)),
            generation: AtomicU64::new(0),
            password: Mutex::new(password),
            configured: password,
            reloaded: Mutex::new(password),
            file: file.map(Path::to_owned),
            file_turn: Mutex::default(),
            log: Mutex::default(),
            cluster: cluster.map(|(own, directory)| ClusterUsers {
                own,
                started_boot_ms,
                records: Mutex::default(),
                own_changes: AtomicU64::new(0),
                is_cut_off: AtomicBool::new(false),
                records_revocations: AtomicBool::new(false),
                file: BackgroundFile::new(directory.join(RECORDS_NAME), "the ACL users"),
            }),
        };
        let password = *lock(&access.password);
        if let Some(path) = file {
            let users = access.read(path)?;
            access.update_always(|old| *old = users);
        }
        access.update_always(|users| demand(password, users));
        if let Some(cluster) = &access.cluster {
            let path = cluster.file.path();
            match access.host.read(path) {
                Ok(text) if !UserRecords::is_intact(&text) => {
                    let path = path.display();
                    return Err(format!(
                        "{path} is damaged; delete it to start with the configured users, and get the changes again from the other nodes"
                    ));
                }
                Ok(text) => {
                    let of_file = access.users();
                    access.add_configured();
                    access.merge(&text);
                    access.prefer_file(&of_file);
                    access.revoke_replaced(&of_file);
                    access.warn_of_stale_password(cluster);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    let path = path.display();
                    return Err(format!("{path}: {error}"));
                }
            }
            access.save_seen_file();
            access.save_seen_password(password);
        }
        access.add_configured();
        Ok(access)
    }

    /// Counts the users towards this budget from now on.
    pub(crate) fn charge_to(&self, budget: &Arc<Budget>) {
        *lock(&self.charge) = RecordsCharge::new(Some(budget));
        self.count(&self.users());
    }

    fn count(&self, users: &Users) {
        let records = (self.cluster.as_ref()).map_or(0, |one| lock(&one.records).heap_bytes());
        let bytes: usize = users.iter().map(|user| user.heap_bytes()).sum();
        lock(&self.charge).set(bytes + records);
    }

    /// The configured password always works after a start, so that the operator is not locked out.
    fn add_configured(&self) {
        if let Some(password) = self.configured {
            self.update_always(|users| users.add_default_password(password));
        }
    }

    fn warn_of_stale_password(&self, cluster: &ClusterUsers) {
        if !self.users().default_user().takes_any_password()
            && (self.configured).is_some_and(|one| lock(&cluster.records).has_replaced(one))
        {
            tracing::warn!(
                "the configured password is not the cluster's, but this node accepts it; if it was revoked, \
                 update the configuration and send SIGHUP"
            );
        }
    }

    #[inline]
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Makes all connections look up their clients' rights again.
    pub(crate) fn renew(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn users(&self) -> Arc<Users> {
        Arc::clone(&lock(&self.users))
    }

    /// Changes the users, unless `change` fails.
    pub(crate) fn change<E>(
        &self,
        change: impl FnOnce(&mut Users) -> Result<(), E>,
    ) -> Result<(), E> {
        self.update(|before, users| {
            change(users)?;
            self.record_changes(before, users, self.host.unix_ms(), false);
            Ok(())
        })
    }

    /// ACL SETUSER.
    pub(crate) fn set_user(&self, name: &[u8], rules: &[&[u8]]) -> Result<(), CommandError> {
        let mut granted = rules.iter().filter_map(|rule| match rule {
            [b'>', text @ ..] => Some(Password::new(text)),
            [b'#', hash @ ..] => Password::from_hash(hash),
            _ => None,
        });
        let grants_configured = granted.any(|one| Some(one) == self.configured);
        // A user is built before it is measured.
        let selectors = rules.iter().filter(|rule| rule.starts_with(b"("));
        self.require_bytes(selectors.skip(UNASKED_SELECTORS).count() * SELECTOR_BYTES)?;
        self.update(|before, users| {
            users.set(name, rules)?;
            if let Some(user) = users.get(name) {
                self.require_shareable(user)?;
                self.require_room(user, before)?;
            }
            self.record_changes(before, users, self.host.unix_ms(), grants_configured);
            Ok::<_, CommandError>(())
        })?;
        if self.users().default_user().takes_any_password() {
            // ACL LOAD must not bring back the password of a CONFIG SET.
            let reloaded = *lock(&self.reloaded);
            let mut password = lock(&self.password);
            *password = password.and(reloaded);
        }
        Ok(())
    }

    fn require_room(&self, user: &User, before: &Users) -> Result<(), CommandError> {
        let old_bytes = before.get(user.name()).map_or(0, |old| old.heap_bytes());
        self.require_bytes(user.heap_bytes().saturating_sub(old_bytes))
    }

    fn require_bytes(&self, more: usize) -> Result<(), CommandError> {
        let charge = lock(&self.charge);
        match more <= SMALL_EDIT_BYTES || charge.fits(charge.bytes() + more) {
            true => Ok(()),
            false => Err(CommandError::OutOfMemory),
        }
    }

    fn require_shareable(&self, user: &User) -> Result<(), CommandError> {
        match self.cluster.is_some() && user.line().len() > LINE_BYTES_MAX {
            true => Err(CommandError::Other(
                "In a cluster, a user's rules may take at most 1 MB. Use fewer patterns",
            )),
            false => Ok(()),
        }
    }

    /// Gives the default user this password and no other; `None`: it needs none.
    pub(crate) fn set_password(&self, password: Option<Password>) {
        *lock(&self.password) = password;
        let Ok(()) = self.change::<Infallible>(|users| {
            users.set_default_password(password);
            Ok(())
        });
    }

    /// Takes the password of a configuration that was read again. Without one the ACL file's default user counts, as at a start.
    pub(crate) fn reload_password(&self, password: Option<Password>) {
        *lock(&self.reloaded) = password;
        if password.is_some() || self.file.is_none() {
            self.set_password(password);
            return self.save_seen_password(password);
        }
        *lock(&self.password) = None;
        let taken = self.users_of_file().and_then(|of_file| {
            self.change(|users| {
                users.take_from(&of_file, of_file.default_user().name());
                Ok(())
            })
        });
        if let Err(error) = taken {
            tracing::error!("the default user keeps its passwords: {error}");
        }
    }

    /// The records can have a configured password itself, as after SIGHUP. It must not outlive its configuration.
    fn revoke_replaced(&self, of_file: &Users) {
        if let Some(replaced) = self.seen_password()
            && let Some(configured) = self.configured.filter(|&one| one != replaced)
            && self.users().default_user().passwords().contains(&replaced)
            && !of_file.default_user().passwords().contains(&replaced)
        {
            let Ok(()) = self.update::<Infallible>(|before, users| {
                users.remove_default_password(replaced);
                users.add_default_password(configured);
                // Only just later than the known record, so that changes made during this node's absence win.
                self.record_changes(before, users, 0, false);
                Ok(())
            });
        }
    }

    fn seen_password(&self) -> Option<Password> {
        Password::from_hash(&self.host.read(&self.seen_password_path()?).ok()?)
    }

    fn save_seen_password(&self, password: Option<Password>) {
        if let Some((path, password)) = self.seen_password_path().zip(password)
            && self.seen_password() != Some(password)
        {
            let saved = self.host.replace(&path, password.hash().as_bytes());
            saved.unwrap_or_else(|error| tracing::error!("{}: {error}", path.display()));
        }
    }

    fn seen_password_path(&self) -> Option<PathBuf> {
        let records = self.cluster.as_ref()?.file.path();
        Some(records.with_file_name(SEEN_PASSWORD_NAME))
    }

    fn update_always(&self, change: impl FnOnce(&mut Users)) {
        let Ok(()) = self.update::<Infallible>(|_, users| {
            change(users);
            Ok(())
        });
    }

    /// Applies one change at a time. `change` gets the old users, and a copy to edit.
    fn update<E>(&self, change: impl FnOnce(&Users, &mut Users) -> Result<(), E>) -> Result<(), E> {
        let mut current = lock(&self.users);
        let mut users = Users::clone(&current);
        change(&current, &mut users)?;
        self.count(&users);
        *current = Arc::new(users);
        self.generation.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn log(&self) -> MutexGuard<'_, AclLog> {
        lock(&self.log)
    }

    // --- the file ---

    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The users that [`load`](Self::load) would set now.
    pub(super) fn users_of_file(&self) -> Result<Users, CommandError> {
        let path = self.file.as_ref().ok_or(CommandError::AclNoFile)?;
        let users = self.read(path);
        let mut users = users.map_err(|text| CommandError::acl(&text, b"", b""))?;
        demand(*lock(&self.password), &mut users);
        Ok(users)
    }

    /// Replaces all users with those of the file.
    pub(crate) fn load(&self) -> Result<(), CommandError> {
        let _turn = lock(&self.file_turn);
        let users = self.users_of_file()?;
        self.change(|old| {
            // A user who stays the same is not sent to other nodes.
            let is_kept =
                |user: &User| (old.get(user.name())).is_some_and(|one| one.line() == user.line());
            (users.iter().filter(|user| !is_kept(user)))
                .try_for_each(|user| self.require_shareable(user))?;
            *old = users;
            Ok::<_, CommandError>(())
        })?;
        self.save_seen_file();
        Ok(())
    }

    /// Users that were edited in the file since it was last read override the cluster's changes from before that edit.
    fn prefer_file(&self, of_file: &Users) {
        let (Some(cluster), Some(file), Some(seen_path)) =
            (&self.cluster, &self.file, self.seen_path())
        else {
            return;
        };
        let mut seen = Users::default();
        if !(self.host.read(&seen_path)).is_ok_and(|text| seen.load(&text).is_ok()) {
            return;
        }
        demand(*lock(&self.password), &mut seen);
        let edited_ms = self.host.edited_since(file, &seen_path);
        let line = |users: &Users, name: &[u8]| users.get(name).map(|user| user.line());
        let mut names =
            BTreeSet::from_iter(seen.iter().chain(of_file.iter()).map(|user| user.name()));
        names.retain(|name| line(&seen, name) != line(of_file, name));
        let Ok(()) = self.update::<Infallible>(|before, users| {
            for name in names {
                let changed_ms = lock(&cluster.records).stamp(name).map(|(ms, _)| ms);
                if edited_ms.is_none() || changed_ms <= edited_ms {
                    users.take_from(of_file, name);
                } else if line(users, name) != line(of_file, name) {
                    let name = name.escape_ascii();
                    tracing::warn!("the ACL file's edit of the user {name} is skipped, since a command has changed that user later; ACL LOAD applies the whole file");
                }
            }
            self.record_changes(before, users, edited_ms.unwrap_or_else(|| self.host.unix_ms()), false);
            Ok(())
        });
    }

    /// Where a cluster's node keeps the file of users as it last saw it.
    fn seen_path(&self) -> Option<PathBuf> {
        let cluster = self.cluster.as_ref().filter(|_| self.file.is_some())?;
        Some(cluster.file.path().with_extension("seen"))
    }

    /// Saves a copy of the file, to detect later edits.
    fn save_seen_file(&self) {
        if let (Some(seen), Some(file)) = (self.seen_path(), &self.file) {
            let noted = self
                .host
                .read(file)
                .and_then(|text| self.host.replace(&seen, &text));
            noted.unwrap_or_else(|error| tracing::error!("{}: {error}", seen.display()));
        }
    }

    /// The users of a file, or its errors in Redis's words.
    fn read(&self, path: &Path) -> Result<Users, String> {
        let shown = path.display();
        let text = self.host.read(path).map_err(|error| {
            let (reason, advice) = (reason(&error), self.host.access_advice(path, &error));
            format!("Error loading ACLs, opening file '{shown}': {reason}{advice}")
        })?;
        let mut lines = text.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii);
        if lines.all(|line| line.is_empty() || line.starts_with(b"#")) {
            tracing::warn!(
                "the ACL file {shown} is empty, so there is only the default user, who has all rights"
            );
        }
        let mut users = Users::clone(&self.users());
        let loaded = users.load(&text);
        loaded.map(|()| users).map_err(|errors| {
            let errors = errors.into_iter().map(|FileError { line, text }| match text {
                text if text.starts_with("should ") => format!("{shown}:{line} {text}"),
                text if text.starts_with("Duplicate ") => format!("WARNING: {text} on line {line}"),
                text => format!("{shown}:{line}: {text}"),
            });
            let errors = errors.collect::<Vec<_>>().join(". ");
            format!(
                "{errors}. WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
            )
        })
    }

    /// Replaces the file atomically with the present users.
    pub(crate) fn save(&self) -> Result<(), CommandError> {
        let path = self.file.as_ref().ok_or(CommandError::AclNoFile)?;
        let _turn = lock(&self.file_turn);
        self.host.replace(path, &self.users().to_file()).map_err(|error| {
            // The file is replaced, which needs its directory.
            let advice = self.host.access_advice(path.parent().unwrap_or(path), &error);
            tracing::warn!("cannot save the ACL users to {}: {error}{advice}", path.display());
            let text = "There was an error trying to save the ACLs. Please check the server logs for more information";
            CommandError::acl(text, b"", b"")
        })?;
        self.save_seen_file();
        Ok(())
    }
}

// --- in a cluster ---

impl Access {
    /// How often this node has changed users.
    pub(crate) fn own_changes(&self) -> u64 {
        let cluster = self.cluster.as_ref();
        cluster.map_or(0, |cluster| cluster.own_changes.load(Ordering::Relaxed))
    }

    /// To be called once this node is a member.
    pub(crate) fn follow_cluster(&self, is_cut_off: bool, level: FormatLevel) {
        if let Some(cluster) = &self.cluster {
            cluster.is_cut_off.store(is_cut_off, Ordering::Relaxed);
            (cluster.records_revocations)
                .store(level >= FormatLevel::REVOCATIONS, Ordering::Relaxed);
        }
    }

    /// Whether the latest changes are on their way to the disk.
    pub(crate) fn is_saving(&self) -> bool {
        (self.cluster.as_ref()).is_some_and(|cluster| cluster.file.result().is_none())
    }

    /// Saves the records again if that has failed.
    pub(crate) fn retry_saving(&self) {
        if let Some(cluster) = &self.cluster
            && cluster.file.has_failed()
        {
            cluster.save(&self.host);
        }
    }

    /// Whether another node made the last change of the default user, and before this time.
    pub(crate) fn was_closed_before(&self, unix_ms: i64) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| {
            let stamp = lock(&cluster.records).stamp(b"default");
            stamp.is_some_and(|(ms, node)| ms.cast_signed() < unix_ms && node != cluster.own.0)
        })
    }

    /// The changes of users for other nodes, in texts of at most `bytes_max`.
    pub(crate) fn texts(&self, bytes_max: usize) -> Vec<Vec<u8>> {
        let cluster = self.cluster.as_ref();
        cluster.map_or_else(Vec::new, |cluster| lock(&cluster.records).texts(bytes_max))
    }

    /// Applies the changes in such a text that are newer than the known ones.
    pub(crate) fn merge(&self, text: &[u8]) {
        let Some(cluster) = &self.cluster else {
            return;
        };
        let configured = Configured {
            at_start: self.configured,
            latest: *lock(&self.reloaded),
        };
        let mut is_news = false;
        self.update_always(|users| {
            let mut records = lock(&cluster.records);
            let names = records.merge(text);
            is_news = !names.is_empty();
            for name in &names {
                records.apply(name, users, configured);
            }
            // A command from before its start does not open a node that was started with a password.
            let started_ms =
                (cluster.started_boot_ms).saturating_add_signed(self.host.unix_offset_ms());
            let stamp = records.stamp(b"default");
            if names.contains(&b"default"[..]) && stamp.is_some_and(|(ms, _)| ms < started_ms) {
                demand(configured.latest, users);
            }
        });
        if is_news {
            cluster.save(&self.host);
        }
    }

    fn record_changes(&self, before: &Users, after: &Users, unix_ms: u64, grants_configured: bool) {
        if let Some(cluster) = &self.cluster {
            let author = Author {
                node: cluster.own,
                configured: self.configured,
                grants_configured,
                is_cut_off: cluster.is_cut_off.load(Ordering::Relaxed),
                records_revocations: cluster.records_revocations.load(Ordering::Relaxed),
                unix_ms,
            };
            if lock(&cluster.records).note(before, after, author) {
                cluster.own_changes.fetch_add(1, Ordering::Relaxed);
                cluster.save(&self.host);
            }
        }
    }
}

impl ClusterUsers {
    fn save(&self, host: &Arc<dyn Host>) {
        // The lock is kept, so that the file gets the texts in their order.
        let records = lock(&self.records);
        self.file.save(records.texts(usize::MAX).concat(), host);
    }
}

/// Gives the default user the configured password if the file gives it none.
fn demand(password: Option<Password>, users: &mut Users) {
    if password.is_some() && users.default_user().takes_any_password() {
        users.set_default_password(password);
    }
}

/// The system's text for an error, without its number.
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error")
        .next()
        .unwrap_or_default()
        .to_owned()
}
