//! The kinds of frame between servers: the byte that starts each, and how it is ordered on its
//! link. A number is never reused. docs/internals/peer-protocol.md gives the fields.

/// How a message is ordered on its link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Priority {
    /// May overtake bulk data. The receiver then sees what it would see if the bulk data had been
    /// sent later, as to a lagging learner.
    Urgent,
    Bulk,
    /// Starts or ends a role or a sync attempt, so it neither overtakes nor is overtaken.
    Ordered,
}

/// Defines [`FrameKind`] from lines `Name = byte, Priority;`.
macro_rules! declare_kinds {
    ($($name:ident = $byte:literal, $priority:ident;)*) => {
        /// The first byte of a frame, after its length.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum FrameKind {
            $($name = $byte,)*
        }

        impl FrameKind {
            pub fn of(byte: u8) -> Option<FrameKind> {
                match byte {
                    $($byte => Some(FrameKind::$name),)*
                    _ => None,
                }
            }

            pub(crate) fn priority(self) -> Priority {
                match self {
                    $(FrameKind::$name => Priority::$priority,)*
                }
            }
        }
    };
}

declare_kinds! {
    // The variants of `ZabMessage`.
    PreVote = 1, Ordered;
    PreVoteReply = 2, Ordered;
    NewEpoch = 3, Ordered;
    AckEpoch = 4, Ordered;
    SyncStart = 5, Ordered;
    NeedSnapshot = 6, Ordered;
    SnapshotWanted = 7, Ordered;
    SnapshotChunk = 8, Bulk;
    Append = 9, Bulk;
    Ack = 10, Urgent;
    Touch = 11, Urgent;
    Forward = 12, Bulk;
    Answer = 13, Urgent;
    StepDown = 14, Ordered;
    Admitted = 15, Ordered;
    Watermarks = 16, Urgent;
    RepairRequest = 17, Bulk;
    RepairResponse = 18, Bulk;
    RelayOffer = 19, Ordered;
    RelayedBy = 20, Ordered;
    // The other variants of `sequencer::PeerMessage`.
    ServerList = 21, Bulk;
    MemoryLimits = 29, Bulk;
    DigestQuery = 30, Bulk;
    DigestReply = 31, Bulk;
    LargeRequest = 41, Urgent;
    LeaderPriority = 43, Bulk;
    LeaseRequest = 44, Urgent;
    LeaseGrant = 45, Urgent;
    // Bulk, so that it does not overtake the requests that it withdraws.
    Withdraw = 46, Bulk;
    Withdrawn = 47, Bulk;
    // Frames that the link consumes: status queries, and the wrapping of other frames.
    StatusQuery = 22, Bulk;
    StatusResponse = 23, Bulk;
    Fragment = 40, Bulk;
    Bundle = 42, Bulk;
}
