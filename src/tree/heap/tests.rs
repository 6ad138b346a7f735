//! Tests of the heap's raw memory handling. They are small enough to run under Miri.

use super::*;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// What a client could store to make a stale handle look like a large object: the header, an
/// address and a length.
const FORGED: [u64; 3] = [1 << LEN_BITS | LARGE as u64, 0x1000, 8];

fn is_refused(access: impl FnOnce()) -> bool {
    catch_unwind(AssertUnwindSafe(access)).is_err()
}

/// Returns the handles of freed objects that filled two chunks, which are now unassigned.
fn stale_handles(heap: &mut Heap) -> Vec<HeapHandle> {
    let mut objects: Vec<_> = (0..3 * DESCRIPTOR / 400).map(|_| heap.alloc(399)).collect();
    for object in &objects {
        heap.words_mut(*object).fill(FORGED[0]);
    }
    objects.truncate(2 * (DESCRIPTOR / 400));
    for object in &objects {
        heap.retire(*object);
    }
    heap.free_recent();
    objects
}

#[test]
fn versions_keep_their_objects_while_the_writer_copies_and_frees() {
    let mut heap = Heap::new();
    let mut objects = [1, 32, SMALL_WORDS - 1, SMALL_WORDS].map(|words| heap.alloc(words));
    let mut readers = Vec::new();
    for version in 1..6 {
        for object in &mut objects {
            *object = heap.make_mut(*object);
            heap.words_mut(*object)[0] = version;
        }
        readers.push((version, heap.publish(), objects));
        readers.retain(|(held, ..)| held % 2 == 1);
    }
    drop(heap);
    for (version, reader, objects) in readers {
        assert_eq!(
            objects.map(|object| reader.mem().words(object)[0]),
            [version; 4]
        );
    }
}

#[test]
fn a_splice_keeps_the_bytes_around_the_gap() {
    let mut heap = Heap::new();
    let mut object = heap.alloc_holding(1, 0, b"abcdefgh");
    for words in [1, 40, SMALL_WORDS, 1] {
        object = heap.splice(object, 8, 2..4, 2, words);
        bytes_mut(heap.words_mut(object))[2..4].copy_from_slice(b"XY");
        assert_eq!(&bytes(heap.mem().words(object))[..8], b"abXYefgh");
    }
    assert!(is_refused(|| _ = heap.pair(object, object)));
}

#[test]
fn a_published_object_cannot_be_written() {
    let mut heap = Heap::new();
    let object = heap.alloc(32);
    let _reader = heap.publish();
    assert!(is_refused(|| _ = heap.words_mut(object)));
    assert!(is_refused(|| _ = heap.log_tail_mut(object, 0)));
}

#[test]
fn a_log_grows_while_its_start_is_borrowed() {
    let mut heap = Heap::new();
    let log = heap.alloc(LOG_WORDS);
    heap.log_tail_mut(log, 0)[0] = 1;
    let reader = heap.publish();
    let start = reader.mem().log(log, 1);

    heap.log_tail_mut(log, 1).fill(2);

    assert_eq!(start, [1]);
    assert_eq!(heap.mem().log(log, 3), [1, 2, 2]);
    assert!(is_refused(|| _ = heap.mem().log(log, LOG_WORDS + 1)));
}

#[test]
fn a_handle_outside_the_heap_is_refused() {
    let heap = Heap::new();
    for handle in [
        0,
        1,
        CHUNK_WORDS,
        STEP_CHUNKS * CHUNK_WORDS - 1,
        1 << 35,
        usize::MAX,
    ] {
        assert!(
            is_refused(|| _ = heap.mem().words(HeapHandle(handle as u64))),
            "{handle}"
        );
    }
}

#[test]
#[cfg_attr(asan, ignore = "the sanitizer aborts at the first stale handle")]
fn a_handle_into_a_released_chunk_is_refused() {
    let mut heap = Heap::new();
    let stale = stale_handles(&mut heap);
    heap.release_spare();
    assert!(
        stale
            .into_iter()
            .all(|handle| is_refused(|| _ = heap.mem().words(handle))
                && is_refused(|| heap.retire(handle)))
    );
}

#[test]
#[cfg_attr(asan, ignore = "the sanitizer aborts at the first stale handle")]
fn data_in_a_resized_chunk_is_never_taken_for_an_address() {
    let mut heap = Heap::new();
    let stale = stale_handles(&mut heap);
    let live: Vec<_> = (0..2 * (DESCRIPTOR / 304))
        .map(|_| heap.alloc(303))
        .collect();
    for object in &live {
        heap.words_mut(*object).as_chunks_mut().0.fill(FORGED);
    }
    let forged: Vec<_> = stale
        .into_iter()
        .filter(|handle| heap.mem().header(*handle) == FORGED[0])
        .collect();
    assert!(!forged.is_empty());
    assert!(
        forged
            .into_iter()
            .all(|handle| is_refused(|| _ = heap.mem().words(handle))
                && is_refused(|| _ = heap.words_mut(handle)))
    );
}

#[test]
#[cfg_attr(asan, ignore = "the sanitizer aborts at the first stale handle")]
fn old_data_in_a_chunk_for_large_objects_is_never_taken_for_an_address() {
    let mut heap = Heap::new();
    stale_handles(&mut heap);
    let large = heap.alloc_large(1);
    assert!(
        (1..500).all(|offset| is_refused(|| _ = heap.mem().words(HeapHandle(large.0 + offset))))
    );
    heap.retire(large);
    assert!(is_refused(|| _ = heap.mem().words(large)) && is_refused(|| heap.chunks.free(large)));
}

#[test]
#[cfg_attr(
    not(debug_assertions),
    ignore = "release builds check only that the access stays within the heap"
)]
fn a_handle_into_an_object_is_refused() {
    let mut heap = Heap::new();
    let object = heap.alloc(LOG_WORDS);
    let header = heap.mem().header(object);
    heap.words_mut(object).fill(header);
    let inside = HeapHandle(object.0 + 1);
    assert!(
        is_refused(|| _ = heap.mem().words(inside)) && is_refused(|| _ = heap.mem().log(inside, 1))
    );
    assert!(is_refused(|| _ = heap.log_tail_mut(inside, 0)) && is_refused(|| heap.retire(inside)));
}
