//! The user that this process runs as.

use std::os::unix::fs::MetadataExt;

pub fn own_uid() -> Option<u32> {
    std::fs::metadata("/proc/self")
        .ok()
        .map(|about| about.uid())
}

/// Looks the user up in `/etc/passwd`.
pub fn user_name(uid: u32) -> Option<String> {
    let uid = uid.to_string();
    let passwd = std::fs::read_to_string("/etc/passwd").ok()?;
    passwd
        .lines()
        .find(|line| line.split(':').nth(2) == Some(&uid))?
        .split(':')
        .next()
        .map(str::to_owned)
}
