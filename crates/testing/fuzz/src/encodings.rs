//! Rounds with encoded contributions, any rule and any state. Both aggregations must agree.

use std::sync::Arc;

use raftgrid_aggregation::slices::{SliceSum, SlicedGradient, Slicing, Summand, UpdateFile};
use raftgrid_aggregation::{
    Aggregator, Contribution, Inputs, Outputs, RoundRule, Source, ValidationLimits, apply_update,
    check_contribution_source, mean_metrics, model_layout,
};
use raftgrid_proto::v1::{Combine, Optimizer};

use crate::choices::Choices;
use crate::messages::message;
use crate::tensors::{Tensor, any_tensor, file};

/// The bytes of a model and of its optimizer's state.
type Step = (Vec<u8>, Vec<u8>);

fn rule(choices: &mut Choices<'_>) -> Option<RoundRule> {
    let algorithm = choices
        .pick(&["sgd", "adam", "adamw", "fedadam", "fedavg", "fedavgm", "diloco"])
        .to_owned();
    let mut optimizer = Optimizer {
        learning_rate: 1.0,
        update_bits: choices.pick(&[0, 4, 8]),
        ..Optimizer::default()
    };
    match algorithm.as_str() {
        "fedavg" => {}
        name if name.contains("adam") => {
            optimizer.beta1 = 0.9;
            optimizer.beta2 = 0.99;
            optimizer.epsilon = 1e-8;
        }
        _ => optimizer.momentum = 0.9,
    }
    if choices.one_in(4) {
        optimizer = message(choices);
    }
    let strategy = choices.pick(&["mean", "median", "trimmed_mean"]).to_owned();
    let trim_fraction = if strategy == "trimmed_mean" { choices.float() } else { 0.0 };
    let combine =
        Combine { strategy, trim_fraction, clip_norm: choices.float(), ..Combine::default() };
    RoundRule::from_proto(&Optimizer { algorithm, ..optimizer }, &combine, choices.number()).ok()
}

fn contribution(choices: &mut Choices<'_>, model: &[Tensor]) -> Vec<u8> {
    let mut tensors = Vec::new();
    for mut tensor in model.iter().cloned() {
        if choices.one_in(4) {
            tensor.name.push_str("/change");
            if choices.one_in(2) {
                tensor.shape = vec![0];
            }
        }
        tensor.dtype = choices.pick(&[tensor.dtype, tensor.dtype, "F16", "BF16", "I8", "U8"]);
        if ["I8", "U8"].contains(&tensor.dtype) {
            let elements: u64 = tensor.shape.iter().product();
            if tensor.dtype == "U8" {
                tensor.shape = vec![elements.div_ceil(2)];
            }
            let shape = vec![elements.div_ceil(256) + u64::from(choices.one_in(16))];
            tensors.push(Tensor { name: format!("{}/scale", tensor.name), dtype: "F32", shape });
        }
        tensors.push(if choices.one_in(32) { any_tensor(choices) } else { tensor });
    }
    file(choices, &tensors)
}

fn in_memory(
    model: &[u8],
    state: Option<&[u8]>,
    files: &[(f64, Vec<u8>)],
    rule: RoundRule,
) -> Option<Step> {
    let shards: Vec<u32> = (0..files.len() as u32).collect();
    let mut aggregator = Aggregator::with_rule(model, state, &shards, rule).ok()?;
    (0..)
        .zip(files)
        .try_for_each(|(shard, (weight, bytes))| aggregator.add(shard, *weight, bytes))
        .ok()?;
    aggregator.finish().ok().map(|next| (next.model, next.state))
}

fn in_slices(
    model: &[u8],
    state: Option<&[u8]>,
    files: &[(f64, Vec<u8>)],
    rule: RoundRule,
) -> Option<Step> {
    let slicing = Arc::new(Slicing::new(model_layout(&model).ok()?));
    let limits = ValidationLimits::default();
    let cut = |file: &[u8]| SlicedGradient::new(slicing.clone(), &file, &limits).ok();
    let gradients: Vec<_> = files.iter().map(|(_, file)| cut(file)).collect::<Option<_>>()?;
    let shards: Vec<u32> = (0..files.len() as u32).collect();
    let manifests = gradients.iter().map(SlicedGradient::manifest);
    let mut update = Vec::new();
    let mut update_file =
        UpdateFile::begin(&slicing, manifests, rule.update_bits, &mut update).ok()?;
    for index in 0..slicing.count() {
        let mut sum = SliceSum::new(&slicing, index, &shards, rule.combine).ok()?;
        for (shard, ((weight, file), gradient)) in (0..).zip(files.iter().zip(&gradients)) {
            // Only gradients that the replicas have stored are clipped, by this norm.
            let norm =
                check_contribution_source(slicing.model(), &file.as_slice(), &limits).ok()?;
            let summand = Summand { shard, weight: *weight, norm, hash: None };
            sum.add(summand, &gradient.read(index, &file.as_slice()).ok()?).ok()?;
        }
        let slice = sum.finish(rule.update_bits).ok()?;
        update_file.check(index, &slice).ok()?;
        update_file.write(index, &slice).ok()?;
    }
    let inputs = Inputs { model: &model, state: state.as_ref().map(|state| state as &dyn Source) };
    let mut next = Step::default();
    let outputs = Outputs { model: &mut next.0, state: &mut next.1 };
    apply_update(inputs, &update.as_slice(), &rule.optimizer, outputs).ok()?;
    Some(next)
}

pub(crate) fn aggregate(choices: &mut Choices<'_>) -> bool {
    let tensor = |choices: &mut Choices<'_>, name: &str| {
        let shape = (0..choices.below(3)).map(|_| choices.pick(&[1, 0, 2, 3, 7, 33])).collect();
        Tensor { name: name.to_owned(), dtype: choices.pick(&["F32", "F32", "F64"]), shape }
    };
    let tensors: Vec<Tensor> = ["a", "b", "a/scale"][..=choices.below(3)]
        .iter()
        .map(|name| tensor(choices, name))
        .collect();
    let mut model = file(choices, &tensors);
    let mut state = None;
    let (Ok(layout), Some(rule)) = (model_layout(&model.as_slice()), rule(choices)) else {
        return false;
    };
    let limits = ValidationLimits::default();
    // The second round reads the state of the first.
    for _ in 0..2 {
        let files: Vec<_> = (0..=choices.below(4))
            .map(|_| (choices.float(), contribution(choices, &tensors)))
            .collect();
        for (weight, bytes) in &files {
            let is_valid = check_contribution_source(&layout, &bytes.as_slice(), &limits).is_ok();
            assert_eq!(is_valid, Contribution::parse(&layout, bytes, &limits).is_ok());
            let metrics = choices.text(&[r#"{"loss":1e308}"#, r#"{"loss":-2,"a":[]}"#, "{}"]);
            mean_metrics(&[(*weight, &metrics), (1.0, r#"{"loss":1e308}"#)]);
        }
        let next = in_memory(&model, state.as_deref(), &files, rule);
        assert_eq!(next, in_slices(&model, state.as_deref(), &files, rule));
        let Some(mut next) = next else { return false };
        choices.damage(&mut next.1);
        model = next.0;
        state = Some(next.1);
    }
    true
}
