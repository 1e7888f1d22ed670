//! Benchmarks the weighted mean and the optimizer's step with gradients in memory.

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use raftgrid_aggregation::aggregate;
use raftgrid_proto::v1::Optimizer;

/// Returns a safetensors file with one f32 vector.
fn tensor_file(elements: usize, value: f32) -> Vec<u8> {
    let header = format!(
        r#"{{"w":{{"dtype":"F32","shape":[{elements}],"data_offsets":[0,{}]}}}}"#,
        elements * 4
    );
    let padded = header.len().div_ceil(8) * 8;
    let mut file = (padded as u64).to_le_bytes().to_vec();
    file.extend_from_slice(header.as_bytes());
    file.resize(8 + padded, b' ');
    for _ in 0..elements {
        file.extend_from_slice(&value.to_le_bytes());
    }
    file
}

fn aggregation(criterion: &mut Criterion) {
    let elements = 1 << 20;
    let model = tensor_file(elements, 0.5);
    let gradients: Vec<(f64, Vec<u8>)> =
        (1..=4).map(|shard| (f64::from(shard), tensor_file(elements, 0.1))).collect();
    let optimizer = Optimizer {
        algorithm: "sgd".to_owned(),
        learning_rate: 0.1,
        momentum: 0.9,
        ..Default::default()
    };
    let mut group = criterion.benchmark_group("aggregation");
    group.sample_size(20);
    group.throughput(Throughput::Bytes((elements * 4 * gradients.len()) as u64));
    group.bench_function("mean_and_sgd/4_shards_4MiB", |bencher| {
        bencher.iter(|| {
            let shards = gradients.iter().map(|(weight, bytes)| (*weight, bytes.as_slice()));
            black_box(
                aggregate(&model, None, shards, &optimizer).expect("the shards fit the model"),
            )
        });
    });
    group.finish();
}

criterion_group!(benches, aggregation);
criterion_main!(benches);
