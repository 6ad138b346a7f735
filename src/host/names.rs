//! The names of the host and of its kernel.

use rustix::system::uname;

pub fn host_name() -> String {
    uname().nodename().to_string_lossy().into_owned()
}

/// Returns what `uname -r` prints.
pub fn kernel_release() -> String {
    uname().release().to_string_lossy().into_owned()
}
