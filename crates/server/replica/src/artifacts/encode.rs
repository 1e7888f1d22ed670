//! Erasure-codes an artifact and sends one fragment to each replica.
//!
//! The whole artifact is a file on this disk. Each stream encodes its own fragment from it, one
//! stripe at a time. So memory does not grow with the artifact, and a failed stream can start again
//! at another replica. Only the replica that stores a fragment computes its digest.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_fragments::coding::Layout;
use raftgrid_fragments::stripes::{EncodedFragment, StripesError};
use raftgrid_fragments::{FragmentReader, FragmentStore};
use raftgrid_proto::v1::Receipt;

use crate::artifacts::copies::{COPY, TrackedFragment, copy_receipt};
use crate::artifacts::priority::Priority;
use crate::artifacts::store::{ArtifactFiles, Artifacts, hedge_delay};
use crate::ports::{Attempt, AttemptProgress, CallError, FragmentSource, Peers};

/// Result of sending the fragments.
pub(crate) enum EncodeOutcome {
    /// Each fragment is durable on another replica.
    Complete(Vec<Receipt>),
    /// These replicas did not accept a fragment, and no replica is left to take their place.
    Incomplete(Vec<u64>),
}

/// A fragment that is encoded while a peer reads it.
struct OutgoingFragment {
    fragment: EncodedFragment,
    digest: Option<[u8; 32]>,
}

impl FragmentSource for OutgoingFragment {
    fn total_bytes(&self) -> u64 {
        self.fragment.total_bytes()
    }

    fn digest(&self) -> Option<[u8; 32]> {
        self.digest
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        self.fragment.read_at(offset, buffer).map_err(stripes_error)
    }
}

pub(crate) fn stripes_error(error: StripesError) -> CallError {
    match error {
        StripesError::Source { cause, .. } | StripesError::Target(cause) => CallError::from(cause),
        StripesError::Coding(error) => CallError::Internal(error.to_string()),
    }
}

/// An artifact that is being encoded. Its fragments are stored in parallel.
struct Encoding {
    /// Id of this replica.
    node: u64,
    store: FragmentStore,
    peers: Arc<dyn Peers>,
    whole: Arc<FragmentReader>,
    layout: Layout,
    files: ArtifactFiles,
    priority: Priority,
    /// By fragment, for those that are durable.
    receipts: Mutex<BTreeMap<usize, Receipt>>,
}

impl Encoding {
    /// Makes a fragment durable on `node`, and records its receipt. Blocks.
    fn store(&self, fragment: usize, node: u64, steps: &AttemptProgress) -> Result<(), CallError> {
        let is_copy = self.layout.coding().is_copies();
        let bytes = self.layout.fragment_bytes();
        let artifact_id = self.files.artifact_id;
        let number = self.files.number(if is_copy { COPY } else { fragment as u32 });
        let known = is_copy.then(|| self.whole.digest());
        let mut encoded = EncodedFragment::new(self.whole.clone(), self.layout, fragment);
        let digest = if node == self.node {
            let mut writer = self.store.create_to_keep(bytes)?.for_fragment(known.as_ref());
            encoded.write_to(&mut writer).map_err(stripes_error)?;
            let digest = writer.finish(Some(bytes), known.as_ref().map(|digest| &digest[..]))?;
            self.store.keep(writer, artifact_id, number)?;
            digest
        } else {
            let data = OutgoingFragment { fragment: encoded, digest: known };
            self.peers.put_fragment(
                node,
                artifact_id,
                number,
                &mut TrackedFragment { data, steps, priority: &self.priority },
            )?
        };
        let receipt = if is_copy {
            copy_receipt(node, digest)
        } else {
            fragment_receipt(node, fragment as u32, digest, bytes)
        };
        self.receipts.lock().insert(fragment, receipt);
        Ok(())
    }
}

impl Artifacts {
    /// Makes fragment `i` of `whole` durable on `nodes[i]`. If a node does not accept its fragment,
    /// one of the nodes after the last fragment takes it. With plain copies, all fragments are
    /// equal. Blocks.
    pub(crate) fn encode(
        &self,
        whole: &Arc<FragmentReader>,
        layout: Layout,
        files: ArtifactFiles,
        nodes: &[u64],
        priority: Priority,
    ) -> Result<EncodeOutcome, CallError> {
        let fragments = layout.coding().fragments();
        let (chosen, substitutes) = nodes.split_at(fragments.min(nodes.len()));
        let encoding = Arc::new(Encoding {
            node: self.node,
            store: self.files.clone(),
            peers: self.peers.clone(),
            whole: whole.clone(),
            layout,
            files,
            priority,
            receipts: Mutex::default(),
        });
        let mut refused = self.store_fragments(&encoding, chosen, 0..fragments)?;
        let missing: Vec<usize> = (0..fragments)
            .filter(|fragment| !encoding.receipts.lock().contains_key(fragment))
            .collect();
        if !missing.is_empty() && missing.len() <= substitutes.len() {
            refused.extend(self.store_fragments(
                &encoding,
                &substitutes[..missing.len()],
                missing,
            )?);
        }
        let receipts = std::mem::take(&mut *encoding.receipts.lock());
        if receipts.len() < fragments {
            return Ok(EncodeOutcome::Incomplete(refused));
        }
        Ok(EncodeOutcome::Complete(receipts.into_values().collect()))
    }

