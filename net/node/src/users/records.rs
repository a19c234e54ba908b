//! The latest change of each of the cluster's users. The newest one wins, at all nodes alike.
//!
//! A record has the whole user. A node without a quorum may have missed a change, so its edits that keep all
//! passwords count as made just after the record that it knows.
//!
//! Revoked [logins](super::logins) are left out of any record. A record whose passwords are all revoked loses to any other,
//! since its author has missed the passwords that replaced them.
//!
//! As text, for other nodes and the disk:
//! ```text
//! MILLISECONDS NODE user NAME RULES... [configured]
//! MILLISECONDS NODE deleted NAME
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fulmar_cluster::NodeId;
use fulmar_commands::acl::{Configured, Password, User, Users};

use super::logins::Logins;

/// The most deleted users that are remembered, so that an older record does not bring them back.
const DELETED_MAX: usize = 10_000;

/// When a user was changed, by the wall clock, and by which node. Later is greater.
pub(super) type Stamp = (u64, u64);

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UserRecords {
    users: BTreeMap<Box<[u8]>, Record>,
    logins: Logins,
}

#[derive(Debug, PartialEq, Eq)]
struct Record {
    stamp: Stamp,
    /// `user NAME RULES`; `None`: deleted.
    line: Option<Vec<u8>>,
}

/// The node that makes a change, and when.
#[derive(Clone, Copy)]
pub(crate) struct Author {
    pub(crate) node: NodeId,
    /// The password that it was started with.
    pub(crate) configured: Option<Password>,
    /// The change names that password, and so means to make it valid.
    pub(crate) grants_configured: bool,
    /// It is a member without a quorum.
    pub(crate) is_cut_off: bool,
    /// All members can undo a revocation.
    pub(crate) records_revocations: bool,
    pub(crate) unix_ms: u64,
}

impl UserRecords {
    /// Records this node's changes; true if there are any.
    pub(crate) fn note(&mut self, before: &Users, after: &Users, author: Author) -> bool {
        let configured = author.configured;
        let is_replaced = configured.is_some_and(|password| {
            before.default_user().passwords().contains(&password) && self.has_replaced(password)
        });
        let is_new = |user: &&Arc<User>| before.get(user.name()).is_none();
        let names = before.iter().chain(after.iter().filter(is_new));
        let mut is_changed = false;
        for name in names.map(|user| user.name()) {
            let edit = before.get(name).zip(after.get(name));
            if edit.is_some_and(|(old, new)| Arc::ptr_eq(old, new)) {
                continue;
            }
            let line =
                after.shared_line(name, configured, is_replaced && !author.grants_configured);
            let old_line = before.shared_line(name, configured, is_replaced);
            if old_line == line {
                continue;
            }
            self.note_logins(name, (old_line.as_deref(), line.as_deref()), author);
            let mut unix_ms = author.unix_ms;
            if author.is_cut_off && edit.is_some_and(|(old, new)| new.keeps_passwords_of(old)) {
                let name = name.escape_ascii();
                tracing::warn!(
                    "the user {name} was edited without a quorum; this edit is lost if the other nodes have changed that user meanwhile"
                );
                unix_ms = 0;
            }
            // Later than the record that it replaces, even if the clocks disagree.
            let earlier = self.users.get(name).map_or(0, |record| record.stamp.0 + 1);
            let stamp = (unix_ms.max(earlier), author.node.0);
            self.users.insert(name.into(), Record { stamp, line });
            is_changed = true;
        }
        self.forget_some();
        is_changed
    }

    fn note_logins(
        &mut self,
        name: &[u8],
        (old, new): (Option<&[u8]>, Option<&[u8]>),
        author: Author,
    ) {
        let [old, new] = [old, new].map(|line| {
            let rules = line.into_iter().flat_map(Users::line_logins);
            BTreeSet::from_iter(rules.filter_map(|(_, login)| login))
        });
        let stamp = (author.unix_ms, author.node.0);
        for login in old.difference(&new).filter(|_| author.records_revocations) {
            self.logins.set(name, login, true, stamp);
        }
        for login in new {
            if self.logins.is_revoked(name, login) {
                self.logins.set(name, login, false, stamp);
            }
        }
    }

    /// Of two records for a user, the one with the greater rank counts.
    fn rank(&self, name: &[u8], record: &Record) -> (bool, Stamp) {
        let rules = record.line.iter().flat_map(|line| Users::line_logins(line));
        let mut passwords = rules
            .filter_map(|(_, login)| login)
            .filter(|&login| login != b"on")
            .peekable();
        let is_usable =
            passwords.peek().is_none() || !passwords.all(|one| self.logins.is_revoked(name, one));
        (is_usable, record.stamp)
    }

