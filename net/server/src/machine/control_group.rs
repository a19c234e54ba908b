//! The limits that control groups set for a process: the lowest of its own group and the groups around it.
//!
//! `/proc/self/cgroup` names the process's group in each hierarchy. `/proc/self/mountinfo` has the path at
//! which each hierarchy is mounted, and the group at which the mount begins:
//!
//! ```text
//! 0::/system.slice/fulmar.service                                 version 2 has one hierarchy
//! 4:memory:/docker/5f1c                                           version 1 has one for each controller
//!
//! 35 24 0:29 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw             all groups
//! 36 32 0:33 /docker/5f1c /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory      those of one container
//! ```
//!
//! The two versions use different file names, so all of them are read in each folder. A missing file means no
//! limit.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// The usual folders of containers and most machines. They are always read, because the mounts in `/proc` can
/// be hidden by others.
const USUAL_FOLDERS: [&str; 3] = [
    "/sys/fs/cgroup",
    "/sys/fs/cgroup/memory",
    "/sys/fs/cgroup/cpu",
];

/// The limits; `None`: there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Limits {
    pub(super) memory_bytes: Option<u64>,
    /// The CPU time as a number of CPUs.
    pub(super) cpu_quota: Option<f64>,
}

impl Limits {
    /// The limits of this process.
    pub(super) fn of_this_process() -> Self {
        // A mount point need not be UTF-8.
        let read = |path: &Path| {
            let bytes = fs::read(path).ok()?;
            Some(String::from_utf8_lossy(&bytes).into_owned())
        };
        let proc = |name: &str| read(&Path::new("/proc/self").join(name)).unwrap_or_default();
        Self::read(&folders(&proc("cgroup"), &proc("mountinfo")), read)
    }

    /// The lowest limits in the files of these folders.
    fn read(folders: &[PathBuf], read: impl Fn(&Path) -> Option<String>) -> Self {
        let memory_bytes = |folder: &PathBuf| {
            // In version 1 this has the limits of groups around it too, even if their folders are hidden.
            let stat = read(&folder.join("memory.stat")).unwrap_or_default();
            let inherited = stat
                .lines()
                .find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            ["memory.max", "memory.high", "memory.limit_in_bytes"]
                .into_iter()
                // "max" is not a number, and means no limit.
                .filter_map(|name| read(&folder.join(name))?.trim().parse().ok())
                .chain(inherited.and_then(|bytes| bytes.parse().ok()))
                .min()
        };
        let cpu_quota = |folder: &PathBuf| {
            let file = |name| read(&folder.join(name));
            let times = file("cpu.max")
                .or_else(|| Some(file("cpu.cfs_quota_us")? + " " + &file("cpu.cfs_period_us")?))?;
            let mut times = times.split_whitespace().map(str::parse::<u32>);
            // Neither "max" nor -1 can be parsed as an unsigned number.
            let (quota_us, period_us) = (times.next()?.ok()?, times.next()?.ok()?);
            (period_us > 0).then(|| f64::from(quota_us) / f64::from(period_us))
        };
        Self {
            memory_bytes: folders.iter().filter_map(memory_bytes).min(),
            cpu_quota: folders.iter().filter_map(cpu_quota).reduce(f64::min),
        }
    }
}

/// The folders of a process's groups and of all groups around them. The arguments are the texts of the two
/// files.
fn folders(cgroup: &str, mountinfo: &str) -> Vec<PathBuf> {
    let mounts: Vec<Mount> = mountinfo.lines().filter_map(Mount::parse).collect();
    let mut folders = USUAL_FOLDERS.map(PathBuf::from).to_vec();
    for line in cgroup.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else {
            continue;
        };
        let mounts = mounts.iter().filter(|mount| mount.has(controllers));
        let before = folders.len();
        folders.extend(
            mounts
                .clone()
                .filter_map(|mount| mount.folders(group))
                .flatten(),
        );
        if folders.len() == before {
            // The group's name is from another namespace. There the mount begins at the group or at one
            // around it.
            folders.extend(mounts.map(|mount| mount.point.clone()));
        }
    }
    folders
}

/// A mounted hierarchy of groups, or a part of one.
struct Mount {
    /// The group that is at `point`.
    root: PathBuf,
    point: PathBuf,
    /// The controllers of version 1, among other options; `None` for version 2.
    controllers: Option<String>,
}

