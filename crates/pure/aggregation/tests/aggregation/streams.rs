//! Compares the sum of files in slices with the aggregation in memory: both must produce the
//! same bytes and the same errors.

use std::cell::Cell;

use proptest::prelude::*;
use raftgrid_aggregation::{
    Aggregated, Aggregator, Bits, Contribution, Dtype, Inputs, Layout, RoundRule, Source,
    SourceError, TensorFile, TrainError, ValidationLimits, check_contribution,
    check_contribution_source, check_model, check_model_source, model_layout,
};
use raftgrid_proto::v1::{Combine as CombineMessage, Optimizer};

use crate::common::spec;
use crate::slices::sum_round;

/// A small random number generator. It selects test cases and needs no statistical quality.
pub(crate) struct Random(pub u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 33
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        self.next() as usize % end
    }

    /// Returns a value from -1 to 1.
    fn value(&mut self) -> f64 {
        self.next() as f64 / (1_u64 << 30) as f64 - 1.0
    }
}

/// A tensor in a file: name, dtype, shape, data.
type Tensor = (String, &'static str, Vec<usize>, Vec<u8>);

/// Returns a file with the tensors in the given order.
fn write_file(tensors: &[Tensor]) -> Vec<u8> {
    let mut entries = Vec::new();
    let mut body = Vec::new();
    for (name, dtype, shape, data) in tensors {
        let start = body.len();
        let end = body.len() + data.len();
        entries.push(format!(
            r#""{name}":{{"dtype":"{dtype}","shape":{shape:?},"data_offsets":[{start},{end}]}}"#
        ));
        body.extend(data);
    }
    let header = format!("{{{}}}", entries.join(","));
    [(header.len() as u64).to_le_bytes().to_vec(), header.into_bytes(), body].concat()
}

/// Returns a layout with tensors of both dtypes, including empty ones and a scalar. One tensor may
/// be longer than a block of the summation tree.
pub(crate) fn layout(random: &mut Random) -> Layout {
    let mut tensors =
        vec![spec("long", Dtype::F32, &[random.below(5_000)]), spec("scalar", Dtype::F64, &[])];
    for number in 0..random.below(6) {
        let dtype = [Dtype::F32, Dtype::F64][random.below(2)];
        let shape = [random.below(5), random.below(40)];
        tensors.push(spec(&format!("t{number}"), dtype, &shape));
    }
    Layout::new(tensors).expect("a valid layout")
}

pub(crate) fn tensor_file(layout: &Layout, random: &mut Random) -> Vec<u8> {
    let parts: Vec<Vec<u8>> = layout
        .tensors()
        .iter()
        .map(|spec| match spec.dtype {
            Dtype::F32 => {
                (0..spec.elements()).flat_map(|_| (random.value() as f32).to_le_bytes()).collect()
            }
            Dtype::F64 => (0..spec.elements()).flat_map(|_| random.value().to_le_bytes()).collect(),
        })
        .collect();
    layout.write(&parts.iter().map(Vec::as_slice).collect::<Vec<_>>()).expect("a valid file")
}

/// Returns a contribution with a random encoding for each F32 tensor and a random order of tensors.
/// Tensor `t0` always has a change instead of a gradient, and the others sometimes.
pub(crate) fn contribution(layout: &Layout, random: &mut Random) -> Vec<u8> {
    let mut tensors: Vec<Tensor> = Vec::new();
    for spec in layout.tensors() {
        let mut name = spec.name.clone();
        let shape = spec.shape.clone();
        let count = spec.elements();
        if name == "t0" || random.below(8) == 0 {
            name.push_str("/change");
            if random.below(2) == 0 {
                tensors.push((name, "F32", vec![0], Vec::new()));
                continue;
            }
        }
        match (spec.dtype, random.below(4)) {
            (Dtype::F64, _) => {
                tensors.push((
                    name,
                    "F64",
                    shape,
                    (0..count).flat_map(|_| random.value().to_le_bytes()).collect(),
                ));
            }
            // An empty change of 4 bits would have the shape [0], which has no scales.
            (Dtype::F32, choice) if choice == 0 || count == 0 => {
                let data = (0..count).flat_map(|_| (random.value() as f32).to_le_bytes()).collect();
                tensors.push((name, "F32", shape, data));
            }
            (Dtype::F32, 1) => {
                // Values below 0x7c00 are finite.
                let data =
                    (0..count).flat_map(|_| (random.below(0x7c00) as u16).to_le_bytes()).collect();
                tensors.push((name, "F16", shape, data));
            }
            (Dtype::F32, 2) => {
                let data = (0..count)
                    .flat_map(|_| (0x3d00 + random.below(0x300) as u16).to_le_bytes())
                    .collect();
                tensors.push((name, "BF16", shape, data));
            }
            (Dtype::F32, _) => {
                let blocks = count.div_ceil(256);
                let scales =
                    (0..blocks).flat_map(|_| (random.value().abs() as f32).to_le_bytes()).collect();
                tensors.push((format!("{name}/scale"), "F32", vec![blocks], scales));
                let (dtype, shape) = if random.below(2) == 0 {
                    ("I8", shape)
                } else {
                    ("U8", vec![count.div_ceil(2)])
                };
                let data = (0..shape.iter().product()).map(|_| random.below(256) as u8).collect();
                tensors.push((name, dtype, shape, data));
            }
        }
    }
    for at in (1..tensors.len()).rev() {
        tensors.swap(at, random.below(at + 1));
    }
    write_file(&tensors)
}

pub(crate) fn optimizer(algorithm: &str, random: &mut Random) -> Optimizer {
    let mut message = Optimizer::new();
    message.set_algorithm(algorithm.to_owned());
    message.set_learning_rate(if algorithm == "fedavg" { 1.0 } else { 0.05 });
    if ["fedavgm", "diloco"].contains(&algorithm) || (algorithm == "sgd" && random.below(2) == 0) {
        message.set_momentum(0.9);
    }
    if ["adam", "adamw", "fedadam"].contains(&algorithm) {
        message.set_beta1(0.9);
        message.set_beta2(0.99);
        message.set_epsilon(1e-3);
    }
    if ["sgd", "adam", "adamw"].contains(&algorithm) {
        message.set_weight_decay(0.01);
    }
    message
}

fn rule(random: &mut Random, algorithm: &str, strategy: &str) -> RoundRule {
    let mut combine = CombineMessage::new();
    combine.set_strategy(strategy.to_owned());
    if strategy == "trimmed_mean" {
        combine.set_trim_fraction(0.25);
    }
    combine.set_clip_norm([0.0, 3.0][random.below(2)]);
    RoundRule::from_proto(&optimizer(algorithm, random), &combine, 0).expect("valid")
}

pub(crate) fn in_memory(
    model: &[u8],
    state: Option<&[u8]>,
    contributions: &[(u32, f64, Vec<u8>)],
    rule: RoundRule,
) -> Result<Aggregated, TrainError> {
    let shards: Vec<u32> = contributions.iter().map(|(shard, _, _)| *shard).collect();
    let mut aggregator = Aggregator::with_rule(model, state, &shards, rule)?;
    for (shard, weight, bytes) in contributions {
        aggregator.add(*shard, *weight, bytes)?;
    }
    aggregator.finish()
}

/// A file that fails after a number of reads.
struct Failing<'a> {
    bytes: &'a [u8],
    left: &'a Cell<usize>,
}

