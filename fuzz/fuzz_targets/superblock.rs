//! Splits the input into superblock copies. The bits of the first byte select the copies whose
//! checksums are corrected.
#![no_main]

use falconer_fuzz::sums;
use falconer_log::disk::Disk;
use falconer_log::superblock::{COPIES, FILES, Superblock};
use falconer_log::testing::disk::SimDisk;
use falconer_wire::limits::BLOCK_BYTES;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((how, data)) = data.split_first() else {
        return;
    };
    let all = FILES.len() * COPIES;
    let mut copies = vec![0; all * BLOCK_BYTES];
    let piece = (data.len() / all).clamp(1, BLOCK_BYTES);
    for (copy, bytes) in data.chunks(piece).take(all).enumerate() {
        let block = &mut copies[copy * BLOCK_BYTES..(copy + 1) * BLOCK_BYTES];
        block[..bytes.len()].copy_from_slice(bytes);
        if how >> copy & 1 == 1 {
            sums::superblock(block);
        }
    }
    let disk = SimDisk::new(1);
    for (name, bytes) in FILES.iter().zip(copies.chunks(COPIES * BLOCK_BYTES)) {
        let handle = disk.create(name).expect("no fault");
        disk.write_at(&handle, 0, bytes).expect("no fault");
    }
    if let Ok(Some((superblock, spare))) = Superblock::read(&disk) {
        if superblock.sequence == u64::MAX {
            return; // No real server reaches this sequence number, and it has no successor.
        }
        superblock
            .successor()
            .write(&disk, spare)
            .expect("no fault");
        assert_eq!(
            Superblock::read(&disk).map(|found| found.map(|f| f.0)),
            Ok(Some(superblock.successor()))
        );
    }
});