    /// A user's line without the revoked logins; `None` if there is no record, or the user is deleted.
    fn line(&self, name: &[u8]) -> Option<Vec<u8>> {
        let rules = Users::line_logins(self.users.get(name)?.line.as_ref()?);
        let kept =
            rules.filter(|(_, login)| !login.is_some_and(|one| self.logins.is_revoked(name, one)));
        Some(Vec::from_iter(kept.map(|(rule, _)| rule)).join(&b' '))
    }

    /// Whether a text consists of whole records. One that is cut short could give a user more rights.
    pub(crate) fn is_intact(text: &[u8]) -> bool {
        let mut lines = text.split_inclusive(|&byte| byte == b'\n');
        lines.all(|line| line.strip_suffix(b"\n").and_then(parse).is_some())
    }

    /// Takes the newer records from a text, and returns the names of their users.
    pub(crate) fn merge(&mut self, text: &[u8]) -> BTreeSet<Box<[u8]>> {
        let mut changed = BTreeSet::new();
        let records = text.split(|&byte| byte == b'\n').filter_map(parse);
        let (logins, users): (Vec<_>, Vec<_>) = records.partition(|(name, _)| name.contains(&b' '));
        for (words, Record { stamp, .. }) in logins {
            if self.logins.merge(words, stamp) {
                changed.extend(words.split(|&byte| byte == b' ').next().map(Box::from));
            }
        }
        for (name, record) in users {
            let known = self.users.get(name);
            if known.is_none_or(|known| self.rank(name, known) < self.rank(name, &record)) {
                changed.insert(name.into());
                self.users.insert(name.into(), record);
            }
        }
        self.forget_some();
        changed
    }

    /// Whether a change of the default user has left out this configured password.
    pub(crate) fn has_replaced(&self, configured: Password) -> bool {
        (self.line(b"default")).is_some_and(|line| !Users::line_grants(&line, configured))
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let entries = self.users.iter().map(|(name, record)| {
            size_of::<(Box<[u8]>, Record)>() + name.len() + record.line.as_ref().map_or(0, Vec::len)
        });
        entries.sum::<usize>() + self.logins.heap_bytes()
    }

    pub(crate) fn stamp(&self, name: &[u8]) -> Option<Stamp> {
        self.users.get(name).map(|record| record.stamp)
    }

    /// Applies a user's record.
    pub(crate) fn apply(&self, name: &[u8], users: &mut Users, configured: Configured) {
        match self.line(name) {
            Some(line) => users.adopt(&line, configured),
            None if self.users.contains_key(name) => _ = users.delete(name),
            None => {}
        }
    }

    /// All records, in texts of at most `bytes_max`. A longer record is left out.
    pub(crate) fn texts(&self, bytes_max: usize) -> Vec<Vec<u8>> {
        let mut texts = vec![Vec::new()];
        let deleted = |name: &[u8]| [b"deleted ", name].concat();
        let logins = (self.logins.changes()).map(|(words, stamp)| (deleted(&words), stamp));
        let users = (self.users.iter()).map(|(name, record)| {
            (
                record.line.clone().unwrap_or_else(|| deleted(name)),
                record.stamp,
            )
        });
        for (line, (ms, node)) in logins.chain(users) {
            let entry = [format!("{ms} {node:016x} ").as_bytes(), &line, b"\n"].concat();
            if entry.len() > bytes_max {
                tracing::warn!("an ACL user has too many rules to be sent to other nodes");
                continue;
            }
            if texts
                .last()
                .is_some_and(|text| text.len() + entry.len() > bytes_max)
            {
                texts.push(Vec::new());
            }
            texts.last_mut().expect("there is one").extend(entry);
        }
        texts
    }

    fn forget_some(&mut self) {
        self.logins.forget_oldest();
        let deleted = self.users.values().filter(|record| record.line.is_none());
        let mut stamps = Vec::from_iter(deleted.map(|record| record.stamp));
        if let excess @ 1.. = stamps.len().saturating_sub(DELETED_MAX) {
            let oldest = *stamps.select_nth_unstable(excess).1;
            (self.users).retain(|_, record| record.line.is_some() || record.stamp >= oldest);
        }
    }
}

