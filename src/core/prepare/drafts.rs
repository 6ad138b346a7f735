//! Multis that shards validate in parallel, with optimistic concurrency control.
//!
//! A shard validates a multi against its own view. The result is a *draft*: the encoded transaction and its overlay entries, without a zxid
//! or a time. If no node that the validation has read has changed since that view, the sequencer would reach the same result, and adopts
//! the draft. Otherwise it validates the multi itself. Only the sequencer ever rejects a write.
//!
//! ```text
//! draft   hash key u64 | operations, ephemeral weight, reads, bytes of the entries: u16 each | reads: hash u64 | entries | transaction
//! entry   exists u8 | path bytes u16 | path | the node's fields if it exists           The first reads are the paths of the entries.
//! ```

use super::lookups::{MULTI_OPS_MAX, SYSTEM_PREFIX, decode_node, encode_node};
use super::overlay::{AclView, NodeView, OverlayKey};
use super::{PrepareConfig, PrepareOutcome, Preparer, RequestContext};
use crate::acl::AuthConfig;
use crate::acl::identities::Identities;
use crate::keeper::WriteRules;
use crate::tree::owner::is_session;
use crate::tree::{TreeView, path as paths};
use falconer_wire::aligned::AlignedBuf;
use falconer_wire::archived::{self, ArchiveScratch};
use falconer_wire::request::{MultiOps, Request};
use falconer_wire::text;
use falconer_wire::txn::{Origin, Txn};
use falconer_wire::zxid::Zxid;

/// Larger multis mostly carry data, which a draft would only copy once more.
const TXN_BYTES_MAX: usize = 8 << 10;
/// Placeholders that no applied node has.
const DRAFT_ZXID: Zxid = Zxid(u64::MAX);
const DRAFT_TIME_MS: i64 = i64::MIN;

/// A shard's validator.
pub(crate) struct Drafter {
    preparer: Preparer,
    txn: AlignedBuf,
    scratch: ArchiveScratch,
    draft: Vec<u8>,
}

impl Drafter {
    pub(crate) fn new(auth: AuthConfig, rules: WriteRules) -> Drafter {
        // The other settings either reject a write here, or are checked by `Preparer::is_current`.
        let preparer = Preparer { rules, ..Preparer::new(PrepareConfig { auth, ..PrepareConfig::default() }) };
        Drafter { preparer, txn: AlignedBuf::with_capacity(TXN_BYTES_MAX), scratch: ArchiveScratch::default(), draft: Vec::new() }
    }

    /// Returns the encoded draft, or `None` if the request is left to the sequencer.
    pub(crate) fn draft(&mut self, view: &TreeView, session: i64, ids: &Identities, request: &Request<'_>) -> Option<&[u8]> {
        let Request::Multi(ops) = request else { return None };
        if ops.count > MULTI_OPS_MAX || ops.encoded_bytes() > TXN_BYTES_MAX || !ops.iter().all(|op| is_draftable(&op)) {
            return None;
        }
        self.preparer.applied(DRAFT_ZXID);
        self.preparer.overlay.key = view.hash_seed();
        let planned = self.preparer.multi(&RequestContext::new(view, session, ids, DRAFT_ZXID, DRAFT_TIME_MS), ops).ok()?;
        let outcome = PrepareOutcome::Multi(Ok(planned));
        let txn = Txn { zxid: DRAFT_ZXID, time_ms: DRAFT_TIME_MS, session, origin: Origin::default(), op: outcome.op() };
        let len = archived::write(&txn, &mut self.txn, &mut self.scratch)?;
        self.encode_overlay(ops)?;
        self.draft.extend_from_slice(&self.txn[..len]);
        Some(&self.draft)
    }

