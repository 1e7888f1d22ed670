//! Sums rounds in slices for the other tests, and checks that a bad slice names its shard.

use std::sync::Arc;

use raftgrid_aggregation::slices::{
    Check, SliceError, SliceSum, SlicedGradient, Slicing, SumError, Summand, UpdateFile,
    apply_slices, checksum, sum_slice,
};
use raftgrid_aggregation::{
    Dtype, Layout, Outputs, RoundRule, Source, SourceError, TrainError, ValidationLimits,
    model_layout,
};
use raftgrid_proto::v1::{PieceEncoding, Slice, SliceInput, SliceManifest, SumSliceRequest};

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
            let checksum = gradient.manifest().checksums[index];
            request.inputs.push(SliceInput {
                shard: *shard,
                weight: *weight,
                checksum,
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

/// Sums a round as a leader does. `before` has the model and the state, and `files` has the shard,
/// the weight and the file of each gradient.
pub(crate) fn sum_round(
    before: (&dyn Source, Option<&dyn Source>),
    files: &[(u32, f64, impl Source)],
    rule: RoundRule,
) -> Result<Results, TrainError> {
    let slicing = Arc::new(Slicing::new(model_layout(before.0).map_err(TrainError::Model)?));
    let mut gradients = Vec::new();
    for (shard, _, file) in files {
        let gradient = SlicedGradient::new(slicing.clone(), file, &ValidationLimits::default());
        gradients
            .push(gradient.map_err(|cause| TrainError::Contribution { shard: *shard, cause })?);
    }
    let shards: Vec<u32> = files.iter().map(|(shard, ..)| *shard).collect();
    let next = &mut |index, check: Check<'_>| {
        let mut sum = SliceSum::new(&slicing, index, &shards, rule.combine).expect("it exists");
        for ((shard, weight, file), gradient) in files.iter().zip(&gradients) {
            let norm = gradient.manifest().norm;
            let checksum = Some(gradient.manifest().checksums[index]);
            let summand = Summand { shard: *shard, weight: *weight, norm, checksum };
            sum.add(summand, &gradient.read(index, file)?).expect("the gradient was checked");
        }
        let slice = sum.finish(rule.update_bits).map_err(SourceError::new)?;
        check(&slice).map(|()| slice).map_err(SourceError::new)
    };
    let manifests: Vec<SliceManifest> = gradients.iter().map(|it| it.manifest().clone()).collect();
    let mut results = Results::default();
    let outputs = Outputs { model: &mut results.model, state: &mut results.state };
    let update = UpdateFile { manifests: &manifests, sink: &mut results.update };
    apply_slices(before, &rule, &slicing, next, outputs, Some(update))?;
    Ok(results)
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
        (|slice| slice.pieces[0].values[0] ^= 1, SliceError::Checksum),
        (|slice| slice.pieces[0].is_change = true, SliceError::Checksum),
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
        if expected != SliceError::Checksum {
            request.inputs[1].checksum = checksum(slice);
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