fn parse(line: &[u8]) -> Option<(&[u8], Record)> {
    let mut words = line.splitn(4, |&byte| byte == b' ');
    let number = |text: Option<&[u8]>, radix| {
        let text = std::str::from_utf8(text?).ok()?;
        u64::from_str_radix(text, radix).ok()
    };
    let stamp = (number(words.next(), 10)?, number(words.next(), 16)?);
    let (kind, rest) = (words.next()?, words.next()?);
    match kind {
        b"user" => {
            let name = rest.split(|&byte| byte == b' ').next()?;
            let line = Some([b"user ", rest].concat());
            Some((name, Record { stamp, line }))
        }
        b"deleted" => Some((rest, Record { stamp, line: None })),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use fulmar_cluster::NodeId;
    use fulmar_commands::acl::{Configured, Password, Users};

    use super::{Author, DELETED_MAX, UserRecords};

    #[derive(Default)]
    struct Node {
        users: Users,
        records: UserRecords,
        configured: Option<Password>,
        is_cut_off: bool,
    }

    impl Node {
        fn with_password(text: &str) -> Self {
            let mut node = Self {
                configured: Some(Password::new(text.as_bytes())),
                ..Self::default()
            };
            node.start();
            node
        }

        fn start(&mut self) {
            self.users
                .add_default_password(self.configured.expect("a password"));
        }

        fn accepts(&self, name: &str, password: &str) -> bool {
            self.users
                .authenticate(name.as_bytes(), password.as_bytes())
                .is_some()
        }

        fn change(&mut self, own: u64, unix_ms: u64, change: impl FnOnce(&mut Users)) {
            let before = self.users.clone();
            change(&mut self.users);
            let author = Author {
                node: NodeId(own),
                configured: self.configured,
                grants_configured: false,
                is_cut_off: self.is_cut_off,
                records_revocations: true,
                unix_ms,
            };
            assert!(self.records.note(&before, &self.users, author));
        }

        fn hear(&mut self, other: &Self) {
            for text in other.records.texts(300) {
                for name in self.records.merge(&text) {
                    self.records.apply(
                        &name,
                        &mut self.users,
                        Configured {
                            at_start: self.configured,
                            latest: self.configured,
                        },
                    );
                }
            }
        }

        fn lines(&self) -> Vec<String> {
            let lines = self.users.iter().map(|user| user.line());
            lines
                .map(|line| String::from_utf8(line).expect("ASCII"))
                .collect()
        }
    }

    fn set(name: &'static str, rule: &'static str) -> impl FnOnce(&mut Users) {
        move |users| {
            let rules = Vec::from_iter(rule.split(' ').map(str::as_bytes));
            users.set(name.as_bytes(), &rules).expect("rules");
        }
    }

    #[test]
    fn the_newest_change_counts_whoever_hears_whom_first() {
        let (mut one, mut two) = (Node::default(), Node::default());
        one.change(1, 100, set("ann", "+get"));
        two.change(2, 200, set("ann", "+set"));
        two.change(2, 150, set("bob", "on"));
        one.change(1, 300, set("default", "off"));
        one.hear(&two);
        two.hear(&one);
        assert_eq!(one.lines(), two.lines());
        assert_eq!(one.lines()[0], "user ann off resetchannels -@all +set");
        // This node's clock is behind, but it had seen the record that it deletes.
        one.change(1, 50, |users| assert!(users.delete(b"ann")));
        two.hear(&one);
        assert_eq!(one.lines(), two.lines());
        assert_eq!(two.lines().len(), 2);
        assert_eq!(one.records, two.records);
    }

    #[test]
    fn a_node_without_a_quorum_brings_no_revoked_password_back() {
        for (edit, valid) in [
            ("+get", Some("new")),
            (">third", Some("new")),
            ("resetpass >third", Some("third")),
            ("off", None),
        ] {
            let (mut one, mut two) = (Node::default(), Node::default());
            one.change(1, 100, set("ann", "on >old"));
            two.hear(&one);
            two.is_cut_off = true;
            one.change(1, 200, set("ann", "<old >new"));
            two.change(2, 300, set("ann", edit));
            one.hear(&two);
            two.hear(&one);
            assert_eq!(one.lines(), two.lines());
            for password in ["old", "new", "third"] {
                assert_eq!(
                    one.accepts("ann", password),
                    valid == Some(password),
                    "{edit}"
                );
            }
        }
    }

    #[test]
    fn a_revocation_outlasts_the_later_edits_of_a_node_that_missed_it() {
        let revocations: [fn(&mut Users); 3] = [
            |users| set("ann", "<old")(users),
            |users| set("ann", "off")(users),
            |users| assert!(users.delete(b"ann")),
        ];
        for revocation in revocations {
            for edits in [&["<other"][..], &["+get"], &["+get", "<other"]] {
                let (mut one, mut two) = (Node::default(), Node::default());
                one.change(1, 100, set("ann", "on >old >other"));
                two.hear(&one);
                one.change(1, 200, revocation);
                edits
                    .iter()
                    .for_each(|edit| two.change(2, 300, set("ann", edit)));
                one.hear(&two);
                two.hear(&one);
                assert_eq!(one.lines(), two.lines());
                assert!(!one.accepts("ann", "old"), "{edits:?}");
                // Its clock is behind.
                two.change(2, 150, set("ann", "on >old"));
                one.hear(&two);
                assert!(one.accepts("ann", "old"), "{edits:?}");
            }
        }
    }

    #[test]
    fn an_edit_with_only_revoked_passwords_locks_nobody_out() {
        let (mut one, mut two) = (Node::default(), Node::default());
        one.change(1, 100, set("ann", "on >first"));
        two.hear(&one);
        one.change(1, 200, set("ann", "resetpass >second"));
        one.change(1, 300, set("ann", "resetpass >third"));
        two.change(2, 400, set("ann", "resetpass >second"));
        one.hear(&two);
        two.hear(&one);
        assert_eq!(one.lines(), two.lines());
        assert!(one.accepts("ann", "third") && !one.accepts("ann", "second"));
    }

    #[test]
    fn a_revoked_password_counts_again_once_all_nodes_are_configured_with_it() {
        let [mut one, mut two] = [(); 2].map(|()| Node::with_password("first"));
        one.change(1, 100, set("default", "resetpass >second"));
        one.configured = Some(Password::new(b"second"));
        one.change(1, 200, set("default", "-keys"));
        two.hear(&one);
        let [mut one, mut two] = [one, two].map(|old| {
            let mut restarted = Node::with_password("first");
            restarted.hear(&old);
            restarted
        });
        one.change(1, 300, set("default", "+keys"));
        two.hear(&one);
        assert!(two.accepts("default", "first"));
    }

    #[test]
    fn a_revocation_without_a_quorum_beats_earlier_edits() {
        for (first, revocation) in [("on >old >new", "<old"), ("on nopass", ">new")] {
            let (mut one, mut two) = (Node::default(), Node::default());
            one.change(1, 100, set("ann", first));
            two.hear(&one);
            two.is_cut_off = true;
            one.change(1, 200, set("ann", "+get"));
            two.change(2, 300, set("ann", revocation));
            one.hear(&two);
            assert!(one.accepts("ann", "new") && !one.accepts("ann", "old"));
        }
    }

    #[test]
    fn an_edit_without_a_quorum_counts_if_there_was_no_other() {
        let (mut one, mut two) = (Node::default(), Node::default());
        one.change(1, 100, set("ann", "on >old"));
        two.hear(&one);
        two.is_cut_off = true;
        two.change(2, 300, set("ann", ">new"));
        one.hear(&two);
        assert!(one.accepts("ann", "new"));
    }

    #[test]
    fn a_replaced_password_stays_at_the_nodes_that_restart_with_it() {
        let mut nodes = [(); 3].map(|()| Node::with_password("old"));
        let [one, two, three] = &mut nodes;
        one.change(1, 100, set("default", "resetpass >new"));
        for node in [&mut *two, &mut *three] {
            node.hear(one);
            node.start();
        }
        for (unix_ms, edit) in [(200, "-keys"), (300, ">third")] {
            two.change(2, unix_ms, set("default", edit));
            one.hear(two);
            three.hear(two);
            assert!(!one.accepts("default", "old") && one.accepts("default", "new"));
            assert!(three.accepts("default", "old"));
        }
        assert!(one.accepts("default", "third"));
        // As the only password, it is meant.
        two.change(2, 400, set("default", "resetpass >old"));
        one.hear(two);
        assert!(one.accepts("default", "old"));
    }

    #[test]
    fn who_comes_back_from_the_disk_knows_them() {
        let mut node = Node::default();
        node.change(1, 100, set("ann", "+get"));
        node.change(1, 101, |users| assert!(users.delete(b"ann")));
        node.change(1, 102, set("bob", "~k*"));
        let mut again = Node::default();
        again.hear(&node);
        assert_eq!(
            (node.lines(), &node.records),
            (again.lines(), &again.records)
        );
        let nonsense = b"\nno line\n1 x user a\n5 1 other b\n7 1 user";
        assert!(again.records.merge(nonsense).is_empty());
    }

    #[test]
    fn not_all_who_are_gone_are_remembered() {
        let mut node = Node::default();
        let text: String = (0..DELETED_MAX + 5)
            .map(|number| format!("{number} 1 deleted u{number}\n"))
            .collect();
        node.records.merge(text.as_bytes());
        assert_eq!(node.records.users.len(), DELETED_MAX);
        assert!(
            !node.records.users.contains_key(&b"u4"[..])
                && node.records.users.contains_key(&b"u5"[..])
        );
    }
}