    fn encode_overlay(&mut self, ops: &MultiOps<'_>) -> Option<()> {
        let (out, overlay, mut weight) = (&mut self.draft, &self.preparer.overlay, 0);
        let checked = ops.iter().filter_map(|op| if let Request::Check { path, .. } = op { Some(overlay.key(&path).hash) } else { None });
        out.clear();
        [overlay.key, 0]
            .into_iter()
            .chain(overlay.entries().map(|(key, _)| key.hash))
            .chain(checked)
            .for_each(|word| out.extend(word.to_le_bytes()));
        let entries_at = out.len();
        for (key, node) in overlay.entries() {
            out.push(node.is_some().into());
            out.extend((key.path.len() as u16).to_le_bytes());
            out.extend_from_slice(key.path.as_bytes());
            if let Some(node) = node {
                let AclView::Interned(acl) = node.acl else { return None };
                out.extend_from_slice(encode_node(node, acl).as_flattened());
                weight = weight.max(if is_session(node.owner) { paths::weight(key.path) } else { 0 });
            }
        }
        let counts = [ops.count, weight as usize, entries_at / 8 - 2, out.len() - entries_at];
        out[8..16].copy_from_slice(counts.map(|count| (count as u16).to_le_bytes()).as_flattened());
        Some(())
    }
}

/// Returns whether validating the operation reads only its node and that node's parent.
fn is_draftable(op: &Request<'_>) -> bool {
    match op {
        Request::Create(create) | Request::Create2(create) => !create.path.starts_with(SYSTEM_PREFIX),
        Request::Delete { path, .. } | Request::SetData { path, .. } | Request::Check { path, .. } => !path.starts_with(SYSTEM_PREFIX),
        _ => false,
    }
}

pub(crate) struct Draft<'a> {
    as_of: Zxid,
    hash_key: u64,
    operations: u16,
    /// The largest weight of an ephemeral node among the entries, or 0.
    ephemeral_weight: u16,
    reads: &'a [[u8; 8]],
    entries: &'a [u8],
    txn: &'a [u8],
}

impl<'a> Draft<'a> {
    /// Returns `None` if `bytes` is empty.
    #[inline]
    pub(super) fn decode(bytes: &'a [u8], as_of: Zxid) -> Option<Draft<'a>> {
        let (header, rest) = bytes.split_first_chunk::<16>()?;
        let [operations, ephemeral_weight, reads, entry_bytes] = [4, 5, 6, 7].map(|at| u16::from_le_bytes(header.as_chunks().0[at]));
        let (reads, rest) = rest.split_at(8 * usize::from(reads));
        let (entries, txn) = rest.split_at(entry_bytes.into());
        let hash_key = u64::from_le_bytes(header.as_chunks().0[0]);
        Some(Draft { as_of, hash_key, operations, ephemeral_weight, reads: reads.as_chunks().0, entries, txn })
    }

    pub(crate) fn operations(&self) -> u64 {
        self.operations.into()
    }

    fn reads(&self) -> impl Iterator<Item = u64> {
        self.reads.iter().copied().map(u64::from_le_bytes)
    }
}

impl Preparer {
    /// Returns true only if validating the session's multi now would have the draft's result.
    #[inline(never)]
    pub(crate) fn is_current(&mut self, draft: &Draft<'_>, state: &TreeView, session: i64) -> bool {
        self.overlay.applied_changes.start(state.applied());
        let weight = draft.ephemeral_weight.into();
        draft.hash_key == self.overlay.key
            && !self.enforces_quotas(state)
            && draft.reads().all(|hash| self.overlay.is_unchanged_since(hash, draft.as_of))
            && (weight == 0 || !self.exceeds_ephemeral_limit(state, session, draft.operations.into(), weight))
    }

