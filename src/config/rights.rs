//! The rights that HTTP routes, AdminServer commands and four-letter commands require.
//! `docs/security.md` lists every route and command with its right, and a test compares that table
//! with the code.

/// What a caller needs in order to use a route or command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Right {
    /// Nothing. Over HTTP, probes have reserved capacity and accept any host name.
    Probe,
    /// Nothing. While authentication is enforced, only operators see the names of top-level nodes
    /// in metrics.
    Metrics,
    /// Nothing. The response contains neither node data nor paths.
    Status,
    /// Nothing, but browsers cannot use it across origins. It changes only statistics.
    Reset,
    /// The response contains paths. While authentication is enforced, it needs an operator or a
    /// whitelist that names the command. Over HTTP, a caller sees only the paths that it may read.
    Paths,
    /// The node's ACL must allow everyone to read it, and authentication must not be enforced. A
    /// caller on another host also needs a certificate, or `admin.anonymous_reads`. Otherwise it
    /// needs an operator.
    Read,
    /// An operator, or a caller that the client port would serve. ACLs decide what it receives. A
    /// caller on another host needs credentials, or `admin.anonymous_reads`.
    Client,
    /// A caller that is not a browser. It must be an operator, unless it is on the server's host
    /// and authentication is not enforced.
    Local,
    /// An operator. For a four-letter command, a whitelist as for `Paths`.
    Operator,
    /// An operator, and `admin.snapshot_enabled`.
    Backup,
    /// An operator, and `admin.restore_enabled`.
    Restore,
}
