//! The latest change of each of the cluster's users. The newest one wins, at all nodes alike.
//!
//! As text, for other nodes and the disk, a line for each user that was ever changed:
//! ```text
//! MILLISECONDS NODE user NAME RULES... [configured]
//! MILLISECONDS NODE deleted NAME
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use fulmar_cluster::NodeId;
use fulmar_commands::acl::{Password, User, Users};

/// The most deleted users that are remembered, so that an older record does not bring them back.
const DELETED_MAX: usize = 10_000;

/// When a user was changed, by the wall clock, and by which node. Later is greater.
type Stamp = (u64, u64);

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UserRecords(BTreeMap<Box<[u8]>, Record>);

#[derive(Debug, PartialEq, Eq)]
struct Record {
    stamp: Stamp,
    /// `user NAME RULES`; `None`: deleted.
    line: Option<Vec<u8>>,
}

impl UserRecords {
    /// Records this node's changes; true if there are any. `configured` is the password that it was started with.
    pub(crate) fn note(
        &mut self,
        before: &Users,
        after: &Users,
        own: NodeId,
        configured: Option<Password>,
        unix_ms: u64,
    ) -> bool {
        let is_new = |user: &&Arc<User>| before.get(user.name()).is_none();
        let names = before.iter().chain(after.iter().filter(is_new));
        let mut is_changed = false;
        for name in names.map(|user| user.name()) {
            let is_same = match (before.get(name), after.get(name)) {
                (Some(old), Some(new)) => Arc::ptr_eq(old, new),
                _ => false,
            };
            if is_same {
                continue;
            }
            let line = after.shared_line(name, configured);
            if before.shared_line(name, configured) == line {
                continue;
            }
            // Later than the record that it replaces, even if the clocks disagree.
            let earlier = self.0.get(name).map_or(0, |record| record.stamp.0 + 1);
            let stamp = (unix_ms.max(earlier), own.0);
            self.0.insert(name.into(), Record { stamp, line });
            is_changed = true;
        }
        self.forget_some();
        is_changed
    }

    /// Takes the newer records from a text, and returns the names of their users.
    pub(crate) fn merge(&mut self, text: &[u8]) -> Vec<Box<[u8]>> {
        let mut changed = Vec::new();
        for line in text.split(|&byte| byte == b'\n') {
            let Some((name, record)) = parse(line) else {
                continue;
            };
            if self
                .0
                .get(name)
                .is_none_or(|known| known.stamp < record.stamp)
            {
                changed.push(name.into());
                self.0.insert(name.into(), record);
            }
        }
        self.forget_some();
        changed
    }

    pub(crate) fn stamp(&self, name: &[u8]) -> Option<Stamp> {
        self.0.get(name).map(|record| record.stamp)
    }

    /// Applies a user's record.
    pub(crate) fn apply(&self, name: &[u8], users: &mut Users, configured: Option<Password>) {
        match self.0.get(name).map(|record| &record.line) {
            Some(Some(line)) => users.adopt(line, configured),
            Some(None) => _ = users.delete(name),
            None => {}
        }
    }

    /// All records, in texts of at most `bytes_max`. A longer record is left out.
    pub(crate) fn texts(&self, bytes_max: usize) -> Vec<Vec<u8>> {
        let mut texts = vec![Vec::new()];
        for (name, Record { stamp, line }) in &self.0 {
            let mut entry = format!("{} {:016x} ", stamp.0, stamp.1).into_bytes();
            match line {
                Some(line) => entry.extend_from_slice(line),
                None => entry.extend_from_slice(&[b"deleted ", &**name].concat()),
            }
            entry.push(b'\n');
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
        let is_deleted = |record: &&Record| record.line.is_none();
        let excess = self
            .0
            .values()
            .filter(is_deleted)
            .count()
            .saturating_sub(DELETED_MAX);
        if excess == 0 {
            return;
        }
        let mut stamps: Vec<Stamp> = { self.0.values().filter(is_deleted) }
            .map(|record| record.stamp)
            .collect();
        stamps.sort_unstable();
        let oldest = stamps[excess];
        self.0
            .retain(|_, record| record.line.is_some() || record.stamp >= oldest);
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
    use fulmar_commands::acl::Users;

    use super::{DELETED_MAX, UserRecords};

    #[derive(Default)]
    struct Node(Users, UserRecords);

    impl Node {
        fn change(&mut self, own: u64, unix_ms: u64, change: impl FnOnce(&mut Users)) {
            let before = self.0.clone();
            change(&mut self.0);
            assert!(self.1.note(&before, &self.0, NodeId(own), None, unix_ms));
        }

        fn hear(&mut self, other: &Self) {
            for text in other.1.texts(100) {
                for name in self.1.merge(&text) {
                    self.1.apply(&name, &mut self.0, None);
                }
            }
        }

        fn lines(&self) -> Vec<String> {
            let lines = self.0.iter().map(|user| user.line());
            lines
                .map(|line| String::from_utf8(line).expect("ASCII"))
                .collect()
        }
    }

    fn set(name: &'static str, rule: &'static str) -> impl FnOnce(&mut Users) {
        move |users| {
            users
                .set(name.as_bytes(), &[rule.as_bytes()])
                .expect("a rule");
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
        assert_eq!(one.1, two.1);
    }

    #[test]
    fn who_comes_back_from_the_disk_knows_them() {
        let mut node = Node::default();
        node.change(1, 100, set("ann", "+get"));
        node.change(1, 101, |users| assert!(users.delete(b"ann")));
        node.change(1, 102, set("bob", "~k*"));
        let mut again = Node::default();
        again.hear(&node);
        assert_eq!((node.lines(), &node.1), (again.lines(), &again.1));
        assert_eq!(
            again
                .1
                .merge(b"\nno line\n1 x user a\n5 1 other b\n7 1 user"),
            Vec::<Box<[u8]>>::new()
        );
    }

    #[test]
    fn not_all_who_are_gone_are_remembered() {
        let mut node = Node::default();
        let text: String = (0..DELETED_MAX + 5)
            .map(|number| format!("{number} 1 deleted u{number}\n"))
            .collect();
        node.1.merge(text.as_bytes());
        assert_eq!(node.1.0.len(), DELETED_MAX);
        assert!(!node.1.0.contains_key(&b"u4"[..]) && node.1.0.contains_key(&b"u5"[..]));
    }
}
