//! The parts of a connect string, `HOST:PORT,...[/CHROOT]`.

/// Returns the host of `HOST:PORT`.
pub fn host(server: &str) -> &str {
    let host = server
        .rsplit_once(':')
        .filter(|(host, _)| !host.contains(':') || host.ends_with(']'))
        .map_or(server, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Whether the chroot ends with a slash, which [`split_chroot`] drops. `HOST:PORT/` has no chroot.
pub fn has_trailing_slash(address: &str) -> bool {
    address
        .split_once('/')
        .is_some_and(|(_, chroot)| chroot.ends_with('/'))
}

/// Splits `HOST:PORT,...[/CHROOT]`. The chroot is empty or starts with `/`.
pub fn split_chroot(address: &str) -> (&str, &str) {
    let (servers, chroot) = address.split_at(address.find('/').unwrap_or(address.len()));
    (servers, chroot.trim_end_matches('/'))
}
