//! `falconer recover --from-this-server`: creates a new ensemble from one server after a majority is permanently lost.
//!
//! The new directory gets the server's whole log, committed or not, and a membership of this server alone. It has a new cluster id, so the
//! other old servers are rejected until they are wiped. The old directory is not modified.

use crate::new_data_dir::{EPOCH_JUMP, NewDataDir, NewDataDirError, apply, random};
use falconer_core::log::recovery::RecoveredLog;
use falconer_core::pipeline::{LoadError, load_state};
use falconer_core::tree::TreeState;
use falconer_runtime::hash_seed;
use falconer_runtime::os::files::{FileDisk, FilesError};
use falconer_wire::batch::LogPosition;
use falconer_wire::members::{IDS, Member, Members};
use falconer_wire::txn::Op;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// ZooKeeper's conventional peer port.
const PEER_PORT: u16 = 2888;

#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    #[error(transparent)]
    Files(#[from] FilesError),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Begin(#[from] NewDataDirError),
    #[error("this server is standalone and can start without other servers")]
    Alone,
    #[error("the data does not record this server's id: write the id (1 to 254) to {} and run the command again", .0.display())]
    NoServerId(PathBuf),
    #[error("{0}")]
    System(String),
}

/// Creates the data directory `new` from the data `found` on `old`, whose data directory is `old_dir`. Returns instructions for the user.
pub fn start_over(old: &FileDisk, old_dir: &Path, found: &RecoveredLog, new: &Path) -> Result<String, SurvivorError> {
    let mut state = load_state(old, found, found.tail.zxid, hash_seed(), |_| ())?;
    let list = state.members().and_then(|text| Members::parse(text).ok()).ok_or(SurvivorError::Alone)?;
    let server = server_id(found, old_dir)?;
    // The server may never have been added to the membership. Any address will do then, since no peer connects to it.
    let own = list.get(server).cloned().unwrap_or_else(|| Member::new(server, "localhost".into(), PEER_PORT));
    set_sole_member(&mut state, own);
    let disk = FileDisk::open(new, new)?;
    let random = || random().map_err(NewDataDirError::Random);
    let position = LogPosition { zxid: state.applied(), chain: random()? };
    let epoch = found.superblock.promised_epoch.saturating_add(EPOCH_JUMP);
    NewDataDir { server: server.into(), cluster: random()?, position, epoch }.store_state(&disk, &mut state)?;
    // A zoo.cfg does not contain the server id, so write `myid` as ZooKeeper expects.
    std::fs::write(new.join("myid"), format!("{server}\n"))
        .map_err(|error| SurvivorError::System(format!("{}: {error}", new.display())))?;
    Ok(summary(server, found, new))
}

/// Returns the id in the superblock, or else the one in `myid`. A server that began standalone without an id keeps id 0 in its superblock
/// after it joins an ensemble.
fn server_id(found: &RecoveredLog, dir: &Path) -> Result<u16, SurvivorError> {
    let file = dir.join("myid");
    let stored = u16::try_from(found.superblock.server).ok().filter(|id| IDS.contains(id));
    let from_file = || std::fs::read_to_string(&file).ok()?.trim().parse::<u16>().ok().filter(|id| IDS.contains(id));
    stored.or_else(from_file).ok_or(SurvivorError::NoServerId(file))
}

/// Replaces the membership with `own` as the only voter.
fn set_sole_member(state: &mut TreeState, own: Member) {
    let zxid = state.applied().next();
    let own = Member { observer: false, weight: 1, group: 0, ..own };
    let list = Members::new(vec![own], zxid.0).expect("one voter is enough").to_string();
    let time_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
    apply(state, time_ms, Op::Members { text: &list });
}

fn summary(server: u16, found: &RecoveredLog, new: &Path) -> String {
    let (last, committed, new) = (found.tail.zxid, found.committed, new.display());
    let unsure =
        if last > committed { format!(" (transactions after {committed} may never have been acknowledged)") } else { String::new() };
    let lost = match found.missing() {
        Some(zxid) => format!("Other servers acknowledged transactions up to {zxid}: those after {last} are lost."),
        None => "Any writes acknowledged without this server are lost; it has no record of such writes.".into(),
    };
    format!(
        "{new} contains all data of server {server}, up to zxid {last}{unsure}.\n\
         {lost}\n\
         1. Start server {server} with --data-dir {new}. It runs as a single-server ensemble.\n\
         2. Start every other server with an empty data directory.\n\
         3. Add each of them: falconer members add N=HOST:PORT:PORT;CLIENTPORT"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use falconer_core::log::AckWatermark;
    use falconer_wire::zxid::Zxid;

    #[test]
    fn what_the_others_had_is_said() {
        let mut found = RecoveredLog::nothing(7, 2, LogPosition { zxid: Zxid::new(3, 9), chain: 1 });
        assert!(summary(2, &found, Path::new("new")).contains("no record of such writes"));
        found.superblock.seen[1] = AckWatermark { server: 1, incarnation: 5, zxid: Zxid::new(3, 12) };
        let said = summary(2, &found, Path::new("new"));
        assert!(said.contains("up to 0x30000000c: those after 0x300000009 are lost"), "{said}");
    }

    #[test]
    fn a_server_that_began_without_an_id_takes_it_from_myid() {
        let dir = tempfile::tempdir().unwrap();
        let id =
            |stored| server_id(&RecoveredLog::nothing(7, stored, LogPosition::default()), dir.path()).map_err(|error| error.to_string());
        assert!(id(0).unwrap_err().contains("myid and run the command again"));
        for bad in ["0", "255", "x"] {
            std::fs::write(dir.path().join("myid"), bad).unwrap();
            assert!(id(0).is_err(), "{bad}");
        }
        std::fs::write(dir.path().join("myid"), "3\n").unwrap();
        assert_eq!((id(0), id(2)), (Ok(3), Ok(2)));
    }
}
