//! The server list in a simulated server's configuration file, which an operator may edit.

use crate::request::ReconfigSpec;
use falconer_wire::members::{Member, Members};
use serde::{Deserialize, Serialize};

/// The peer port of a server that has moved. The others use the one in [`ReconfigSpec::line`].
pub(crate) const MOVED_PORT: u16 = 3;

/// A list of the voters 1 to `voters`, followed by `observers`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SimServerList {
    pub voters: u16,
    pub observers: u16,
    /// The servers up to this id have new addresses.
    pub moved: u16,
}

impl SimServerList {
    pub(crate) fn has(&self, server: u16) -> bool {
        server <= self.voters + self.observers
    }

    /// Returns the line of `server` as the other servers have it.
    pub(crate) fn line(&self, server: u16) -> Member {
        let line = ReconfigSpec::line(server, server > self.voters);
        let member = Member::parse(
            &server.to_string(),
            line.split_once('=').expect("a line has a key").1,
        )
        .expect("the line is valid");
        if server <= self.moved {
            Member {
                peer_port: MOVED_PORT,
                ..member
            }
        } else {
            member
        }
    }

    /// Returns the list. The line of `wildcard`, if any, has the host `0.0.0.0`.
    pub(crate) fn members(&self, wildcard: Option<u16>) -> Members {
        let line = |server| match self.line(server) {
            line if wildcard == Some(server) => Member {
                host: "0.0.0.0".into(),
                ..line
            },
            line => line,
        };
        Members::new((1..=self.voters + self.observers).map(line).collect(), 0)
            .expect("the membership is valid")
    }
}
