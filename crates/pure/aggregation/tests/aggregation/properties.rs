//! Property tests of the mean and of tensor files, with random shapes, weights and orders.

use std::collections::BTreeMap;

use crate::common::{file, sgd};
use proptest::prelude::*;
use raftgrid_aggregation::mean::{Mean, sum_range};
use raftgrid_aggregation::norm::l2_norm;
use raftgrid_aggregation::tensor_file::{f32s, f64s};
use raftgrid_aggregation::{Accumulator, MeanError, TensorFile, aggregate};

/// The contributions of a round: (weight, values of F32 tensor `a`, values of F64 tensor `b`).
type Round = Vec<(f64, Vec<f32>, Vec<f64>)>;

fn round() -> impl Strategy<Value = Round> {
    (1_usize..40, 0_usize..20, 1_usize..8).prop_flat_map(|(a, b, shards)| {
        let weight = prop_oneof![0.001_f64..1e6, Just(1.0), Just(1.0 / 3.0)];
        let narrow =
            prop::collection::vec(prop_oneof![-1e3_f32..1e3, -1e-40_f32..1e-40, Just(-0.0_f32)], a);
        let wide = prop::collection::vec(-1e3_f64..1e3, b);
        prop::collection::vec((weight, narrow, wide), shards)
    })
}

fn files(round: &Round) -> Vec<Vec<u8>> {
    round.iter().map(|(_, a, b)| file(&[("a", a)], &[("b", b)])).collect()
}

fn mean_of(round: &Round) -> Mean {
    let files = files(round);
    let tensor_files: Vec<TensorFile<'_>> =
        files.iter().map(|bytes| TensorFile::parse(bytes).expect("a valid tensor file")).collect();
    let contributions = tensor_files.iter().zip(round).enumerate();
    sum_range(
        0..tensor_files[0].layout().elements(),
        tensor_files[0].layout(),
        contributions
            .map(|(shard, (tensor_file, (weight, _, _)))| (shard as u32, *weight, tensor_file)),
    )
    .expect("valid")
}

/// Implements the definition in `mean`, one element at a time.
fn scalar_loop(round: &Round) -> Vec<u8> {
    let mut weight_sum = 0.0_f64;
    for (weight, _, _) in round {
        weight_sum += weight;
    }
    let mut data = Vec::new();
    for element in 0..round[0].2.len() {
        let mut sum = -0.0_f64;
        for (weight, _, b) in round {
            let product = weight * b[element];
            sum += product;
        }
        data.extend((sum / weight_sum).to_le_bytes());
    }
    for element in 0..round[0].1.len() {
        let mut sum = -0.0_f64;
        for (weight, a, _) in round {
            let product = weight * f64::from(a[element]);
            sum += product;
        }
        data.extend(((sum / weight_sum) as f32).to_le_bytes());
    }
    data
}