    /// Gives one of `fragments` to each of `nodes`. Returns the peers that did not accept theirs.
    /// Fails if this replica can't store its own.
    fn store_fragments(
        &self,
        encoding: &Arc<Encoding>,
        nodes: &[u64],
        fragments: impl IntoIterator<Item = usize>,
    ) -> Result<Vec<u64>, CallError> {
        let fragment_of: BTreeMap<u64, usize> = nodes.iter().copied().zip(fragments).collect();
        let shared = encoding.clone();
        let attempt: Attempt =
            Arc::new(move |node, steps| shared.store(fragment_of[&node], node, steps));
        let mut refused = Vec::new();
        for (node, outcome) in self.peers.run_hedged(
            nodes,
            nodes.len(),
            hedge_delay(encoding.layout.fragment_bytes()),
            attempt,
        ) {
            if node == self.node {
                outcome?;
            } else if self.note_outcome(node, encoding.files.artifact_id, outcome).is_err() {
                refused.push(node);
            }
        }
        Ok(refused)
    }
}

/// Returns a receipt for a fragment of an erasure-coded artifact.
pub(crate) fn fragment_receipt(node: u64, fragment: u32, digest: [u8; 32], bytes: u64) -> Receipt {
    Receipt {
        node_id: node,
        fragment,
        digest: digest.to_vec(),
        fragment_bytes: bytes,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_base::SplitMix64;
    use raftgrid_fragments::coding::Coding;
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::test_fixture::{TestFixture, fragments, read_by};

    const FILES: ArtifactFiles = ArtifactFiles { artifact_id: 7, generation: 0 };

    /// Encodes `bytes` at replica 1 of four.
    fn encode(
        fixture: &TestFixture,
        bytes: &[u8],
        coding: Coding,
        nodes: &[u64],
    ) -> Result<EncodeOutcome, CallError> {
        let mut whole = fixture.nodes[&1].files.create_in_memory(bytes.len() as u64);
        whole.write(bytes).unwrap();
        whole.finish(None, None).unwrap();
        let layout = Layout::new(coding, bytes.len() as u64);
        fixture.nodes[&1].encode(
            &Arc::new(whole.reader().unwrap()),
            layout,
            FILES,
            nodes,
            Priority::Normal,
        )
    }

    #[test]
    fn each_receipt_has_the_holder_and_the_digest_of_its_fragment() {
        let fixture = TestFixture::new(4);
        let coding = Coding::new(2, 1).unwrap();
        let bytes = SplitMix64::new(1).bytes(300_001);
        // Replica 9 doesn't exist, so replica 4 takes its fragment.
        let Ok(EncodeOutcome::Complete(receipts)) = encode(&fixture, &bytes, coding, &[2, 9, 1, 4])
        else {
            panic!("the fragments are not stored")
        };
        assert_eq!(receipts.iter().map(|receipt| receipt.node_id).collect::<Vec<_>>(), [2, 4, 1]);
        for (receipt, fragment) in receipts.iter().zip(fragments(&bytes, coding)) {
            let files = &fixture.nodes[&receipt.node_id].files;
            let stored = files.open_fragment(7, FILES.number(receipt.fragment)).unwrap();
            assert!(stored.read_all().unwrap() == fragment);
            assert_eq!(receipt.digest, stored.digest());
            assert_ne!(
                receipt.digest,
                Sha256::digest(&fragment).to_vec(),
                "a table digest is enough"
            );
        }
    }

    #[test]
    fn a_wrong_fragment_with_a_matching_receipt_does_not_keep_a_replica_from_reading() {
        let coding = Coding::new(2, 1).unwrap();
        for (wrong, holder) in [1, 2, 3].into_iter().enumerate() {
            let fixture = TestFixture::new(4);
            let mut stored =
                fixture.store(7, coding, SplitMix64::new(1).bytes(300_001), &[1, 2, 3]);
            let mut bytes = fragments(&stored.bytes, coding).swap_remove(wrong);
            bytes[100] ^= 1;
            let files = &fixture.nodes[&holder].files;
            let mut writer = files.create().unwrap();
            writer.write(&bytes).unwrap();
            stored.row.mut_receipts()[wrong]
                .set_digest(writer.finish(None, None).unwrap().to_vec());
            files.keep(writer, 7, FILES.number(wrong as u32)).unwrap();
            fixture.rows.put(&stored.row);
            for (node, artifacts) in &fixture.nodes {
                assert!(
                    read_by(artifacts, &stored.row).as_ref() == Ok(&stored.bytes),
                    "fragment {wrong}, at {node}"
                );
            }
        }
    }

    #[test]
    fn a_peer_that_refuses_is_reported_and_the_own_disk_is_an_error() {
        let fixture = TestFixture::new(4);
        let coding = Coding::new(2, 1).unwrap();
        let outcome = encode(&fixture, &[5; 200_000], coding, &[2, 9, 3]);
        assert!(matches!(outcome, Ok(EncodeOutcome::Incomplete(refused)) if refused == [9]));
        // A file is in the place of the artifact's folder.
        std::fs::write(fixture.folder.path().join("1/7"), b"").unwrap();
        assert!(encode(&fixture, &[5; 200_000], coding, &[1, 2, 3, 4]).is_err());
    }
}