impl Source for Failing<'_> {
    fn total_bytes(&self) -> u64 {
        self.bytes.total_bytes()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        match self.left.get().checked_sub(1) {
            Some(left) => self.left.set(left),
            None => return Err(SourceError::new(std::io::Error::other("the disk failed"))),
        }
        self.bytes.read_at(offset, buffer)
    }
}

/// Aggregates in slices. The disk fails after `reads` reads. Returns the model and the state.
fn streamed(
    model: &[u8],
    state: Option<&[u8]>,
    contributions: &[(u32, f64, Vec<u8>)],
    rule: RoundRule,
    reads: usize,
) -> Result<(Vec<u8>, Vec<u8>), TrainError> {
    let left = Cell::new(reads);
    let source = |bytes| Failing { bytes, left: &left };
    let model = source(model);
    let state = state.map(source);
    let files: Vec<_> =
        contributions.iter().map(|(shard, weight, file)| (*shard, *weight, source(file))).collect();
    let state = state.as_ref().map(|state| state as &dyn Source);
    let results = sum_round(Inputs { model: &model, state }, &files, rule)?;
    Ok((results.model, results.state))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    /// Runs two rounds, so that the second one reads a state.
    #[test]
    fn slices_give_the_bytes_of_the_sum_in_memory(
        seed in any::<u64>(),
        algorithm in prop::sample::select(
            &["sgd", "adam", "adamw", "fedavg", "fedavgm", "fedadam", "diloco"][..]
        ),
        strategy in prop::sample::select(&["mean", "trimmed_mean", "median"][..]),
        shards in 1_u32..9,
    ) {
        let random = &mut Random(seed);
        let layout = layout(random);
        let mut model = tensor_file(&layout, random);
        let mut state = None::<Vec<u8>>;
        let rule = RoundRule {
            update_bits: [None, None, Some(Bits::Four), Some(Bits::Eight)][random.below(4)],
            ..rule(random, algorithm, strategy)
        };
        for _ in 0..2 {
            let contributions: Vec<(u32, f64, Vec<u8>)> = (0..shards)
                .map(|shard| {
                    (shard * 2 + 1, random.value().abs() + 0.1, contribution(&layout, random))
                })
                .collect();
            let expected =
                in_memory(&model, state.as_deref(), &contributions, rule).expect("finite");
            let (next_model, next_state) =
                streamed(&model, state.as_deref(), &contributions, rule, usize::MAX)
                    .expect("finite");
            prop_assert_eq!(&next_model, &expected.model);
            prop_assert_eq!(&next_state, &expected.state);
            model = next_model;
            state = Some(next_state);
        }
    }

    /// Both implementations must report the same error for any modified file.
    #[test]
    fn windowed_checks_equal_checks_in_memory(
        seed in any::<u64>(),
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
        limit in prop_oneof![Just(None), (0.1_f64..50.0).prop_map(Some)],
    ) {
        let random = &mut Random(seed);
        let layout = layout(random);
        let mut plain = tensor_file(&layout, random);
        let mut encoded = contribution(&layout, random);
        for (at, value) in flips {
            let a = at.index(plain.len());
            let b = at.index(encoded.len());
            plain[a] = value;
            encoded[b] = value;
        }
        let limits = ValidationLimits { norm_max: limit, ..ValidationLimits::default() };
        let text = |outcome: Result<(), raftgrid_aggregation::ValidationError>| {
            outcome.map_err(|error| error.to_string())
        };
        for bytes in [plain.as_slice(), encoded.as_slice()] {
            prop_assert_eq!(
                text(check_contribution_source(&layout, &bytes, &limits).map(drop)),
                text(Contribution::parse(&layout, bytes, &limits).map(drop))
            );
            let whole = check_model(bytes, &limits)
                .map(|tensor_file: TensorFile<'_>| tensor_file.layout().clone());
            let windowed = check_model_source(&bytes, &limits);
            prop_assert_eq!(
                windowed.map_err(|error| error.to_string()),
                whole.map_err(|error| error.to_string())
            );
        }
    }

    /// A failing disk must not be confused with an invalid file, whichever read fails.
    #[test]
    fn read_errors_are_not_reported_as_invalid_files(seed in any::<u64>(), reads in 0_usize..400) {
        let random = &mut Random(seed);
        let layout = layout(random);
        let model = tensor_file(&layout, random);
        let contributions: Vec<(u32, f64, Vec<u8>)> =
            (0..3).map(|shard| (shard, 1.0, contribution(&layout, random))).collect();
        let rule = rule(random, "adam", "mean");
        match streamed(&model, None, &contributions, rule, reads) {
            Err(error) => {
                let cause = error.source_error().and_then(|error| error.cause::<std::io::Error>());
                prop_assert!(cause.is_some(), "{error}");
            }
            Ok((next_model, _)) => prop_assert_eq!(
                next_model,
                in_memory(&model, None, &contributions, rule).expect("finite").model
            ),
        }
        let left = Cell::new(0);
        let source = Failing { bytes: &model, left: &left };
        prop_assert!(model_layout(&source).expect_err("the disk failed").source_error().is_some());
        let refused = check_contribution_source(&layout, &source, &ValidationLimits::default())
            .expect_err("the disk failed");
        prop_assert!(refused.source_error().is_some());
    }
}

#[test]
fn a_model_passes_on_only_its_own_entry_of_the_metadata() {
    let tensor = r#""w":{"dtype":"F32","shape":[1],"data_offsets":[0,4]}"#;
    let file = |metadata: &str| {
        let json = format!("{{{metadata}{tensor}}}");
        let header = format!("{json:width$}", width = json.len().next_multiple_of(8));
        [&(header.len() as u64).to_le_bytes(), header.as_bytes(), &[0; 4]].concat()
    };
    let own = r#""raftgrid":"{\"frozen\":\"ab\"}""#;
    let rule = rule(&mut Random(1), "fedavg", "mean");
    let contributions = [(0, 1.0, file(""))];
    for (model, next) in [
        (
            file(&format!(r#""__metadata__":{{"format":"pt",{own}}},"#)),
            file(&format!(r#""__metadata__":{{{own}}},"#)),
        ),
        (file(r#""__metadata__":{"format":"pt"},"#), file("")),
    ] {
        assert_eq!(in_memory(&model, None, &contributions, rule).expect("finite").model, next);
        assert_eq!(
            streamed(&model, None, &contributions, rule, usize::MAX).expect("finite").0,
            next
        );
    }
}

#[test]
fn errors_contain_the_index_in_the_whole_tensor() {
    let layout = Layout::new(vec![spec("a", Dtype::F32, &[100]), spec("b", Dtype::F32, &[100])])
        .expect("a valid layout");
    let data = |bad: Option<usize>, value: f32| {
        let mut values = vec![0.5_f32; 200];
        bad.into_iter().for_each(|at| values[at] = value);
        let data: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        layout.write_concatenated(&data).expect("a valid file")
    };
    let random = &mut Random(1);
    let adam = RoundRule::from_proto(&optimizer("adam", random), &CombineMessage::new(), 0)
        .expect("valid");
    let fails = |model: &[u8], contribution: Vec<u8>| {
        let contributions = [(4, 1.0, contribution)];
        let expected =
            in_memory(model, None, &contributions, adam).expect_err("not finite").to_string();
        let found =
            streamed(model, None, &contributions, adam, usize::MAX).expect_err("not finite");
        assert!(found.source_error().is_none());
        assert_eq!(found.to_string(), expected);
        expected
    };
    let good = data(None, 0.0);
    let nan = data(Some(142), f32::NAN);
    assert!(fails(&good, nan.clone()).contains("shard 4: tensor `b` is not finite: element 42"));
    assert!(fails(&nan, good.clone()).contains("the model: tensor `b` is not finite: element 42"));
    // The squares of this gradient exceed the range of f32, so the second moment is not finite.
    assert!(fails(&good, data(Some(142), 1e30)).contains("the next"));
}

/// The norm is checked first. It can be infinite because of an infinite element, or because the
/// squares exceed the range of f64.
#[test]
fn an_infinite_norm_is_not_reported_as_an_infinite_element() {
    let elements = 600_000;
    let layout = Layout::new(vec![spec("w", Dtype::F64, &[elements])]).expect("a valid layout");
    let file = |at: usize, value: f64| {
        let data: Vec<u8> =
            (0..elements).flat_map(|i| if i == at { value } else { 0.5 }.to_le_bytes()).collect();
        layout.write_concatenated(&data).expect("a valid file")
    };
    let check = |bytes: &[u8], norm_max: Option<f64>| {
        let limits = ValidationLimits { norm_max, ..ValidationLimits::default() };
        let found = check_contribution_source(&layout, &bytes, &limits)
            .map(drop)
            .map_err(|error| error.to_string());
        let parsed = Contribution::parse(&layout, bytes, &limits)
            .map(drop)
            .map_err(|error| error.to_string());
        let expected = check_contribution(&layout, bytes, &limits)
            .map(drop)
            .map_err(|error| error.to_string());
        assert_eq!((&found, &parsed), (&expected, &expected));
        found
    };
    for at in [0, 511, 524_287, 524_288, elements - 1] {
        let huge = file(at, 1e200);
        assert_eq!(check(&huge, None), Ok(()));
        assert_eq!(
            check(&huge, Some(1e300)),
            Err(format!("the norm is inf, the limit is {}", 1e300))
        );
        for (value, name) in
            [(f64::NAN, "NaN"), (f64::INFINITY, "inf"), (f64::NEG_INFINITY, "-inf")]
        {
            for limit in [None, Some(1.0)] {
                let expected = format!("tensor `w` is not finite: element {at} is {name}");
                assert_eq!(check(&file(at, value), limit), Err(expected));
            }
        }
    }
}