proptest! {
    #[test]
    fn the_mean_is_bit_equal_to_the_scalar_loop(round in round()) {
        prop_assert_eq!(mean_of(&round).data, scalar_loop(&round));
    }

    #[test]
    fn the_mean_is_near_the_exact_one(round in round()) {
        let weight_sum: f64 = round.iter().map(|(weight, _, _)| weight).sum();
        let narrow = mean_of(&round);
        let from = round[0].2.len() * 8;
        for element in 0..round[0].1.len() {
            let terms: Vec<f64> =
                round.iter().map(|(weight, a, _)| weight * f64::from(a[element])).collect();
            let exact = terms.iter().sum::<f64>() / weight_sum;
            let size = terms.iter().map(|term| term.abs()).sum::<f64>() / weight_sum;
            // Each product, each sum and the quotient may be off by one rounding of 2^-24. Below
            // that, the smallest subnormal divided by the sum of the weights counts.
            let bound = size * 2.0 * (round.len() as f64 + 1.0) * 2.0_f64.powi(-24)
                + 2.0
                    * (round.len() as f64 + 1.0)
                    * f64::from(f32::from_bits(1))
                    * (1.0 + 1.0 / weight_sum);
            let found =
                f64::from(f32s(&narrow.data[from..]).nth(element).expect("the element exists"));
            prop_assert!((found - exact).abs() <= bound, "{found} {exact} {bound}");
        }
        for element in 0..round[0].2.len() {
            let exact =
                round.iter().map(|(weight, _, b)| weight * b[element]).sum::<f64>() / weight_sum;
            let found = f64s(&narrow.data[..from]).nth(element).expect("the element exists");
            prop_assert!((found - exact).abs() <= 1e-9);
        }
    }

    /// Contributions arrive in any order, some of them twice. A caller that stores them and adds
    /// the next shard always gets the same bytes. Adding a shard out of order is refused and
    /// changes nothing.
    #[test]
    fn the_order_of_arrival_cannot_matter(
        (round, arrivals) in round().prop_flat_map(|round| {
            let order: Vec<usize> = (0..round.len()).chain(0..round.len()).collect();
            (Just(round), Just(order).prop_shuffle())
        })
    ) {
        let files = files(&round);
        // Shard numbers may have gaps, because a round may be sealed without some shards.
        let shards: Vec<u32> = (0..round.len() as u32).map(|shard| shard * 3 + 1).collect();
        let first = TensorFile::parse(&files[0]).expect("a valid tensor file");
        let mut accumulator =
            Accumulator::new(first.layout(), &shards).expect("the shards are increasing");
        let mut spool: BTreeMap<u32, usize> = BTreeMap::new();
        for index in arrivals {
            let tensor_file = TensorFile::parse(&files[index]).expect("a valid tensor file");
            if accumulator.next_shard() != Some(shards[index]) {
                let refused = accumulator.add(shards[index], &tensor_file, round[index].0);
                prop_assert!(
                    matches!(refused, Err(MeanError::Order { .. })),
                    "a shard out of order or added twice must be refused"
                );
            }
            if accumulator.next_shard().is_some_and(|next| shards[index] >= next) {
                spool.insert(shards[index], index);
            }
            while let Some(index) = accumulator.next_shard().and_then(|next| spool.remove(&next)) {
                let tensor_file = TensorFile::parse(&files[index]).expect("a valid tensor file");
                accumulator
                    .add(shards[index], &tensor_file, round[index].0)
                    .expect("the shards come in order");
            }
        }
        prop_assert_eq!(
            accumulator.finish().expect("every shard was added").data,
            scalar_loop(&round)
        );
    }

    #[test]
    fn ranges_put_together_are_the_whole(
        round in round(),
        cut_a in 0.0_f64..1.0,
        cut_b in 0.0_f64..1.0,
    ) {
        let files = files(&round);
        let tensor_files: Vec<TensorFile<'_>> = files
            .iter()
            .map(|bytes| TensorFile::parse(bytes).expect("a valid tensor file"))
            .collect();
        let elements = tensor_files[0].layout().elements();
        let mut cuts =
            [0, (cut_a * elements as f64) as usize, (cut_b * elements as f64) as usize, elements];
        cuts.sort_unstable();
        let mut joined = Vec::new();
        for pair in cuts.windows(2) {
            let contributions = tensor_files.iter().zip(&round).enumerate();
            let part = sum_range(
                pair[0]..pair[1],
                tensor_files[0].layout(),
                contributions.map(|(shard, (tensor_file, (weight, _, _)))| {
                    (shard as u32, *weight, tensor_file)
                }),
            );
            joined.extend(part.expect("valid").data);
        }
        prop_assert_eq!(joined, mean_of(&round).data);
    }

    #[test]
    fn a_tensor_file_survives_the_round_trip_and_its_writing_is_deterministic(round in round()) {
        for bytes in files(&round) {
            let tensor_file = TensorFile::parse(&bytes).expect("a valid tensor file");
            prop_assert_eq!(&tensor_file.to_bytes().expect("writable"), &bytes);
            prop_assert_eq!(
                tensor_file.layout().data_bytes(),
                tensor_file.tensors().map(|(_, data)| data.len()).sum::<usize>()
            );
        }
    }

    #[test]
    fn corrupt_files_never_panic(
        round in round(),
        at in any::<prop::sample::Index>(),
        value in any::<u8>(),
    ) {
        let mut bytes = files(&round).remove(0);
        let index = at.index(bytes.len());
        bytes[index] = value;
        // Any result is fine except a panic. A tensor file that can be parsed can also be written.
        if let Ok(tensor_file) = TensorFile::parse(&bytes) {
            prop_assert!(tensor_file.to_bytes().is_ok());
        }
        let _ = TensorFile::parse(&bytes[..index]);
    }

    /// Compares the step with its definition in f64. Each f32 operation adds at most half a unit in
    /// the last place.
    #[test]
    fn the_step_is_near_its_definition(
        p in prop::collection::vec(-10.0_f32..10.0, 1..20),
        g_scale in 0.1_f32..2.0,
        rate in 0.001_f64..1.0,
        momentum in 0.0_f64..0.99,
        decay in 0.0_f64..0.1,
        nesterov in any::<bool>(),
    ) {
        let nesterov = nesterov && momentum > 0.0;
        let message = sgd(rate, momentum, nesterov, decay);
        let gradients: Vec<f32> = p
            .iter()
            .enumerate()
            .map(|(i, value)| (value * 0.5 + i as f32 * 0.01) * g_scale)
            .collect();
        let mut expected_p: Vec<f64> = p.iter().map(|value| f64::from(*value)).collect();
        let mut expected_v = vec![0.0_f64; p.len()];
        let mut model = file(&[("w", &p)], &[]);
        let mut state = None;
        for _ in 0..3 {
            let next = aggregate(
                &model,
                state.as_deref(),
                [(2.0, file(&[("w", &gradients)], &[]))],
                &message,
            )
            .expect("valid");
            for i in 0..p.len() {
                let d = f64::from(gradients[i]) + decay * expected_p[i];
                expected_v[i] = momentum * expected_v[i] + d;
                let update = if momentum == 0.0 {
                    d
                } else if nesterov {
                    d + momentum * expected_v[i]
                } else {
                    expected_v[i]
                };
                expected_p[i] -= rate * update;
            }
            model = next.model;
            state = Some(next.state);
        }
        let tensor_file = TensorFile::parse(&model).expect("a valid tensor file");
        let (_, data) = tensor_file.tensors().next().expect("one tensor");
        for (found, expected) in f32s(data).zip(expected_p) {
            prop_assert!(
                (f64::from(found) - expected).abs() < 1e-3 * (1.0 + expected.abs()),
                "{found} {expected}"
            );
        }
    }
}

