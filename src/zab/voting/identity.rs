//! What a server's disk has promised, and whether its vote counts.
//!
//! Invariants: at most one promise is being written, and promised epochs never decrease.

use crate::ZabStartState;
use falconer_log::EpochPromise;
use falconer_wire::zxid::Zxid;

#[derive(Clone, Debug)]
pub(crate) struct DiskIdentity {
    id: u128,
    /// The durable promise.
    promise: EpochPromise,
    writing: Option<EpochPromise>,
    /// Set once a committed record has admitted this disk, which becomes a member when its log is
    /// durable up to this zxid.
    admitted_at: Option<Zxid>,
    replaces_corrupt_disk: bool,
    is_declared_new: bool,
}

impl DiskIdentity {
    pub(crate) fn new(start: &ZabStartState) -> DiskIdentity {
        let ZabStartState {
            disk_id: id,
            promise,
            after_damage: replaces_corrupt_disk,
            bootstraps: is_declared_new,
            ..
        } = *start;
        DiskIdentity {
            id,
            promise,
            writing: None,
            admitted_at: None,
            replaces_corrupt_disk,
            is_declared_new,
        }
    }

    pub(crate) fn id(&self) -> u128 {
        self.id
    }

    /// See [`ZabStartState::after_damage`].
    pub(crate) fn replaces_corrupt_disk(&self) -> bool {
        self.replaces_corrupt_disk
    }

    /// See [`ZabStartState::bootstraps`].
    pub(crate) fn is_declared_new(&self) -> bool {
        self.is_declared_new
    }

    pub(crate) fn promise(&self) -> EpochPromise {
        self.promise
    }

    /// Whether this disk's votes and acknowledgements count towards a quorum.
    pub(crate) fn is_member(&self) -> bool {
        self.promise.member
    }

    pub(crate) fn is_writing_promise(&self) -> bool {
        self.writing.is_some()
    }

    /// Returns the promise that is being written, or else the durable one.
    pub(crate) fn newest_promise(&self) -> EpochPromise {
        self.writing.unwrap_or(self.promise)
    }

    pub(crate) fn start_promise(&mut self, promise: EpochPromise) {
        assert!(self.writing.is_none() && promise.epoch >= self.promise.epoch);
        self.writing = Some(promise);
    }

    /// Notes that `promise` is durable, and returns the one that it replaces.
    pub(crate) fn complete_promise(&mut self, promise: EpochPromise) -> EpochPromise {
        assert_eq!(self.writing.take(), Some(promise), "one promise at a time");
        std::mem::replace(&mut self.promise, promise)
    }

    pub(crate) fn awaits_admission(&self) -> bool {
        !self.promise.member && self.admitted_at.is_none()
    }

    pub(crate) fn admit(&mut self, zxid: Zxid) {
        self.admitted_at.get_or_insert(zxid);
    }

    /// Whether the admission can be persisted now that the log is `durable` this far.
    pub(crate) fn is_admission_due(&self, durable: Zxid) -> bool {
        self.admitted_at.is_some_and(|zxid| durable >= zxid)
            && !self.promise.member
            && self.writing.is_none()
    }
}
