//! A round that is summed in slices has the bytes of the sum in memory, and a bad slice names its
//! shard.

use std::sync::Arc;

use proptest::prelude::*;
use raftgrid_aggregation::slices::{
    Check, SliceError, SlicedGradient, Slicing, SumError, UpdateFile, apply_slices, checksum,
    sum_slice,
};
use raftgrid_aggregation::{
    Dtype, Layout, Outputs, RoundRule, Source, SourceError, ValidationLimits, apply_update,
};
use raftgrid_proto::v1::{
    Combine, PieceEncoding, Slice, SliceInput, SliceManifest, SumSliceRequest,
};

use crate::common::spec;
use crate::streams::{Random, contribution, in_memory, layout, optimizer, tensor_file};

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
        let mut request = self.slicing.sum_request(index);
        let mut slices = Vec::new();
        for ((shard, weight, file), gradient) in self.files.iter().zip(&self.gradients) {
            let norm = gradient.manifest().norm;
            let checksum = gradient.manifest().checksums[index];
            request.inputs.push(SliceInput {
                shard: *shard,
                weight: *weight,
                norm,
                checksum,
                ..SliceInput::default()
            });
            slices.push(Ok(gradient.read(index, &file.as_slice()).expect("it is in memory")));
        }
        (request, slices)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn slices_give_the_bytes_of_the_sum_in_memory(
        seed in any::<u64>(),
        algorithm in prop::sample::select(&["sgd", "adamw", "fedavg", "diloco"][..]),
        strategy in prop::sample::select(&["mean", "median"][..]),
        clip_norm in prop::sample::select(&[0.0, 3.0][..]),
        update_bits in prop::sample::select(&[0, 4, 8][..]),
        shards in 1_u32..6,
    ) {
        let random = &mut Random(seed);
        let layout = layout(random);
        let mut optimizer = optimizer(algorithm, random);
        optimizer.update_bits = update_bits;
        let combine = Combine { strategy: strategy.to_owned(), clip_norm, ..Combine::default() };
        let rule = RoundRule::from_proto(&optimizer, &combine, 0).expect("valid");
        let mut model = tensor_file(&layout, random);
        let mut state = None::<Vec<u8>>;
        for _ in 0..2 {
            let files = (0..shards).map(|shard| {
                (2 * shard, 1.0 + random.below(9) as f64, contribution(&layout, random))
            });
            let round = Round::new(&layout, files.collect());
            let expected =
                in_memory(&model, state.as_deref(), &round.files, rule).expect("it is finite");
            let next = &mut |index, check: Check<'_>| {
                let (mut request, slices) = round.request(index);
                request.combine = Some(combine.clone()).into();
                request.update_bits = update_bits;
                let slice = sum_slice(&request, &slices).map_err(SourceError::new)?;
                check(&slice).map(|()| slice).map_err(SourceError::new)
            };
            let manifests: Vec<SliceManifest> =
                round.gradients.iter().map(|it| it.manifest().clone()).collect();
            let mut sliced = (Vec::new(), Vec::new());
            let mut derived = (Vec::new(), Vec::new());
            let mut update = Vec::new();
            let before = (model.as_slice(), state.as_deref());
            let before = (&before.0 as &dyn Source, before.1.as_ref().map(|it| it as &dyn Source));
            let outputs = Outputs { model: &mut sliced.0, state: &mut sliced.1 };
            let file = UpdateFile { manifests: &manifests, sink: &mut update };
            apply_slices(
                before,
                &rule,
                &round.slicing,
                next,
                outputs,
                Some(file),
            )
            .expect("it is finite");
            let outputs = Outputs { model: &mut derived.0, state: &mut derived.1 };
            apply_update(before.0, before.1, &update.as_slice(), &rule.optimizer, outputs)
                .expect("it is an update");
            prop_assert!(sliced == (expected.model, expected.state) && sliced == derived);
            model = sliced.0;
            state = Some(sliced.1);
        }
    }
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
        let found = sum_slice(&request, &slices);
        assert!(
            matches!(&found, Err(SumError::Input { shard: 5, cause }) if *cause == expected),
            "{found:?}"
        );
    }
    let (request, slices) = round.request(1);
    let huge = SumSliceRequest { elements: vec![u32::MAX], ..request };
    assert!(matches!(sum_slice(&huge, &slices), Err(SumError::Request)));
}
