//! Parses the ensemble's membership from the text of `/zookeeper/config`.

/// One member. Addresses are `host:port`, with IPv6 hosts in brackets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedServer {
    pub id: u16,
    /// Address for connections from other servers.
    pub peer_address: String,
    pub election_address: String,
    /// Client address, if the membership specifies one.
    pub client_address: Option<String>,
    pub is_observer: bool,
}

/// Returns the members in the order listed, skipping lines that do not describe a server.
pub fn servers(membership: &str) -> Vec<ListedServer> {
    membership.lines().filter_map(server).collect()
}

/// Parses a line such as `server.1=host:2888:3888:participant;0.0.0.0:2181`.
fn server(line: &str) -> Option<ListedServer> {
    let (id, rest) = line.strip_prefix("server.")?.split_once('=')?;
    let (peers, client) = rest.split_once(';').map_or((rest, None), |(peers, client)| (peers, Some(client)));
    let (peers, role) = peers.rsplit_once(':')?;
    let (peer_address, election_port) = peers.rsplit_once(':')?;
    let (host, _) = peer_address.rsplit_once(':')?;
    Some(ListedServer {
        id: id.parse().ok()?,
        peer_address: peer_address.into(),
        election_address: format!("{host}:{election_port}"),
        client_address: client.map(str::to_owned),
        is_observer: role == "observer",
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_read_back() {
        let text = "server.1=zk1:2888:3888:participant;0.0.0.0:2181\nserver.12=[fe80::1]:2888:3888:observer\nversion=0";
        let found = servers(text);
        assert_eq!((found.len(), found[0].client_address.as_deref()), (2, Some("0.0.0.0:2181")));
        let observer = &found[1];
        assert_eq!((observer.id, observer.is_observer, observer.client_address.as_deref()), (12, true, None));
        assert_eq!((observer.peer_address.as_str(), observer.election_address.as_str()), ("[fe80::1]:2888", "[fe80::1]:3888"));
    }
}
