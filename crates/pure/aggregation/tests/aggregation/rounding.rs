//! Updates that are quantized to `update_bits`.

use raftgrid_aggregation::{RoundRule, aggregate};
use raftgrid_base::SplitMix64;
use raftgrid_proto::v1::{Combine, Optimizer};
use sha2::{Digest, Sha256};

use crate::common::{bits as float, file, golden_file, hex, sgd};
use crate::slices::sum_round;

/// Returns the same file as `tensors` in `ml-code/tests/aggregation/test_rounding.py`.
fn tensors(seed: u64, size: f32) -> Vec<u8> {
    let mut random = SplitMix64::new(seed);
    let mut values = |count: usize, size: f32| -> Vec<f32> {
        (0..count).map(|_| (random.below(1 << 24) as f32 / 8_388_608.0 - 1.0) * size).collect()
    };
    let long = values(20_000, size);
    let short = values(3, size);
    let tiny = values(9, 1e-38);
    file(
        &[("long", &long), ("short", &short), ("tiny", &tiny), ("zero", &[-0.0])],
        &[("wide", &[f64::from(size)])],
    )
}

fn rounded(update_bits: u32, optimizer: Optimizer) -> Optimizer {
    Optimizer { update_bits, ..optimizer }
}

/// Returns the SHA-256 of model and state after three rounds.
fn train(
    optimizer: &Optimizer,
    mut model: Vec<u8>,
    contributions: impl Fn(u64) -> Vec<(f64, Vec<u8>)>,
) -> Vec<u8> {
    let mut state = None::<Vec<u8>>;
    for round in 0..3 {
        let next =
            aggregate(&model, state.as_deref(), contributions(round), optimizer).expect("finite");
        model = next.model;
        state = Some(next.state);
    }
    Sha256::digest([model, state.unwrap_or_default()].concat()).to_vec()
}

#[test]
fn quantized_updates_give_the_bytes_that_numpy_gave() {
    let golden = golden_file("rounding.json");
    let edges = golden["edges"]["contributions"].as_array().expect("a list");
    let edges: Vec<(f64, Vec<u8>)> =
        edges.iter().map(|it| (float(&it["weight"]), hex(&it["file"]))).collect();
    let plain = sgd(0.5, 0.0, false, 0.0);
    let adam = Optimizer {
        algorithm: "adam".into(),
        beta1: 0.9,
        beta2: 0.999,
        epsilon: 1e-8,
        ..plain.clone()
    };
    for (name, optimizer) in
        [("sgd", plain), ("nesterov", sgd(0.5, 0.9, true, 0.0)), ("adam", adam)]
    {
        for bits in [4, 8] {
            let optimizer = rounded(bits, optimizer.clone());
            let case = format!("{name} {bits}");
            let found =
                train(&optimizer, tensors(0, 1.0), |round| vec![(1.0, tensors(round + 1, 0.01))]);
            assert_eq!(found, hex(&golden[&case]), "{case}");
            let found = train(&optimizer, hex(&golden["edges"]["model"]), |_| edges.clone());
            assert_eq!(found, hex(&golden[&format!("edges {case}")]), "edges {case}");
        }
    }
}

#[test]
fn the_file_of_an_update_has_its_bits_and_a_scale_for_each_block() {
    let model = tensors(0, 1.0);
    let gradient = tensors(1, 0.01);
    for (bits, data_bytes) in [(0, 80_000), (8, 20_000 + 79 * 4), (4, 10_000 + 79 * 4)] {
        let rule =
            RoundRule::from_proto(&rounded(bits, sgd(1.0, 0.0, false, 0.0)), &Combine::new(), 0)
                .expect("valid");
        let gradients = [(0, 1.0, gradient.as_slice())];
        let inputs = raftgrid_aggregation::Inputs { model: &model.as_slice(), state: None };
        let update = sum_round(inputs, &gradients, rule).expect("finite").update;
        assert!(
            (data_bytes..data_bytes + 1_000).contains(&update.len()),
            "{} bytes for {bits} bits",
            update.len()
        );
    }
}

#[test]
fn an_update_that_cannot_be_quantized_fails_the_round() {
    let fails = |tensors: &[(&str, &[f32])]| {
        let model = file(tensors, &[]);
        aggregate(&model, None, [(1.0, &model)], &rounded(4, sgd(1.0, 0.0, false, 0.0)))
            .expect_err("refused")
            .to_string()
    };
    assert!(fails(&[("w", &[1.0, 2e37])]).contains("tensor `w` is not finite or too large"));
    assert!(fails(&[("w", &[1.0]), ("w/scale", &[1.0])]).contains("tensor `w/scale` has the name"));
}

#[test]
fn other_numbers_of_bits_are_refused() {
    let model = tensors(0, 1.0);
    for bits in [1, 3, 6, 9, u32::MAX] {
        let refused =
            aggregate(&model, None, [(1.0, &model)], &rounded(bits, sgd(1.0, 0.0, false, 0.0)));
        assert!(refused.expect_err("out of range").to_string().contains("update_bits"));
    }
}
