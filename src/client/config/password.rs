//! Passwords that do not print, and the check that a file keeps them from other users.

use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// File mode bits for users other than the owner and the group.
const OTHERS: u32 = 0o007;

/// A password, or other text that may contain one. It is empty if there is none. It has no
/// `Display`, and `Debug` omits it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "(none)" } else { "(set)" })
    }
}

impl From<String> for Password {
    fn from(text: String) -> Password {
        Password(text)
    }
}

/// Whether users other than the owner and the group have any permission on `file`.
pub fn is_open(file: &Path) -> bool {
    std::fs::metadata(file).is_ok_and(|about| about.permissions().mode() & OTHERS != 0)
}
