//! Writes the leader's name and epoch to the node of an election. Other programs may keep their own
//! data there, because their recipes use only the children.

use crate::connection::ClientConnection;
use crate::error::CliError;
use falconer_host::escape::Escaped;
use falconer_runtime::logging::stderr_line;
use falconer_wire::code::Code;
use falconer_wire::record::Stat;
use falconer_wire::request::Request;
use std::net::IpAddr;

/// Replaces an earlier announcement in `election`, while the leader's node `own` exists.
pub(super) fn announce(
    connection: &mut ClientConnection,
    election: &str,
    own: &str,
    announcement: &str,
) -> Result<(), CliError> {
    let full_path = connection.full_path(election);
    loop {
        let read = Request::GetData {
            path: full_path.as_str().into(),
            watch: false,
        };
        let reply = connection.call(&read, election)?;
        let (data, stat) = reply.reply().data_and_stat()?;
        if !is_replaceable(data.unwrap_or_default(), &stat) {
            let path = Escaped(election);
            stderr_line!(
                "{path} holds other data, so the leader's name is not written there until it is emptied"
            );
            return Ok(());
        }

        // The check keeps a deposed leader from announcing itself.
        let check = Request::Check {
            path: connection.full_path(own).into(),
            version: 0,
        };
        let set = Request::SetData {
            path: full_path.as_str().into(),
            data: Some(announcement.as_bytes()),
            version: stat.version,
        };
        match connection.transaction(&[check, set])? {
            None => return Ok(()),
            Some((0, Code::NO_NODE)) => return Err(CliError::Lost),
            Some((1, Code::BAD_VERSION)) => {}
            Some((_, code)) => {
                let path = election.into();
                return Err(CliError::Refused { code, path });
            }
        }
    }
}

/// Whether the data is empty, a default or an announcement.
fn is_replaceable(data: &[u8], stat: &Stat) -> bool {
    let Ok(text) = str::from_utf8(data) else {
        return false;
    };
    // Curator stores its host's address in a node that is created without data.
    let is_default = stat.version == 0 && text.parse::<IpAddr>().is_ok();
    let epoch = text.rsplit_once(' ').map(|(_, epoch)| epoch.parse::<i64>());
    // An epoch is the zxid of a child, which was created before the announcement.
    let is_announcement =
        matches!(epoch, Some(Ok(epoch)) if (stat.czxid..stat.mzxid).contains(&epoch));
    text.is_empty() || is_default || is_announcement
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_announcement_is_replaced() {
        let stat = Stat {
            czxid: 10,
            mzxid: 20,
            ..Stat::default()
        };
        for text in ["", "10.0.0.1", "anna 15", "anna b 19"] {
            assert!(is_replaceable(text.as_bytes(), &stat), "{text}");
        }
        for text in ["replicas 3", "{\"a\": 15}", "15", "updated 1799485200000"] {
            assert!(!is_replaceable(text.as_bytes(), &stat), "{text}");
        }
    }
}
