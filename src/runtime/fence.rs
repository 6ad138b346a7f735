//! Stops a server for good once `falconer recover --supersede` has replaced its ensemble.
//!
//! The server learns of that from an authenticated peer. It records its own cluster id in the file
//! `superseded` and exits. It then exits at startup while its data has that id, so a quarantine
//! lifts the fence, and so does deleting the file.

use crate::data_dir::FileDisk;
use crate::lifecycle::EXIT_CORRUPT;
use crate::logging;
use falconer_log::disk::{Disk, Errno};
use std::sync::{Arc, Mutex};

const FILE: &str = "superseded";

pub(crate) struct Fence {
    /// Locked by the first thread that meets the new ensemble, until the process exits.
    disk: Mutex<Arc<FileDisk>>,
}

impl Fence {
    pub(crate) fn new(disk: Arc<FileDisk>) -> Fence {
        Fence {
            disk: Mutex::new(disk),
        }
    }

    /// Records that the ensemble of `peer` has superseded `cluster`, and exits.
    pub(crate) fn close(&self, cluster: u128, peer: u16) -> ! {
        let disk = self.disk.lock().expect("lock is not poisoned");
        tracing::error!(peer, "this peer's ensemble has superseded this server's");
        if let Err(error) = write_record(&disk, cluster) {
            tracing::error!(
                path = %disk.path(FILE),
                %error,
                "cannot record the fence; keep this server from starting again"
            );
        }
        exit(&disk)
    }
}

/// Exits if the data, which has the id `cluster`, is fenced. Deletes the record of any other data.
pub(crate) fn check(disk: &FileDisk, cluster: Option<u128>) {
    let Ok(recorded) = disk.data_dir().read(FILE) else {
        return;
    };
    // A crash can leave the record empty.
    if cluster.is_some_and(|cluster| recorded.is_empty() || recorded == record(cluster)) {
        exit(disk);
    }
    lift(disk);
}

/// Deletes any record. Call when the server no longer has the data.
pub(crate) fn lift(disk: &FileDisk) {
    if let Err(error) = disk.remove(FILE) {
        tracing::warn!(
            path = %disk.path(FILE),
            %error,
            "cannot delete the fence of data that this server no longer has"
        );
    }
}

fn record(cluster: u128) -> Vec<u8> {
    format!("{cluster:032x}\n").into_bytes()
}

fn write_record(disk: &FileDisk, cluster: u128) -> Result<(), Errno> {
    let file = disk.create(FILE)?;
    disk.write_at(&file, 0, &record(cluster))?;
    disk.sync(&file)?;
    disk.sync_names()
}

fn exit(disk: &FileDisk) -> ! {
    logging::announce_fatal(format_args!(
        "`falconer recover --supersede` \
         has replaced this ensemble, so this server must not serve its data. To join the new \
         ensemble, run `mkdir {}` and start the server. To keep this ensemble instead, stop the \
         new one and delete {}",
        falconer_wire::shell::quote(disk.path("damaged")),
        disk.path(FILE)
    ));
    std::process::exit(EXIT_CORRUPT.into())
}
