//! Steps that are rounded to `update_bits`.

use raftgrid_aggregation::frame::f32s;
use raftgrid_aggregation::{Frame, aggregate};
use raftgrid_base::SplitMix64;
use raftgrid_base::codec::patch;
use raftgrid_proto::v1::Optimizer;
use sha2::{Digest, Sha256};

use crate::common::{file, golden_file, hex, sgd};

/// Returns the same file as `tensors` in `ml-code/tests/aggregation/test_rounding.py`.
fn tensors(seed: u64, size: f32) -> Vec<u8> {
    let mut random = SplitMix64::new(seed);
    let mut values = |count: usize, size: f32| -> Vec<f32> {
        (0..count).map(|_| (random.below(1 << 24) as f32 / 8_388_608.0 - 1.0) * size).collect()
    };
    let (long, short, tiny) = (values(20_000, size), values(3, size), values(9, 1e-38));
    file(&[("long", &long), ("short", &short), ("tiny", &tiny), ("zero", &[-0.0])], &[("wide", &[f64::from(size)])])
}

fn rounded(update_bits: u32, optimizer: Optimizer) -> Optimizer {
    Optimizer { update_bits, ..optimizer }
}

/// Returns model and state after some rounds.
fn train(optimizer: &Optimizer, rounds: u64) -> (Vec<u8>, Vec<u8>) {
    let (mut model, mut state) = (tensors(0, 1.0), None::<Vec<u8>>);
    for round in 0..rounds {
        let next = aggregate(&model, state.as_deref(), [(1.0, tensors(round + 1, 0.01))], optimizer).expect("finite");
        (model, state) = (next.model, Some(next.state));
    }
    (model, state.unwrap_or_default())
}

#[test]
fn rounded_steps_give_the_bytes_that_numpy_gave() {
    let golden = golden_file("rounding.json");
    let plain = sgd(0.5, 0.0, false, 0.0);
    let adam = Optimizer { algorithm: "adam".into(), beta1: 0.9, beta2: 0.999, epsilon: 1e-8, ..plain.clone() };
    for (name, optimizer) in [("sgd", plain), ("nesterov", sgd(0.5, 0.9, true, 0.0)), ("adam", adam)] {
        for bits in [4, 8] {
            let (model, state) = train(&rounded(bits, optimizer.clone()), 3);
            let case = format!("{name} {bits}");
            assert_eq!(Sha256::digest([model, state].concat()).to_vec(), hex(&golden[&case]), "{case}");
        }
    }
}

#[test]
fn rounding_errors_do_not_add_up() {
    let values = |bits| -> Vec<f32> {
        let (model, _) = train(&rounded(bits, sgd(1.0, 0.0, false, 0.0)), 50);
        let frame = Frame::parse(&model).expect("a frame");
        let (_, data) = frame.tensors().find(|(spec, _)| spec.name == "long").expect("the tensor");
        f32s(data).collect()
    };
    let error = values(0).iter().zip(values(4)).map(|(exact, rounded)| (exact - rounded).abs()).fold(0.0, f32::max);
    // Half of the scale 2^-9, as after one round.
    assert!(error > 0.0 && error < 0.001, "{error}");
}

#[test]
fn the_patch_of_a_rounded_step_has_about_its_bits() {
    for bits in 4..=8 {
        let optimizer = rounded(bits, sgd(0.7, 0.9, true, 0.0));
        let (old, new) = (train(&optimizer, 2).0, train(&optimizer, 3).0);
        let patch = patch::diff(&old, &new);
        // The first and the last block may be copied.
        assert!(patch.len() < 20_000 * (bits as usize + 1) / 8 + 2_048, "{} bytes for {bits} bits", patch.len());
        assert_eq!(patch::apply(&old, &patch), Some(new));
    }
}

#[test]
fn other_numbers_of_bits_are_refused() {
    let model = tensors(0, 1.0);
    for bits in [1, 3, 9, u32::MAX] {
        let refused = aggregate(&model, None, [(1.0, &model)], &rounded(bits, sgd(1.0, 0.0, false, 0.0)));
        assert!(refused.expect_err("out of range").to_string().contains("update_bits"));
    }
}
