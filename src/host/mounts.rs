//! The file systems that are mounted for this process.

use procfs::process::MountInfo;
use std::fs;
use std::path::Path;

/// The kernel's escapes in a path. The backslash is last, so that it starts no further escape.
const ESCAPES: [(&str, &str); 4] = [
    (r"\040", " "),
    (r"\011", "\t"),
    (r"\012", "\n"),
    (r"\134", r"\"),
];

/// Returns the mount that holds `path`, which must exist.
pub fn mount_of(path: &Path) -> Option<MountInfo> {
    innermost(all(), &path.canonicalize().ok()?)
}

pub(crate) fn all() -> Vec<MountInfo> {
    parse(&fs::read("/proc/self/mountinfo").unwrap_or_default())
}

/// `Process::mountinfo` leaves the escapes in, and fails if any path on the host is not UTF-8.
pub(crate) fn parse(mountinfo: &[u8]) -> Vec<MountInfo> {
    let text = String::from_utf8_lossy(mountinfo);
    let unescaped = |mount: MountInfo| MountInfo {
        root: unescape(&mount.root),
        mount_point: unescape(&mount.mount_point.to_string_lossy()).into(),
        ..mount
    };
    let mounts = text.lines().flat_map(MountInfo::from_line);
    mounts.map(unescaped).collect()
}

fn unescape(path: &str) -> String {
    let replace = |path: String, (escape, character)| path.replace(escape, character);
    ESCAPES.into_iter().fold(path.to_owned(), replace)
}

fn innermost(mounts: Vec<MountInfo>, path: &Path) -> Option<MountInfo> {
    // Of several mounts at one point, the last hides the others.
    mounts
        .into_iter()
        .filter(|mount| path.starts_with(&mount.mount_point))
        .max_by_key(|mount| mount.mount_point.as_os_str().len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_and_latest_mount_holds_a_path_whatever_the_names_are() {
        let mounts = parse(
            b"1 0 8:1 / / rw - ext4 /dev/a rw\n\
              2 1 8:2 / /caf\xe9 rw - vfat /dev/b rw\n\
              3 1 8:3 / /my\\040disk rw - xfs /dev/c rw\n\
              4 3 0:9 / /my\\040disk rw - tmpfs  rw\n\
              5 1 8:4 / /my rw shared:2 - btrfs /dev/d rw\n\
              6 1 8:5 / /a\\134040b rw - zfs pool rw\n",
        );
        let file_system = |path| innermost(mounts.clone(), Path::new(path)).unwrap().fs_type;
        assert_eq!(
            ["/my disk/x", "/my/x", "/mine", r"/a\040b"].map(file_system),
            ["tmpfs", "btrfs", "ext4", "zfs"]
        );
    }
}
