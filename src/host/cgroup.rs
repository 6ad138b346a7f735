//! Finds the memory limit and the cpuset of this process's control group, in version 1 or 2 of the
//! hierarchy.

use crate::cpu_list::parse_cpu_list;
use crate::mounts;
use procfs::ProcessCGroup;
use procfs::process::{MountInfo, Process};
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the lowest memory limit of this process's cgroup and its ancestors, if there is one.
pub fn memory_limit() -> Option<u64> {
    Hierarchies::of_this_process().memory_limit()
}

/// The entries of `memory.stat` that the kernel cannot drop, in versions 1 and 2. The lists of
/// anonymous pages include tmpfs and shared memory.
const UNRECLAIMABLE_V1: &[&str] = &[
    "total_active_anon",
    "total_inactive_anon",
    "total_unevictable",
];
const UNRECLAIMABLE_V2: &[&str] = &[
    "active_anon",
    "inactive_anon",
    "unevictable",
    "sock",
    "slab_unreclaimable",
    "kernel_stack",
    "pagetables",
];

/// This process's cgroup and its ancestors, as far as they limit its memory.
pub(crate) struct LimitingGroups {
    limit_files: Vec<PathBuf>,
}

impl LimitingGroups {
    /// Finds those whose limit is below `machine_bytes`.
    pub(crate) fn find(machine_bytes: u64) -> LimitingGroups {
        LimitingGroups::below(machine_bytes, &Hierarchies::of_this_process())
    }

    fn below(machine_bytes: u64, hierarchies: &Hierarchies) -> LimitingGroups {
        let limit_files = hierarchies
            .files(&MEMORY)
            .filter(|file| read_limit(file).is_some_and(|bytes| bytes < machine_bytes))
            .collect();
        LimitingGroups { limit_files }
    }

    /// Returns the least that the processes of any group leave of its limit.
    pub(crate) fn available_bytes(&self) -> Option<u64> {
        let available = |limit_file: &PathBuf| {
            let names = if limit_file.ends_with("memory.limit_in_bytes") {
                UNRECLAIMABLE_V1
            } else {
                UNRECLAIMABLE_V2
            };

            let stat = fs::read_to_string(limit_file.with_file_name("memory.stat")).ok()?;
            let used_bytes = stat
                .lines()
                .filter_map(|line| line.split_once(' '))
                .filter(|(name, _)| names.contains(name))
                .filter_map(|(_, bytes)| bytes.parse::<u64>().ok())
                .sum();
            Some(read_limit(limit_file)?.saturating_sub(used_bytes))
        };
        self.limit_files.iter().filter_map(available).min()
    }
}

fn read_limit(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// The socket buffers that count towards a cgroup's memory limit. In version 1, none do.
pub struct SocketMemory {
    stat_file: PathBuf,
}

impl SocketMemory {
    /// Finds the statistics of this process's cgroup, if it is of version 2.
    pub fn find() -> Option<SocketMemory> {
        SocketMemory::nearest(&Hierarchies::of_this_process())
    }

    fn nearest(hierarchies: &Hierarchies) -> Option<SocketMemory> {
        hierarchies
            .files(&MEMORY_STAT)
            .find(|file| file.exists())
            .map(|stat_file| SocketMemory { stat_file })
    }

    /// Returns their present size, or 0 if the kernel does not report it.
    pub fn bytes(&self) -> u64 {
        let text = fs::read_to_string(&self.stat_file).unwrap_or_default();
        text.lines()
            .find_map(|line| line.strip_prefix("sock ")?.parse().ok())
            .unwrap_or(0)
    }
}

/// Returns the CPUs to which this process's cgroup confines it.
pub fn cpuset() -> Option<Vec<usize>> {
    Hierarchies::of_this_process().nearest_list(&CPUSET)
}

/// Returns the NUMA nodes on which this process's cgroup lets it allocate memory.
pub(crate) fn memory_nodes() -> Option<Vec<usize>> {
    Hierarchies::of_this_process().nearest_list(&MEMORY_NODES)
}

/// A controller's name, and its files in versions 1 and 2.
struct Controller {
    name: &'static str,
    files: [&'static [&'static str]; 2],
}

// Above memory.high the kernel throttles the process so hard that it is as good as dead.
const MEMORY: Controller = Controller {
    name: "memory",
    files: [&["memory.limit_in_bytes"], &["memory.max", "memory.high"]],
};
const MEMORY_STAT: Controller = Controller {
    name: "memory",
    files: [&[], &["memory.stat"]],
};
const CPUSET: Controller = Controller {
    name: "cpuset",
    files: [&["cpuset.effective_cpus"], &["cpuset.cpus.effective"]],
};
const MEMORY_NODES: Controller = Controller {
    name: "cpuset",
    files: [&["cpuset.effective_mems"], &["cpuset.mems.effective"]],
};

/// A process's group in each hierarchy, and the mounts that may show it.
struct Hierarchies {
    groups: Vec<ProcessCGroup>,
    mounts: Vec<MountInfo>,
}

impl Hierarchies {
    fn of_this_process() -> Hierarchies {
        let groups = Process::myself().and_then(|process| process.cgroups());
        Hierarchies {
            groups: groups.map(|groups| groups.0).unwrap_or_default(),
            mounts: mounts::all(),
        }
    }

