//! Measures the speed of the arithmetic on one core: `cargo run --release -p raftgrid-aggregation
//! --example sum_speed`.
//!
//! A GB is 10⁹ bytes of gradients, or of parameters for optimizers. Each figure is the best of
//! several passes, because other work on the machine can only slow a pass down. There are two
//! sizes: one that fits into the second-level cache, and one that does not.

use std::time::{Duration, Instant};

use raftgrid_aggregation::{
    Accumulator, Combiner, Contribution, Dtype, Layout, Mean, OrderStatistic, ServerOptimizer,
    Strategy, TensorFile, TensorSpec, ValidationLimits, aggregate,
};
use raftgrid_proto::v1::Optimizer;

const SHARDS: usize = 8;

fn main() {
    println!("algorithm                        elements   GB/s   ns per element");
    for elements in [32 * 1024, 4 * 1024 * 1024] {
        let layout = layout(elements);
        let files: Vec<Vec<u8>> = (0..SHARDS).map(|shard| file(&layout, shard as u32)).collect();
        let tensor_files: Vec<TensorFile<'_>> = files
            .iter()
            .map(|bytes| TensorFile::parse(bytes).expect("a valid tensor file"))
            .collect();
        mean(elements, &layout, &tensor_files);
        halves(elements, &layout);
        norm_and_guard(elements, &layout, &files);
        for (name, strategy) in [
            ("trimmed mean of 8", Strategy::Order(OrderStatistic::TrimmedMean { fraction: 0.25 })),
            ("median of 8", Strategy::Order(OrderStatistic::Median)),
        ] {
            order(name, strategy, elements, &layout, &tensor_files);
        }
        for algorithm in ["sgd", "adam"] {
            step(algorithm, elements, &tensor_files);
        }
        whole_round(elements, &files);
    }
}

fn layout(elements: usize) -> Layout {
    Layout::new(vec![TensorSpec { name: "w".to_owned(), dtype: Dtype::F32, shape: vec![elements] }])
        .expect("a valid layout")
}

/// Generates values that look like gradients, with a small random number generator.
fn file(layout: &Layout, seed: u32) -> Vec<u8> {
    let mut state = seed.wrapping_mul(2_654_435_761).wrapping_add(1);
    let data: Vec<u8> = (0..layout.elements())
        .flat_map(|_| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            ((state >> 8) as f32 / 8_388_608.0 - 1.0).to_le_bytes()
        })
        .collect();
    layout.write_concatenated(&data).expect("a valid file")
}

/// Returns the shortest of several passes.
fn best(mut pass: impl FnMut()) -> Duration {
    pass();
    let begin = Instant::now();
    let mut shortest = Duration::MAX;
    while begin.elapsed() < Duration::from_millis(700) {
        let start = Instant::now();
        pass();
        shortest = shortest.min(start.elapsed());
    }
    shortest
}

fn print(name: &str, elements: usize, bytes: usize, taken: Duration) {
    let seconds = taken.as_secs_f64();
    let speed = bytes as f64 / seconds / 1e9;
    let each = seconds * 1e9 / elements as f64;
    println!("{name:<32} {elements:>8} {speed:>6.2}   {each:.3}");
}