impl Mount {
    /// Parses a line of mountinfo; `None` if it is another file system.
    fn parse(line: &str) -> Option<Self> {
        let (place, what) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let (root, point) = (place.next()?, place.next()?);
        let controllers = match what.split_once(' ')? {
            ("cgroup2", _) => None,
            ("cgroup", rest) => Some(rest.rsplit(' ').next()?.to_owned()),
            _ => return None,
        };
        Some(Self {
            root: unescape(root),
            point: unescape(point),
            controllers,
        })
    }

    /// Whether it has these controllers, in the form of `/proc/self/cgroup`.
    fn has(&self, controllers: &str) -> bool {
        match &self.controllers {
            None => controllers.is_empty(),
            Some(own) => own
                .split(',')
                .any(|one| controllers.split(',').any(|other| one == other)),
        }
    }

    /// The visible folders of a group and of the groups around it; `None` if the group is not visible here.
    fn folders(&self, group: &str) -> Option<Vec<PathBuf>> {
        let inside = Path::new(group).strip_prefix(&self.root).ok()?;
        // Such a group is outside of this process's namespace.
        if inside.components().any(|part| part == Component::ParentDir) {
            return None;
        }
        let folder = self.point.join(inside);
        let count = 1 + inside.components().count();
        Some(folder.ancestors().take(count).map(PathBuf::from).collect())
    }
}

