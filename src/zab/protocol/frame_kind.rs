//! The kinds of frame between servers: the byte that starts each, who handles it, and how it is
//! ordered on its link. A number is never reused. docs/internals/peer-protocol.md gives the fields.

/// The part of a server that decodes and handles a kind of frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// As a `ZabMessage`.
    Zab,
    /// As a `SequencerMessage`.
    Sequencer,
    /// As a `DigestMessage`, because it owns the tree.
    Pipeline,
    /// Status queries, and the wrapping of other frames. They reach no state machine.
    Link,
}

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

/// Defines [`FrameKind`] from lines `Name = byte, Owner, Priority;`.
macro_rules! declare_kinds {
    ($($name:ident = $byte:literal, $owner:ident, $priority:ident;)*) => {
        /// The first byte of a frame, after its length.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum FrameKind {
            $($name = $byte,)*
        }

        impl FrameKind {
            #[inline]
            pub fn of(byte: u8) -> Option<FrameKind> {
                match byte {
                    $($byte => Some(FrameKind::$name),)*
                    _ => None,
                }
            }

            #[inline]
            pub fn owner(self) -> Owner {
                match self {
                    $(FrameKind::$name => Owner::$owner,)*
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
    PreVote = 1, Zab, Ordered;
    PreVoteReply = 2, Zab, Ordered;
    NewEpoch = 3, Zab, Ordered;
    AckEpoch = 4, Zab, Ordered;
    SyncStart = 5, Zab, Ordered;
    NeedSnapshot = 6, Zab, Ordered;
    SnapshotWanted = 7, Zab, Ordered;
    SnapshotChunk = 8, Zab, Bulk;
    Append = 9, Zab, Bulk;
    Ack = 10, Zab, Urgent;
    StepDown = 14, Zab, Ordered;
    Admitted = 15, Zab, Ordered;
    Watermarks = 16, Zab, Urgent;
    RepairRequest = 17, Zab, Bulk;
    RepairResponse = 18, Zab, Bulk;
    RelayOffer = 19, Zab, Ordered;
    RelayedBy = 20, Zab, Ordered;
    LargeRequest = 41, Zab, Urgent;
    LeaderPriority = 43, Zab, Bulk;

    Touch = 11, Sequencer, Urgent;
    Forward = 12, Sequencer, Bulk;
    Response = 13, Sequencer, Urgent;
    ServerList = 21, Sequencer, Bulk;
    MemoryLimits = 29, Sequencer, Bulk;
    LeaseRequest = 44, Sequencer, Urgent;
    LeaseGrant = 45, Sequencer, Urgent;
    // Bulk, so that it does not overtake the requests that it withdraws.
    Withdraw = 46, Sequencer, Bulk;
    Withdrawn = 47, Sequencer, Bulk;

    DigestQuery = 30, Pipeline, Bulk;
    DigestReply = 31, Pipeline, Bulk;

    StatusQuery = 22, Link, Bulk;
    StatusResponse = 23, Link, Bulk;
    Fragment = 40, Link, Bulk;
    Bundle = 42, Link, Bulk;
}
