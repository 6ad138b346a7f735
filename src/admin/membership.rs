//! Lists the servers in the text of `/zookeeper/config`, for display and for contacting them. The
//! text may come from a ZooKeeper server, so the membership as a whole is not validated.

use falconer_wire::members::{Member, bracketed};

/// One member. Addresses are `host:port`, with IPv6 hosts in brackets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedServer {
    pub id: u16,
    /// Address for connections from other servers; the first one if there are several.
    pub peer_address: String,
    pub election_address: String,
    /// Client address, if the membership specifies one.
    pub client_address: Option<String>,
    pub is_observer: bool,
}

/// Returns the members in the order listed, skipping lines that do not describe a server.
pub fn servers(membership: &str) -> Vec<ListedServer> {
    members(membership).map(listed).collect()
}

/// Like [`servers`], but with every address of each member.
pub(super) fn members(membership: &str) -> impl Iterator<Item = Member> {
    membership.lines().filter_map(|line| {
        let (id, value) = line.strip_prefix("server.")?.split_once('=')?;
        // ZooKeeper allows a client part that has only a TLS address.
        Member::parse(id, value).or_else(|| Member::parse(id, value.split_once(';')?.0))
    })
}

/// Formats `host:port`.
pub(super) fn address(host: &str, port: u16) -> String {
    format!("{}:{port}", bracketed(host))
}

/// Returns the member's client address, if the membership gives it a client port.
pub(super) fn client_address(member: &Member) -> Option<String> {
    member
        .client_port
        .map(|port| address(member.client_address.as_deref().unwrap_or("0.0.0.0"), port))
}

fn listed(member: Member) -> ListedServer {
    ListedServer {
        id: member.id,
        peer_address: address(&member.host, member.peer_port),
        election_address: address(&member.host, member.election_port),
        client_address: client_address(&member),
        is_observer: member.observer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_membership_text_is_parsed() {
        let text = "server.1=zk1:2888:3888:participant;0.0.0.0:2181\nserver.12=[fe80::1]:2888:3888:observer\nversion=0";
        let found = servers(text);
        assert_eq!(
            (found.len(), found[0].client_address.as_deref()),
            (2, Some("0.0.0.0:2181"))
        );
        let observer = &found[1];
        assert_eq!(
            (
                observer.id,
                observer.is_observer,
                observer.client_address.as_deref()
            ),
            (12, true, None)
        );
        assert_eq!(
            (
                observer.peer_address.as_str(),
                observer.election_address.as_str()
            ),
            ("[fe80::1]:2888", "[fe80::1]:3888")
        );
    }

    #[test]
    fn a_server_with_several_addresses_is_listed_by_its_first() {
        let expected = ListedServer {
            id: 3,
            peer_address: "a:2888".into(),
            election_address: "a:3888".into(),
            client_address: Some("[::]:2181".into()),
            is_observer: true,
        };
        assert_eq!(
            servers("server.3=a:2888:3888|[fe80::1]:2889:3889:observer;[::]:2181"),
            [expected]
        );
    }

    #[test]
    fn memberships_that_only_zookeeper_allows_are_listed() {
        let text = "server.0=a:1:2\nserver.1000=b:1:2:participant;;0.0.0.0:2281\n\
                    server.2=c:1:2;2181\nserver.x=d:1:2\ngroup.1=0:2";
        let found: Vec<_> = servers(text)
            .into_iter()
            .map(|server| (server.id, server.client_address))
            .collect();
        assert_eq!(
            found,
            [(0, None), (1000, None), (2, Some("0.0.0.0:2181".into()))]
        );
    }
}