fn mean(elements: usize, layout: &Layout, tensor_files: &[TensorFile<'_>]) {
    let shards: Vec<u32> = (0..SHARDS as u32).collect();
    let taken = best(|| {
        let mut accumulator = Accumulator::new(layout, &shards).expect("the shards are increasing");
        for (shard, tensor_file) in shards.iter().zip(tensor_files) {
            accumulator.add(*shard, tensor_file, 1.0 / 3.0).expect("the shards come in order");
        }
        std::hint::black_box(accumulator.finish().expect("every shard was added"));
    });
    print("weighted mean of 8, f32", elements, elements * 4 * SHARDS, taken);
}

/// Measures F16 contributions. The speed counts the encoded bytes, half as many as for F32.
fn halves(elements: usize, layout: &Layout) {
    let header = format!(
        r#"{{"w":{{"dtype":"F16","shape":[{elements}],"data_offsets":[0,{}]}}}}"#,
        elements * 2
    );
    let mut bytes = (header.len() as u64).to_le_bytes().to_vec();
    bytes.extend(header.as_bytes());
    bytes.extend((0..elements).flat_map(|i| ((i % 0x3c00) as u16).to_le_bytes()));
    let contribution =
        Contribution::parse(layout, &bytes, &ValidationLimits::default()).expect("valid");
    let shards: Vec<u32> = (0..SHARDS as u32).collect();
    let taken = best(|| {
        let mut accumulator = Accumulator::new(layout, &shards).expect("the shards are increasing");
        for shard in &shards {
            accumulator
                .add_contribution(*shard, &contribution, 1.0 / 3.0)
                .expect("the shards come in order");
        }
        std::hint::black_box(accumulator.finish().expect("every shard was added"));
    });
    print("weighted mean of 8, f16", elements, elements * 2 * SHARDS, taken);
}

fn norm_and_guard(elements: usize, layout: &Layout, files: &[Vec<u8>]) {
    let contribution =
        Contribution::parse(layout, &files[0], &ValidationLimits::default()).expect("valid");
    let taken = best(|| {
        std::hint::black_box(contribution.l2_norm());
    });
    print("norm (clipping's pass)", elements, elements * 4, taken);
    let taken = best(|| {
        std::hint::black_box(
            Contribution::parse(layout, &files[0], &ValidationLimits::default()).expect("valid"),
        );
    });
    print("guard: all finite", elements, elements * 4, taken);
}

fn order(
    name: &str,
    strategy: Strategy,
    elements: usize,
    layout: &Layout,
    tensor_files: &[TensorFile<'_>],
) {
    let shards: Vec<u32> = (0..SHARDS as u32).collect();
    let contributions: Vec<Contribution<'_>> = tensor_files
        .iter()
        .map(|tensor_file| {
            Contribution::from_tensor_file(layout, tensor_file)
                .expect("the tensors match the model")
        })
        .collect();
    // Callers process large models window by window.
    let window = 256 * 1024;
    let taken = best(|| {
        for start in (0..elements).step_by(window) {
            let range = start..elements.min(start + window);
            let mut combiner =
                Combiner::with_range(range, layout, &shards, strategy).expect("valid");
            for (shard, contribution) in shards.iter().zip(&contributions) {
                combiner.add(*shard, contribution, 1.0).expect("the shards come in order");
            }
            std::hint::black_box(combiner.finish().expect("every shard was added"));
        }
    });
    print(name, elements, elements * 4 * SHARDS, taken);
}

fn optimizer(algorithm: &str) -> Optimizer {
    let mut message =
        Optimizer { algorithm: algorithm.to_owned(), learning_rate: 0.01, ..Default::default() };
    if algorithm == "sgd" {
        message.set_momentum(0.9);
    } else {
        message.set_beta1(0.9);
        message.set_beta2(0.999);
        message.set_epsilon(1e-8);
    }
    message
}

/// Measures guards, mean and the first SGD step, over bytes in memory.
fn whole_round(elements: usize, files: &[Vec<u8>]) {
    let message = optimizer("sgd");
    let taken = best(|| {
        let contributions = files.iter().map(|file| (1.0 / 3.0, file.as_slice()));
        std::hint::black_box(aggregate(&files[0], None, contributions, &message).expect("finite"));
    });
    print("round of 8, at once", elements, elements * 4 * SHARDS, taken);
}

fn step(algorithm: &str, elements: usize, tensor_files: &[TensorFile<'_>]) {
    let optimizer = ServerOptimizer::from_proto(&optimizer(algorithm)).expect("valid");
    let (_, data) = tensor_files[1].tensors().next().expect("one tensor");
    let gradient = Mean { data: data.to_vec(), weight_sum: 1.0, changes: vec![false] };
    let state = optimizer.step(&tensor_files[0], &gradient, None).expect("a valid step").state;
    let state = TensorFile::parse(&state).expect("a valid tensor file");
    let taken = best(|| {
        std::hint::black_box(
            optimizer.step(&tensor_files[0], &gradient, Some(&state)).expect("a valid step"),
        );
    });
    print(&format!("{algorithm}'s step"), elements, elements * 4, taken);
}
