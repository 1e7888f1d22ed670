//! Sums rounds in slices for the other tests, and checks that a bad slice names its shard.

use std::sync::Arc;

use raftgrid_aggregation::slices::{
    ApplyPlan, SliceError, SliceSum, SlicedGradient, Slicing, SumError, Summand, UpdateFile,
    hash_at, hash_of, sum_slice,
};
use raftgrid_aggregation::{
    Dtype, Inputs, Layout, Outputs, RoundRule, ServerOptimizer, Source, SourceError, TrainError,
    ValidationLimits, aggregate, apply_update, check_contribution_source, model_layout,
};
use raftgrid_proto::v1::{Optimizer, PieceEncoding, Slice, SliceInput, SumSliceRequest};

use crate::common::spec;
use crate::streams::{Random, tensor_file};

/// The gradients of a round, as (shard, weight, file).
struct Round {
    slicing: Arc<Slicing>,
    files: Vec<(u32, f64, Vec<u8>)>,
    gradients: Vec<SlicedGradient>,
}

impl Round {
    fn new(layout: &Layout, files: Vec<(u32, f64, Vec<u8>)>) -> Self {
        let slicing = Arc::new(Slicing::new(layout.clone()));
        let slice = |file: &[u8]| {
            SlicedGradient::new(slicing.clone(), &file, &ValidationLimits::default())
                .expect("valid")
        };
        Self { gradients: files.iter().map(|(.., file)| slice(file)).collect(), slicing, files }
    }

    fn request(&self, index: usize) -> (SumSliceRequest, Vec<Result<Slice, SliceError>>) {
        let mut request = SumSliceRequest { index: index as u32, ..SumSliceRequest::default() };
        let mut slices = Vec::new();
        for ((shard, weight, file), gradient) in self.files.iter().zip(&self.gradients) {
            request.inputs.push(SliceInput {
                shard: *shard,
                weight: *weight,
                hash: hash_at(&gradient.manifest().hashes, index).to_vec(),
                ..SliceInput::default()
            });
            slices.push(Ok(gradient.read(index, &file.as_slice()).expect("it is in memory")));
        }
        (request, slices)
    }
}

/// The files that a round makes.
#[derive(Debug, Default)]
pub(crate) struct Results {
    pub model: Vec<u8>,
    pub state: Vec<u8>,
    pub update: Vec<u8>,
}

/// Sums a round as a leader does, and applies its update. `files` has the shard, the weight and the
/// file of each gradient.
pub(crate) fn sum_round(
    before: Inputs<'_>,
    files: &[(u32, f64, impl Source)],
    rule: RoundRule,
) -> Result<Results, TrainError> {
    let slicing = Arc::new(Slicing::new(model_layout(before.model).map_err(TrainError::Model)?));
    let limits = ValidationLimits::default();
    let mut gradients = Vec::new();
    for (shard, _, file) in files {
        let refused = |cause| TrainError::Contribution { shard: *shard, cause };
        let gradient = SlicedGradient::new(slicing.clone(), file, &limits).map_err(refused)?;
        let norm = check_contribution_source(slicing.model(), file, &limits).map_err(refused)?;
        let distance = (gradient.manifest().norm - norm).abs();
        assert!(distance <= 1e-12 * norm, "the slices have the norm of the whole file");
        gradients.push((gradient, norm));
    }
    let shards: Vec<u32> = files.iter().map(|(shard, ..)| *shard).collect();
    let mut results = Results::default();
    let manifests = gradients.iter().map(|(gradient, _)| gradient.manifest());
    let mut update = UpdateFile::begin(&slicing, manifests, rule.update_bits, &mut results.update)?;
    for index in 0..slicing.count() {
        let mut sum = SliceSum::new(&slicing, index, &shards, rule.combine).expect("it exists");
        for ((shard, weight, file), (gradient, norm)) in files.iter().zip(&gradients) {
            let hash = Some(&hash_at(&gradient.manifest().hashes, index)[..]);
            let summand = Summand { shard: *shard, weight: *weight, norm: *norm, hash };
            sum.add(summand, &gradient.read(index, file)?).expect("the gradient was checked");
        }
        let slice = sum.finish(rule.update_bits).map_err(SourceError::new)?;
        update.check(index, &slice).map_err(SourceError::new)?;
        update.write(index, &slice)?;
    }
    let outputs = Outputs { model: &mut results.model, state: &mut results.state };
    apply_update(before, &results.update.as_slice(), &rule.optimizer, outputs)?;
    Ok(results)
}

