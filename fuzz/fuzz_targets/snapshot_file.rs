//! Reads the input as a snapshot file, which must yield chunks or an error. The checksums are
//! corrected if the first byte is even.
#![no_main]

use falconer_fuzz::{history, sums};
use falconer_log::disk::Disk;
use falconer_log::snapshot;
use falconer_log::testing::disk::SimDisk;
use falconer_wire::zxid::Zxid;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((how, data)) = data.split_first() else {
        return;
    };
    let mut bytes = data.to_vec();
    if how % 2 == 0 {
        sums::snapshot(&mut bytes);
    }
    let disk = SimDisk::new(1);
    let name = snapshot::file_name(Zxid(7));
    let file = disk.create(&name).expect("no fault");
    disk.write_at(&file, 0, &bytes).expect("no fault");
    let mut payload = 0;
    let read = snapshot::read(
        &disk,
        &name,
        history::CLUSTER,
        |chunk| payload += chunk.len(),
        |_| (),
    );
    assert!(payload <= bytes.len());
    if let Ok(pointer) = read {
        assert_eq!(pointer.bytes, bytes.len() as u64);
    }
});
