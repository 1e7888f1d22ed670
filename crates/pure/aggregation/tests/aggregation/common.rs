//! Helpers that create tensor files and messages.

use raftgrid_aggregation::{Dtype, Layout, TensorSpec};
use raftgrid_proto::v1::Optimizer;

pub(crate) fn spec(name: &str, dtype: Dtype, shape: &[usize]) -> TensorSpec {
    TensorSpec { name: name.to_owned(), dtype, shape: shape.to_vec() }
}

/// Returns a file with the given F32 and F64 tensors, each with one dimension.
pub(crate) fn file(f32s: &[(&str, &[f32])], f64s: &[(&str, &[f64])]) -> Vec<u8> {
    let mut parts: Vec<(TensorSpec, Vec<u8>)> = Vec::new();
    for (name, values) in f32s {
        let data = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        parts.push((spec(name, Dtype::F32, &[values.len()]), data));
    }
    for (name, values) in f64s {
        let data = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        parts.push((spec(name, Dtype::F64, &[values.len()]), data));
    }
    let layout =
        Layout::new(parts.iter().map(|(spec, _)| spec.clone()).collect()).expect("a valid layout");
    let data: Vec<&[u8]> = layout
        .tensors()
        .iter()
        .map(|wanted| {
            parts
                .iter()
                .find(|(spec, _)| spec == wanted)
                .map(|(_, data)| data.as_slice())
                .expect("every tensor has data")
        })
        .collect();
    layout.write(&data).expect("a valid file")
}

/// Returns the message for SGD.
pub(crate) fn sgd(
    learning_rate: f64,
    momentum: f64,
    nesterov: bool,
    weight_decay: f64,
) -> Optimizer {
    Optimizer {
        algorithm: "sgd".to_owned(),
        learning_rate,
        momentum,
        nesterov,
        weight_decay,
        ..Default::default()
    }
}

/// Reads a file from `ml-code/tests/golden`.
pub(crate) fn golden_file(name: &str) -> serde_json::Value {
    let here = std::env::var("CARGO_MANIFEST_DIR").expect("cargo runs the tests");
    let path = std::path::Path::new(&here).join("../../../ml-code/tests/golden").join(name);
    serde_json::from_str(
        &std::fs::read_to_string(path).expect("the golden file is in the checkout"),
    )
    .expect("the golden file is JSON")
}

/// Decodes hexadecimal text.
pub(crate) fn hex(value: &serde_json::Value) -> Vec<u8> {
    value.as_str().and_then(raftgrid_base::hex::decode).expect("hexadecimal text")
}

/// Decodes a float that is stored as its bits.
pub(crate) fn bits(value: &serde_json::Value) -> f64 {
    f64::from_be_bytes(hex(value).try_into().expect("eight bytes"))
}
