//! Erasure codes of artifacts: the number and size of the fragments, and which receipts count.
//!
//! The crate `fragments` encodes the fragments. A test in the crate `replica` compares both. A
//! change here needs a new cluster version.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::erasure_code::{
    DATA_FRAGMENTS_MAX, FAMILY_REED_SOLOMON, PARITY_FRAGMENTS_MAX, SHARD_ALIGN_BYTES, UNIT_BYTES,
};
use raftgrid_proto::v1::{ArtifactRow, Outcome, Receipt};

use crate::error::Fault;
use crate::limits::RECEIPTS_MAX;
use crate::reply::{invalid, refuse};
use crate::text_limits::check_digest;

/// An erasure code with k data fragments and m parity fragments. Any k of them restore the
/// artifact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code {
    k: u64,
    m: u64,
}

impl Code {
    /// Decodes a code id. Returns `None` for plain copies and unknown codes.
    pub fn from_id(code_id: u32) -> Option<Self> {
        let [zero, family, k, m] = code_id.to_be_bytes();
        let known = zero == 0 && family == FAMILY_REED_SOLOMON;
        let known = known
            && (2..=DATA_FRAGMENTS_MAX).contains(&usize::from(k))
            && (1..=PARITY_FRAGMENTS_MAX).contains(&usize::from(m));
        known.then_some(Self { k: k.into(), m: m.into() })
    }

    /// Number of fragments.
    pub fn fragments(self) -> usize {
        (self.k + self.m) as usize
    }

    /// Number of fragments that may be lost.
    pub fn failures(self) -> usize {
        self.m as usize
    }

    /// Size of each fragment of an artifact with `total_bytes`.
    pub fn fragment_bytes(self, total_bytes: u64) -> u64 {
        let unit = UNIT_BYTES as u64;
        let stripe = self.k * unit;
        let last =
            (total_bytes % stripe).div_ceil(self.k).next_multiple_of(SHARD_ALIGN_BYTES as u64);
        total_bytes / stripe * unit + last
    }
}

/// Checks the code id of a command, and the number of replicas in its placement.
pub(crate) fn check(code_id: u32, placement: usize) -> Result<(), Fault> {
    let Some(code) = Code::from_id(code_id) else {
        return Err(invalid("code_id", format!("this version does not know code {code_id:#x}")));
    };
    if placement != code.fragments() {
        let why = format!(
            "code {code_id:#x} has {} fragments, one for each replica; is {placement}",
            code.fragments()
        );
        return Err(invalid("placement", why));
    }
    Ok(())
}

/// Checks a receipt for a fragment of `row`, which has this code.
pub(crate) fn check_receipt(row: &ArtifactRow, code: Code, receipt: &Receipt) -> Result<(), Fault> {
    let node = receipt.node_id;
    let id = row.artifact_id;
    check_digest("receipts.digest", &receipt.digest)?;
    if receipt.fragment as usize >= code.fragments() {
        let why = format!(
            "artifact {id} has {} fragments, and no number {}",
            code.fragments(),
            receipt.fragment
        );
        return Err(invalid("receipts.fragment", why));
    }
    let expected = code.fragment_bytes(row.total_bytes);
    if receipt.fragment_bytes != expected {
        let why = format!(
            "replica {node} holds {} bytes of a fragment of {expected}",
            receipt.fragment_bytes
        );
        return Err(refuse(Outcome::MISMATCH, why));
    }
    Ok(())
}

/// Returns the receipts that count, by fragment: one for each fragment, from different replicas,
/// for which `stays` is true.
pub(crate) fn countable_receipts(
    row: &ArtifactRow,
    code: Code,
    receipts: &[Receipt],
    stays: &dyn Fn(u64) -> bool,
) -> Result<Vec<Receipt>, Fault> {
    if receipts.len() > RECEIPTS_MAX {
        return Err(invalid("receipts", format!("at most {RECEIPTS_MAX}, is {}", receipts.len())));
    }
    let mut counted: BTreeMap<u32, Receipt> = BTreeMap::new();
    let mut nodes = BTreeSet::new();
    for receipt in receipts {
        check_receipt(row, code, receipt)?;
        match counted.get(&receipt.fragment) {
            Some(other) if other.digest != receipt.digest => {
                return Err(fragment_mismatch(row, receipt));
            }
            Some(_) => continue,
            None => {}
        }
        if receipt.node_id != 0 && stays(receipt.node_id) && nodes.insert(receipt.node_id) {
            counted.insert(receipt.fragment, receipt.clone());
        }
    }
    Ok(counted.into_values().collect())
}

/// Refuses a receipt, because another replica has different bytes of the same fragment.
pub(crate) fn fragment_mismatch(row: &ArtifactRow, receipt: &Receipt) -> Fault {
    let node = receipt.node_id;
    let fragment = receipt.fragment;
    let id = row.artifact_id;
    refuse(
        Outcome::MISMATCH,
        format!("replica {node} has different bytes of fragment {fragment} of artifact {id}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_codes_that_exist_are_known() {
        assert_eq!(Code::from_id(0x0001_0201), Some(Code { k: 2, m: 1 }));
        assert_eq!(Code::from_id(0x0001_1010), Some(Code { k: 16, m: 16 }));
        for unknown in
            [0, 1, 0x0001_0101, 0x0001_0200, 0x0001_1101, 0x0001_0211, 0x0002_0201, 0x0101_0201]
        {
            assert_eq!(Code::from_id(unknown), None, "{unknown:#x}");
        }
    }

    #[test]
    fn a_fragment_is_a_share_of_each_stripe_rounded_up() {
        let code = Code::from_id(0x0001_0201).expect("known");
        let unit = UNIT_BYTES as u64;
        for (total, expected) in
            [(0, 0), (1, 64), (129, 128), (2 * unit, unit), (2 * unit + 1, unit + 64)]
        {
            assert_eq!(code.fragment_bytes(total), expected, "{total} bytes");
        }
    }
}