    /// Records a [current](Preparer::is_current) draft in the overlay, and returns its transaction.
    #[inline(never)]
    pub(crate) fn adopt<'a>(&mut self, draft: &Draft<'a>, zxid: Zxid, time_ms: i64) -> &'a [u8] {
        falconer_wire::mark!("multi validated by its shard");
        let (mut rest, stamped_ms) = (draft.entries, |ms| if ms == DRAFT_TIME_MS { time_ms } else { ms });
        let stamped = |own| if own == DRAFT_ZXID { zxid } else { own };
        for hash in draft.reads() {
            let Some((&[exists, ref len @ ..], after)) = rest.split_first_chunk::<3>() else { break };
            let path;
            (path, rest) = after.split_at(u16::from_le_bytes(*len).into());
            let node = (exists == 1).then(|| {
                let fields;
                (fields, rest) = rest.split_first_chunk().expect("an existing node has its fields");
                let node = decode_node(fields);
                let [czxid, mzxid, pzxid] = [node.czxid, node.mzxid, node.pzxid].map(stamped);
                NodeView { czxid, mzxid, pzxid, ctime_ms: stamped_ms(node.ctime_ms), mtime_ms: stamped_ms(node.mtime_ms), ..node }
            });
            self.overlay.set_keyed(OverlayKey { path: text::of(path).expect("paths are UTF-8"), hash }, zxid, node);
        }
        draft.txn
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::TreeState;
    use falconer_wire::batch::BatchBuilder;
    use falconer_wire::create_mode::CreateMode;
    use falconer_wire::request::{CreateRequest, OPEN_ACL};

    #[test]
    fn system_nodes_are_left_to_the_sequencer() {
        let (mut drafter, state) = (Drafter::new(AuthConfig::default(), WriteRules::default()), TreeState::new(false));
        for (path, is_drafted) in [("/", true), ("/zookeeper/config", false)] {
            let ops = MultiOps::encode_ops(&[Request::Check { path: path.into(), version: -1 }]);
            let request = Request::Multi(MultiOps::from_encoded(&ops).unwrap());
            assert_eq!(drafter.draft(&state, 7, &Identities::default(), &request).is_some(), is_drafted);
        }
    }

    #[test]
    fn adopting_a_draft_equals_validating_its_multi() {
        let create = |path: &'static str, mode| Request::Create(CreateRequest { path: path.into(), data: None, acl: OPEN_ACL, mode });
        let ops = MultiOps::encode_ops(&[
            create("/a", CreateMode::Persistent),
            create("/a/", CreateMode::EphemeralSequential),
            Request::SetData { path: "/".into(), data: Some(b"data"), version: 0 },
            Request::Delete { path: "/a/0000000000".into(), version: 0 },
        ]);
        let (request, state, ids) = (Request::Multi(MultiOps::from_encoded(&ops).unwrap()), TreeState::new(false), Identities::default());
        let mut drafter = Drafter::new(AuthConfig::default(), WriteRules::default());
        let draft = Draft::decode(drafter.draft(&state, 7, &ids, &request).unwrap(), state.applied()).unwrap();
        let (zxid, origin) = (Zxid::new(1, 2), Origin { conn: 3, sequence: 4, boot: 5, server: 6, shard: 7 });
        let ([mut adopting, mut validating], mut batches) = <([Preparer; 2], [BatchBuilder; 2])>::default();
        assert!(adopting.is_current(&draft, &state, 7));
        batches[0].push_encoded(adopting.adopt(&draft, zxid, 99), zxid, 99, &origin).unwrap();
        let outcome = validating.decide(&RequestContext::new(&state, 7, &ids, zxid, 99), &request);
        batches[1].push(&Txn { zxid, time_ms: 99, session: 7, origin, op: outcome.op() }).unwrap();
        let [adopted, validated] = batches.map(|mut batch| batch.close(1, Zxid::ZERO, 0, AlignedBuf::with_capacity(0)));
        assert_eq!(adopted.bytes(), validated.bytes());
        let [adopted, validated] = [&adopting, &validating].map(|own| own.overlay.entries().map(|(key, node)| (key.path, key.hash, node)));
        assert!(adopted.eq(validated));

        let other_key = Preparer::new(PrepareConfig { hash_key: 1, ..PrepareConfig::default() });
        let mut at_limit = Preparer::default();
        at_limit.rules.ephemeral_weight_max = 0;
        assert_eq!([adopting, other_key, at_limit].map(|mut preparer| preparer.is_current(&draft, &state, 7)), [false; 3]);
    }
}