/// Decodes a path of mountinfo, in which blanks and backslashes are octal numbers.
fn unescape(path: &str) -> PathBuf {
    let path = path.replace("\\040", " ").replace("\\011", "\t");
    path.replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Limits, folders};

    const GIB: u64 = 1 << 30;

    /// The limits that these files set for a process with this `cgroup` and `mountinfo` in `/proc/self`.
    fn limits(cgroup: &str, mountinfo: &str, files: &[(&str, &str)]) -> Limits {
        Limits::read(&folders(cgroup, mountinfo), |path| {
            let is_it = |(name, _): &&(&str, &str)| Path::new(name) == path;
            Some(files.iter().find(is_it)?.1.to_owned())
        })
    }

    #[test]
    fn a_hidden_parent_of_version_1_counts() {
        let files = [
            (
                "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
            (
                "/sys/fs/cgroup/memory/memory.stat",
                "rss 4096\nhierarchical_memory_limit 1073741824\nhierarchical_memsw_limit 1\n",
            ),
        ];
        assert_eq!(limits("", "", &files).memory_bytes, Some(GIB));
    }

    fn allowed(memory_bytes: u64, cpu_quota: f64) -> Limits {
        Limits {
            memory_bytes: Some(memory_bytes),
            cpu_quota: Some(cpu_quota),
        }
    }

    const VERSION_2: &str = "\
        24 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda1 rw\n\
        35 24 0:29 / /sys/fs/cgroup rw,nosuid,nodev,noexec,relatime shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";

    #[test]
    fn a_systemd_unit_has_the_limits_of_its_group() {
        let group = "/sys/fs/cgroup/system.slice/fulmar.service";
        let files = [
            (&*format!("{group}/memory.max"), "1073741824\n"),
            (&*format!("{group}/memory.high"), "max\n"),
            (&*format!("{group}/cpu.max"), "150000 100000\n"),
        ];
        let found = limits("0::/system.slice/fulmar.service\n", VERSION_2, &files);
        assert_eq!(found, allowed(GIB, 1.5));
    }

    #[test]
    fn the_least_of_the_groups_around_it_counts() {
        let files = [
            ("/sys/fs/cgroup/a/b/c/memory.max", "3221225472\n"),
            ("/sys/fs/cgroup/a/b/c/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "2147483648\n"),
            ("/sys/fs/cgroup/a/b/memory.high", "1073741824\n"),
            ("/sys/fs/cgroup/a/b/cpu.max", "400000 100000\n"),
            ("/sys/fs/cgroup/a/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/cpu.max", "100000 50000\n"),
            // The limits of other groups.
            ("/sys/fs/cgroup/a/d/memory.max", "1\n"),
            ("/sys/fs/cgroup/a/b/c/e/memory.max", "1\n"),
        ];
        assert_eq!(limits("0::/a/b/c\n", VERSION_2, &files), allowed(GIB, 2.0));
    }

    #[test]
    fn a_container_with_a_namespace_of_its_own_begins_at_its_group() {
        let mountinfo = "\
            2105 2098 0:29 / /sys/fs/cgroup ro,nosuid,nodev,noexec,relatime - cgroup2 cgroup rw\n";
        let files = [
            ("/sys/fs/cgroup/memory.max", "1073741824\n"),
            ("/sys/fs/cgroup/cpu.max", "50000 100000\n"),
        ];
        assert_eq!(limits("0::/\n", mountinfo, &files), allowed(GIB, 0.5));
        // The process was moved out of its group from outside.
        assert_eq!(
            limits("0::/../other\n", mountinfo, &files),
            allowed(GIB, 0.5)
        );
    }

    #[test]
    fn docker_with_version_1_mounts_the_groups_of_the_container() {
        let cgroup = "\
            11:cpu,cpuacct:/docker/5f1c\n\
            4:memory:/docker/5f1c/inner\n\
            1:name=systemd:/docker/5f1c\n";
        let mountinfo = "\
            711 710 0:26 /docker/5f1c /groups/cpu,cpuacct ro,relatime master:11 - cgroup cgroup rw,cpu,cpuacct\n\
            712 710 0:33 /docker/5f1c /groups/memory ro,relatime master:16 - cgroup cgroup rw,memory\n";
        let files = [
            ("/groups/cpu,cpuacct/cpu.cfs_quota_us", "250000\n"),
            ("/groups/cpu,cpuacct/cpu.cfs_period_us", "100000\n"),
            ("/groups/memory/memory.limit_in_bytes", "2147483648\n"),
            ("/groups/memory/inner/memory.limit_in_bytes", "1073741824\n"),
        ];
        assert_eq!(limits(cgroup, mountinfo, &files), allowed(GIB, 2.5));
        // The host's group names differ from the ones that the mount shows.
        let cgroup = cgroup.replace("5f1c", "77aa");
        assert_eq!(limits(&cgroup, mountinfo, &files), allowed(2 * GIB, 2.5));
    }

    #[test]
    fn a_hybrid_machine_has_its_controllers_in_version_1() {
        let cgroup = "\
            4:memory:/user.slice\n\
            1:name=systemd:/user.slice/session-1.scope\n\
            0::/user.slice/session-1.scope\n";
        let mountinfo = "\
            33 32 0:30 / /sys/fs/cgroup/unified rw shared:10 - cgroup2 cgroup2 rw\n\
            36 32 0:33 / /sys/fs/cgroup/memory rw shared:16 - cgroup cgroup rw,memory\n";
        let files = [
            (
                "/sys/fs/cgroup/memory/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
            (
                "/sys/fs/cgroup/memory/user.slice/memory.limit_in_bytes",
                "1073741824\n",
            ),
            ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1\n"),
            ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
        ];
        let expected = Limits {
            memory_bytes: Some(GIB),
            cpu_quota: None,
        };
        assert_eq!(limits(cgroup, mountinfo, &files), expected);
    }

    #[test]
    fn names_with_blanks_and_backslashes_are_found() {
        let mountinfo = r"35 24 0:29 /a\134x2db /my\040groups rw - cgroup2 cgroup2 rw";
        let files = [(r"/my groups/c/memory.max", "1073741824")];
        let found = limits(r"0::/a\x2db/c", mountinfo, &files);
        assert_eq!(found.memory_bytes, Some(GIB));
    }

    #[test]
    fn without_a_hierarchy_the_usual_folders_are_looked_at() {
        let files = [
            ("/sys/fs/cgroup/memory.max", "1073741824"),
            ("/sys/fs/cgroup/cpu.max", "50000 100000"),
        ];
        assert_eq!(limits("", "", &files), allowed(GIB, 0.5));
        assert_eq!(limits("4:memory:/a\n", "tmpfs", &files), allowed(GIB, 0.5));
        assert_eq!(limits("0::/\n", VERSION_2, &[]), Limits::default());
        let senseless = [
            ("/sys/fs/cgroup/memory.max", "-5"),
            ("/sys/fs/cgroup/cpu.max", "lots"),
        ];
        assert_eq!(limits("0::/\n", VERSION_2, &senseless), Limits::default());
    }
}
