//! Methods under the names that they had in release 0.1.0.

use crate::admin::ServerStats;
use crate::admin::web::Page;
use crate::channel::commit_ring::CommitReader;
use crate::channel::mesh::{ByteConsumer, SlotConsumer};
use crate::os::files::{FileDisk, FilesError};
use crate::peer::driver::PeerLinkDriver;
use crate::peer::links::PeerConnector;
use crate::ring::{IoRing, ReceivedBuffer, Uring};
use falconer_auth::tls::{BadCertificate, PeerTlsSession};
use std::path::PathBuf;

falconer_core::renamed! {
    ByteConsumer::has_news(self: &Self) -> bool => has_pending;
    FileDisk::has_set_aside(self: &Self) -> bool => has_quarantine;
    FileDisk::is_half_set_aside(self: &Self) -> bool => is_quarantine_pending;
    FileDisk::is_said_to_be_new(self: &Self) -> bool => has_initialize_file;
    FileDisk::set_aside(self: &Self) -> Result<PathBuf, FilesError> => quarantine;
    IoRing::give_back(self: &mut Self, data: ReceivedBuffer) => recycle;
    Page::changes_figures(self: &Self) -> bool => resets_stats;
    PeerConnector::judge_again(self: &Self, peer: u16, channel: &PeerTlsSession) -> Result<(), BadCertificate> => reverify;
    PeerLinkDriver::has_news(self: &Self) -> bool => has_pending;
    ServerStats::why_not_ready(self: &Self) -> Option<String> => not_ready_reason;
    Uring::give_back(self: &mut Self, data: ReceivedBuffer) => recycle;
}

impl<T: Send + Sync> CommitReader<T> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `has_pending`")]
    pub fn has_news(&self) -> bool {
        self.has_pending()
    }
}

impl<T: Copy + Send> SlotConsumer<T> {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `has_pending`")]
    pub fn has_news(&self) -> bool {
        self.has_pending()
    }
}