    fn memory_limit(&self) -> Option<u64> {
        // Without a limit, version 2 reports "max" and version 1 a huge number.
        let files = self.files(&MEMORY);
        files.filter_map(|file| read_limit(&file)).min()
    }

    fn nearest_list(&self, controller: &Controller) -> Option<Vec<usize>> {
        self.files(controller)
            .find_map(|file| parse_cpu_list(&fs::read_to_string(file).ok()?))
    }

    /// Returns the controller's files, from the process's group upwards.
    fn files(&self, controller: &Controller) -> impl Iterator<Item = PathBuf> {
        self.mounts
            .iter()
            .filter_map(|mount| self.files_below(mount, controller))
            .flatten()
    }

    fn files_below(&self, mount: &MountInfo, controller: &Controller) -> Option<Vec<PathBuf>> {
        let mut groups = self.groups.iter();
        let has_controller =
            |group: &&ProcessCGroup| group.controllers.iter().any(|name| name == controller.name);
        let (group, names) = match mount.fs_type.as_str() {
            "cgroup" if mount.super_options.contains_key(controller.name) => {
                (groups.find(has_controller)?, controller.files[0])
            }
            "cgroup2" => (
                groups.find(|group| group.hierarchy == 0)?,
                controller.files[1],
            ),
            _ => return None,
        };

        // A container may have only its own group mounted.
        let below_root = Path::new(&group.pathname).strip_prefix(&mount.root).ok()?;
        let dir = mount.mount_point.join(below_root);
        let files = dir
            .ancestors()
            .take_while(|dir| dir.starts_with(&mount.mount_point))
            .flat_map(|dir| names.iter().map(|name| dir.join(name)));
        Some(files.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use procfs::{FromBufRead, ProcessCGroups};

    fn hierarchies(groups: &str, mountinfo: &str) -> Hierarchies {
        Hierarchies {
            groups: ProcessCGroups::from_buf_read(groups.as_bytes()).unwrap().0,
            mounts: mounts::parse(mountinfo.as_bytes()),
        }
    }

    fn lowest_limit(groups: &str, mountinfo: &str) -> Option<u64> {
        hierarchies(groups, mountinfo).memory_limit()
    }

    #[test]
    fn finds_the_lowest_limit_in_either_version() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            ("one/memory.limit_in_bytes", "900"),
            (
                "one/memory.stat",
                "active_anon 5\ntotal_active_anon 700\ntotal_inactive_anon 50",
            ),
            ("one/pod/memory.limit_in_bytes", "500"),
            (
                "one/pod/memory.stat",
                "total_inactive_anon 100\ntotal_inactive_file 400",
            ),
            (
                "one/pod/server/memory.limit_in_bytes",
                "9223372036854771712",
            ),
            ("two/cpuset.cpus.effective", "0-7"),
            ("two/pod/cpuset.cpus.effective", "2-3"),
            ("two/pod/memory.max", "700"),
            (
                "two/pod/memory.stat",
                "anon 500\nsock 90\nshmem 60\nactive_anon 560\nactive_file 50",
            ),
            ("two/pod/server/memory.max", "max"),
            ("two/pod/server/memory.stat", "anon 400\nsock 80\nshmem 0"),
            ("two/pod/throttled/memory.high", "300"),
        ];
        for (name, limit) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{limit}\n")).unwrap();
        }
        let at = dir.path().display();
        let one = |root: &str| {
            format!("30 25 0:26 {root} {at}/one rw shared:9 - cgroup cgroup rw,cpu,memory\n")
        };
        let two = format!("31 25 0:27 / {at}/two rw - cgroup2 cgroup2 rw\n");
        assert_eq!(
            lowest_limit("4:cpu,memory:/pod/server\n0::/\n", &(one("/") + &two)),
            Some(500)
        );
        assert_eq!(
            lowest_limit("4:cpu,memory:/docker/1f\n", &one("/docker/1f")),
            Some(900)
        );
        // systemd escapes a dash in a unit's name, and mountinfo escapes that backslash.
        assert_eq!(
            lowest_limit("4:cpu,memory:/a\\x2db/pod\n", &one("/a\\134x2db")),
            Some(500)
        );
        assert_eq!(lowest_limit("0::/pod/server\n", &two), Some(700));
        assert_eq!(lowest_limit("0::/pod/throttled\n", &two), Some(300));
        assert_eq!(lowest_limit("0::/\n", &two), None);

        let server = hierarchies("0::/pod/server\n", &two);
        assert_eq!(server.nearest_list(&CPUSET), Some(vec![2, 3]));
        let sockets = SocketMemory::nearest(&server).unwrap();
        assert_eq!(sockets.bytes(), 80);

        // The fullest group counts, although another has a lower limit.
        let available = |groups, mounts: &str| {
            LimitingGroups::below(1000, &hierarchies(groups, mounts)).available_bytes()
        };
        assert_eq!(
            available("4:cpu,memory:/pod/server\n", &one("/")),
            Some(150)
        );
        assert_eq!(available("0::/pod/server\n", &two), Some(50));
        assert_eq!(available("0::/\n", &two), None);
    }
}
