//! Reads a server's admin token.
//!
//! A local listener can name any data directory, so the token in it is sent only if the kernel
//! confirms that the listener is the server of that directory.

use procfs::net::{TcpNetEntries, TcpNetEntry};
use procfs::process::{FDInfo, FDTarget, Process, all_processes};
use procfs::{FromBufReadSI, current_system_info};
use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const TOKEN_FILE: &str = "token";
const FILE_BYTES_MAX: u64 = 4096;
/// A running server keeps this file of its data directory open.
const LOCK_FILE: &str = "lock";
/// The state `LISTEN` in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// Fails unless the file holds a token, so that the content of other files is never sent.
pub(super) fn read(file: &Path) -> io::Result<String> {
    // The file may be endless.
    let text = io::read_to_string(File::open(file)?.take(FILE_BYTES_MAX))?;
    let token = text.trim().to_owned();
    let is_token = token.len() == 64 && token.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_token {
        Ok(token)
    } else {
        Err(io::Error::other("not an admin token"))
    }
}

/// Finds the token of a server on this host.
#[derive(Default)]
pub(super) struct LocalToken {
    /// The last listeners that passed the check, and their directory. The check reads the
    /// descriptors of all processes.
    verified: RefCell<(Vec<ListeningSocket>, PathBuf)>,
}

#[derive(PartialEq)]
struct ListeningSocket {
    uid: u32,
    inode: u64,
}

impl LocalToken {
    /// Returns the token in `data_dir` if the process that listens on `address` is that directory's
    /// server.
    pub(super) fn find(&self, address: SocketAddr, data_dir: &Path) -> Option<String> {
        let file = data_dir.join(TOKEN_FILE);
        let owner = fs::symlink_metadata(&file)
            .ok()
            .filter(fs::Metadata::is_file)?
            .uid();
        let found = (listeners(address), data_dir.to_owned());
        if found.0.is_empty() || found.0.iter().any(|socket| socket.uid != owner) {
            return None;
        }
        if *self.verified.borrow() != found {
            let lock = fs::metadata(data_dir.join(LOCK_FILE)).ok()?;
            if found.0.iter().any(|socket| is_foreign(socket, &lock)) {
                return None;
            }
            self.verified.replace(found);
        }
        read(&file).ok()
    }
}

/// Returns the sockets that can accept a connection to `address`.
fn listeners(address: SocketAddr) -> Vec<ListeningSocket> {
    let accepts = |socket: &TcpNetEntry| {
        let local = socket.local_address;
        let covers = local.ip().is_unspecified() && (local.is_ipv6() || address.is_ipv4());
        let is_same = local.ip().to_canonical() == address.ip().to_canonical();
        local.port() == address.port() && (covers || is_same)
    };
    ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .filter_map(read_listeners)
        .flatten()
        .filter(accepts)
        .map(|TcpNetEntry { uid, inode, .. }| ListeningSocket { uid, inode })
        .collect()
}

/// Reads a table up to its first connection. The kernel lists the listening sockets first, and the
/// rest can be very long.
fn read_listeners(table: &str) -> Option<Vec<TcpNetEntry>> {
    let file = BufReader::new(File::open(table).ok()?);
    let mut lines = file.lines().map_while(Result::ok);
    let heading = lines.next()?;
    let listening = lines.take_while(|line| line.split_whitespace().nth(3) == Some(LISTEN));
    let text = listening.fold(heading, |text, line| text + "\n" + &line);
    let entries = TcpNetEntries::from_buf_read(text.as_bytes(), current_system_info());
    Some(entries.ok()?.0)
}

/// Returns true if the socket belongs to a process that does not have `lock` open, such as a
/// tunnel. A process that is not visible, as from a sidecar container, is judged by its user alone.
fn is_foreign(socket: &ListeningSocket, lock: &fs::Metadata) -> bool {
    let descriptors = |process: &Process| process.fd().into_iter().flatten().flatten();
    let is_socket = |descriptor: FDInfo| descriptor.target == FDTarget::Socket(socket.inode);
    let mut processes = all_processes().into_iter().flatten().flatten();
    let Some(holder) = processes.find(|process| descriptors(process).any(is_socket)) else {
        return false;
    };

    let is_lock = |descriptor: FDInfo| {
        fs::metadata(format!("/proc/{}/fd/{}", holder.pid, descriptor.fd))
            .is_ok_and(|file| (file.dev(), file.ino()) == (lock.dev(), lock.ino()))
    };
    !descriptors(&holder).any(is_lock)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn only_the_holder_of_the_lock_gets_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let token = "a".repeat(64);
        fs::write(dir.path().join(TOKEN_FILE), &token).unwrap();
        fs::write(dir.path().join(LOCK_FILE), "").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let local = LocalToken::default();
        let address = listener.local_addr().unwrap();
        assert_eq!(local.find(address, dir.path()), None);
        let _lock = File::open(dir.path().join(LOCK_FILE)).unwrap();
        assert_eq!(local.find(address, dir.path()), Some(token));
    }
}