#[test]
fn the_norm_is_summed_in_its_fixed_tree() {
    // 5,000 elements: one complete block of 4,096 and a partial one. A plain f32 sum would lose the
    // small values.
    let values: Vec<f32> =
        (0..5000).map(|i| if i == 0 { 1e6 } else { 1e-3 * (i % 7) as f32 }).collect();
    let bytes = file(&[("w", &values)], &[]);
    let tensor_file = TensorFile::parse(&bytes).expect("a valid tensor file");
    let mut total = 0.0_f64;
    for block in values.chunks(4096) {
        let mut lanes = [0.0_f64; 16];
        for (i, value) in block.iter().enumerate() {
            lanes[i % 16] += f64::from(*value) * f64::from(*value);
        }
        for width in [8, 4, 2, 1] {
            for lane in 0..width {
                lanes[lane] += lanes[lane + width];
            }
        }
        total += lanes[0];
    }
    assert_eq!(l2_norm(tensor_file.tensors()).to_bits(), total.sqrt().to_bits());
}

#[test]
fn an_accumulator_requires_increasing_shards_a_valid_range_and_every_shard() {
    let bytes = file(&[("w", &[1.0, 2.0])], &[]);
    let tensor_file = TensorFile::parse(&bytes).expect("a valid tensor file");
    let layout = tensor_file.layout();
    for shards in [&[][..], &[1, 1], &[2, 1]] {
        assert!(matches!(Accumulator::new(layout, shards), Err(MeanError::Shards)));
    }
    assert!(matches!(Accumulator::with_range(1..3, layout, &[0]), Err(MeanError::Range { .. })));
    let mut accumulator = Accumulator::new(layout, &[0, 2]).expect("the shards are increasing");
    accumulator.add(0, &tensor_file, 1.0).expect("the shards come in order");
    assert!(matches!(
        accumulator.add(1, &tensor_file, 1.0),
        Err(MeanError::Order { given: 1, expected: Some(2) })
    ));
    assert!(matches!(
        accumulator.add(2, &tensor_file, -1.0),
        Err(MeanError::Contribution { shard: 2, .. })
    ));
    assert!(matches!(accumulator.finish(), Err(MeanError::Incomplete(2))));
}
