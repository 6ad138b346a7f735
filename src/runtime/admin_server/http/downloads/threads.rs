//! The threads that produce downloads, and their priority.

use crate::os::sys;
use falconer_admin::web::HttpResponse;
use std::thread;

/// A view can be recalled once it takes about a third of the tree's limit. The margin covers small
/// nodes, which are larger in memory than in a snapshot.
const LARGE_TREE_DIVISOR: u64 = 8;

/// Chosen in advance, because an unprivileged thread cannot raise its priority again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ThreadPriority {
    /// Keeps the thread from slowing down clients on a busy machine.
    Lowest,
    /// That of the HTTP thread, which gets about a tenth of a contended CPU.
    Inherited,
}

impl ThreadPriority {
    /// Returns the priority for a thread that holds a view. Writes are paced until a recalled view
    /// is dropped, so its holder must not starve.
    pub(super) fn for_view(snapshot_bytes: u64, tree_bytes_max: u64) -> ThreadPriority {
        if snapshot_bytes > tree_bytes_max / LARGE_TREE_DIVISOR {
            ThreadPriority::Inherited
        } else {
            ThreadPriority::Lowest
        }
    }
}

pub(super) fn spawn(
    priority: ThreadPriority,
    work: impl FnOnce() + Send + 'static,
) -> Result<(), HttpResponse> {
    let work = move || {
        if priority == ThreadPriority::Lowest {
            sys::set_lowest_priority();
        }
        work();
    };
    let spawned = thread::Builder::new().name("backup".into()).spawn(work);
    spawned.map(drop).map_err(|error| {
        HttpResponse::text(500, format!("cannot start the backup thread: {error}\n"))
    })
}
