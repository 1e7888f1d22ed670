//! Fuzz targets for all readers of outside bytes (docs/internals/tests.md).
//!
//! A target builds mostly valid input from the fuzzer's bytes, and damages it. So the fuzzer gets
//! past checksums and signatures. A target panics if the reader does, or if it accepts a wrong
//! result.

mod backups;
mod bundles;
mod choices;
mod encodings;
mod fragments;
mod gossip;
mod http;
mod job_files;
mod messages;
mod requests;
mod tar_files;
mod tensors;
mod trees;

pub use choices::Choices;

/// Returns whether the reader has accepted the input.
pub type Target = fn(&mut Choices<'_>) -> bool;

pub const TARGETS: [(&str, Target); 10] = [
    ("tensors", tensors::read),
    ("encodings", encodings::aggregate),
    ("bundles", bundles::unpack),
    ("fragments", fragments::decode),
    ("trees", trees::read),
    ("backups", backups::verify),
    ("gossip", gossip::exchange),
    ("requests", requests::serve),
    ("http", http::serve),
    ("job_files", job_files::read),
];

#[cfg(test)]
mod tests {
    use raftgrid_base::SplitMix64;

    use super::*;

    #[test]
    fn each_target_makes_inputs_that_are_accepted_and_inputs_that_are_refused() {
        for (name, target) in TARGETS {
            let mut seen = [false; 2];
            for seed in 0..200 {
                let mut random = SplitMix64::new(seed);
                let length = random.index(400);
                seen[usize::from(target(&mut Choices::new(&random.bytes(length))))] = true;
            }
            assert_eq!(seen, [true; 2], "{name}");
        }
    }
}