/// Adam's state has two slots and counts steps, so it shows a slice that misses an update.
#[test]
fn several_updates_in_one_pass_and_slices_in_any_order_give_the_bytes_of_single_steps() {
    let random = &mut Random(2);
    let tensors = [
        ("a", Dtype::F32, 900),
        ("b", Dtype::F64, 300),
        ("empty", Dtype::F32, 0),
        ("c", Dtype::F32, 1),
    ];
    let tensors = tensors.map(|(name, dtype, elements)| spec(name, dtype, &[elements]));
    let layout = Layout::new(tensors.to_vec()).expect("valid");
    let adam = Optimizer {
        algorithm: "adam".to_owned(),
        learning_rate: 0.1,
        beta1: 0.9,
        beta2: 0.99,
        epsilon: 1e-8,
        ..Optimizer::default()
    };
    let updates = [(); 4].map(|()| tensor_file(&layout, random));
    let step = |model: &[u8], state, update: &[u8]| {
        aggregate(model, state, [(1.0, update)], &adam).expect("all values are finite")
    };
    let first = step(&tensor_file(&layout, random), None, &updates[0]);
    let second = step(&first.model, Some(&first.state), &updates[1]);
    let third = step(&second.model, Some(&second.state), &updates[2]);
    let expected = step(&third.model, Some(&third.state), &updates[3]);

    let optimizer = ServerOptimizer::from_proto(&adam).expect("valid");
    let inputs = Inputs { model: &first.model.as_slice(), state: Some(&first.state.as_slice()) };
    let plan = ApplyPlan::new(inputs, &optimizer).expect("the state fits");
    let mut found = Results::default();
    let mut outputs = Outputs { model: &mut found.model, state: &mut found.state };
    plan.begin(&mut outputs).expect("it is in memory");
    for index in (0..plan.slicing().count()).rev() {
        let read = |file: &[u8]| plan.open_update(&file).expect("it fits").read(index, &file);
        let slices: Vec<Slice> =
            updates[1..].iter().map(|file| read(file).expect("read")).collect();
        let steps: Vec<_> = slices.iter().map(|slice| (&optimizer, slice)).collect();
        plan.apply(index, inputs, &steps, &mut outputs).expect("all values are finite");
    }
    assert!(found.model == expected.model && found.state == expected.state);
    assert_eq!(plan.output_bytes(), (found.model.len() as u64, found.state.len() as u64));
}

#[test]
fn a_wrong_short_or_non_finite_slice_names_its_shard() {
    let random = &mut Random(1);
    let layout = Layout::new(vec![spec("w", Dtype::F32, &[600])]).expect("valid");
    let round = Round::new(
        &layout,
        [3, 5, 8].map(|shard| (shard, 1.0, tensor_file(&layout, random))).to_vec(),
    );
    assert_eq!(round.slicing.count(), 3);
    type Damage = fn(&mut Slice);
    let cases: [(Damage, SliceError); 6] = [
        (|slice| slice.pieces[0].values[0] ^= 1, SliceError::Hash),
        (|slice| slice.pieces[0].is_change = true, SliceError::Hash),
        (|slice| slice.pieces[0].values.truncate(1_020), SliceError::Piece(0)),
        (|slice| slice.pieces[0].encoding = PieceEncoding::PIECE_F64, SliceError::Piece(0)),
        (|slice| slice.pieces.clear(), SliceError::Pieces { found: 0, expected: 1 }),
        (
            |slice| slice.pieces[0].values[..4].copy_from_slice(&f32::NAN.to_le_bytes()),
            SliceError::NotFinite,
        ),
    ];
    for (damage, expected) in cases {
        let (mut request, mut slices) = round.request(1);
        let slice = slices[1].as_mut().expect("it was read");
        damage(slice);
        if expected != SliceError::Hash {
            request.inputs[1].hash = hash_of(slice).to_vec();
        }
        let found = sum_slice(&round.slicing, &request, &slices);
        assert!(
            matches!(&found, Err(SumError::Input { shard: 5, cause }) if *cause == expected),
            "{found:?}"
        );
    }
    let (request, slices) = round.request(1);
    let beyond = SumSliceRequest { index: 3, ..request };
    assert!(matches!(sum_slice(&round.slicing, &beyond, &slices), Err(SumError::Request)));
}
