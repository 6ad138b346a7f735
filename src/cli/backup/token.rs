//! Reads a server's admin token.
//!
//! A local listener can name any data directory, so the token in it is sent only if the kernel
//! confirms that the listener is the server of that directory.

use std::cell::RefCell;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::net::{IpAddr, SocketAddr};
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
    let mut found = Vec::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .flat_map(File::open)
    {
        // The kernel lists listening sockets first.
        let sockets = BufReader::new(table)
            .lines()
            .skip(1)
            .map_while(|line| parse_listener(&line.ok()?));
        for (local, socket) in sockets.filter(|(local, _)| local.port() == address.port()) {
            let covers = local.ip().is_unspecified() && (local.is_ipv6() || address.is_ipv4());
            if covers || local.ip().to_canonical() == address.ip().to_canonical() {
                found.push(socket);
            }
        }
    }
    found
}

/// Parses a line of `/proc/net/tcp` or `tcp6`, where an address is a sequence of 32-bit words in
/// native byte order.
fn parse_listener(line: &str) -> Option<(SocketAddr, ListeningSocket)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, _, LISTEN, _, _, _, uid, _, inode, ..] = fields[..] else {
        return None;
    };
    let (words, port) = local.split_once(':')?;
    let word = |at: usize| {
        u32::from_str_radix(words.get(at..at + 8)?, 16)
            .ok()
            .map(u32::to_ne_bytes)
    };
    let bytes = (0..words.len())
        .step_by(8)
        .map(word)
        .collect::<Option<Vec<_>>>()?
        .concat();
    let ip = <[u8; 4]>::try_from(&bytes[..])
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from))
        .ok()?;
    let socket = ListeningSocket {
        uid: uid.parse().ok()?,
        inode: inode.parse().ok()?,
    };
    Some((
        SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?),
        socket,
    ))
}

/// Returns true if the socket belongs to a process that does not have `lock` open, such as a
/// tunnel. A process that is not visible, as from a sidecar container, is judged by its user alone.
fn is_foreign(socket: &ListeningSocket, lock: &fs::Metadata) -> bool {
    let name = PathBuf::from(format!("socket:[{}]", socket.inode));
    let is_lock = |descriptor: &Path| {
        fs::metadata(descriptor)
            .is_ok_and(|file| (file.dev(), file.ino()) == (lock.dev(), lock.ino()))
    };
    let entries = |dir: &Path| {
        fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect::<Vec<_>>()
    };
    let mut processes = entries(Path::new("/proc"))
        .into_iter()
        .map(|process| entries(&process.join("fd")));
    let holder = processes.find(|descriptors| {
        descriptors
            .iter()
            .any(|descriptor| fs::read_link(descriptor).is_ok_and(|to| to == name))
    });
    holder.is_some_and(|descriptors| !descriptors.iter().any(|descriptor| is_lock(descriptor)))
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
