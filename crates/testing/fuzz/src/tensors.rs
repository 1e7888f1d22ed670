//! Tensor files. The reader for bytes in memory and the reader for files must agree.

use raftgrid_aggregation::{
    TensorFile, ValidationLimits, check_model, check_model_source, model_layout,
};
use serde_json::json;

use crate::choices::Choices;

/// With the bytes of an element.
const DTYPES: [(&str, u64); 9] = [
    ("F32", 4),
    ("F64", 8),
    ("F16", 2),
    ("BF16", 2),
    ("I8", 1),
    ("U8", 1),
    ("I64", 8),
    ("BOOL", 1),
    ("F4", 1),
];
/// Larger tensors get no data.
const DATA_BYTES_MAX: u64 = 1 << 14;

#[derive(Clone)]
pub(crate) struct Tensor {
    pub(crate) name: String,
    pub(crate) dtype: &'static str,
    pub(crate) shape: Vec<u64>,
}

pub(crate) fn any_tensor(choices: &mut Choices<'_>) -> Tensor {
    let name = choices.text(&[
        "a",
        "b",
        "c",
        "a/scale",
        "a/change",
        "a/change/scale",
        "step",
        "__metadata__",
        "",
    ]);
    let shape = (0..choices.below(4)).map(|_| choices.number()).collect();
    Tensor { name, dtype: choices.pick(&DTYPES).0, shape }
}

/// Returns a safetensors file whose offsets fit its shapes, also if those are huge.
pub(crate) fn file(choices: &mut Choices<'_>, tensors: &[Tensor]) -> Vec<u8> {
    let mut entries = Vec::new();
    let mut data = Vec::new();
    let mut start = 0_u64;
    for Tensor { name, dtype, shape } in tensors {
        let width = DTYPES.iter().find(|(known, _)| known == dtype).map_or(1, |(_, width)| *width);
        let bytes = shape.iter().fold(width, |product, length| product.wrapping_mul(*length));
        let end = start.wrapping_add(bytes);
        entries.push(format!(
            "{}:{}",
            json!(name),
            json!({"dtype": dtype, "shape": shape, "data_offsets": [start, end]})
        ));
        if bytes <= DATA_BYTES_MAX {
            data.extend(
                choices.bytes(bytes.min(24) as usize).into_iter().cycle().take(bytes as usize),
            );
        }
        start = end;
    }
    let mut header = format!("{{{}}}", entries.join(",")).into_bytes();
    if choices.one_in(8) {
        choices.damage(&mut header);
    }
    let mut file = [&(header.len() as u64).to_le_bytes()[..], &header, &data].concat();
    if choices.one_in(8) {
        choices.damage(&mut file);
    }
    file
}

/// Returns tensors that have this many bytes together. The format allows more than one tensor can
/// have.
fn tensors_with_total(bytes: u64) -> Vec<Tensor> {
    const PARTS: u64 = 16;
    let length = |part| bytes / PARTS + u64::from(part < bytes % PARTS);
    (0..PARTS)
        .map(|part| Tensor { name: part.to_string(), dtype: "I8", shape: vec![length(part)] })
        .collect()
}

pub(crate) fn read(choices: &mut Choices<'_>) -> bool {
    let tensors = match choices.one_in(8) {
        true => tensors_with_total(choices.number()),
        false => (0..=choices.below(6)).map(|_| any_tensor(choices)).collect(),
    };
    let bytes = file(choices, &tensors);
    let limits = ValidationLimits::default();
    let _ = model_layout(&bytes.as_slice());
    let in_memory = check_model(&bytes, &limits).ok();
    assert_eq!(
        in_memory.as_ref().map(TensorFile::layout),
        check_model_source(&bytes.as_slice(), &limits).ok().as_ref()
    );
    let Some(tensor_file) = in_memory else { return false };
    let canonical = tensor_file.to_bytes().expect("an accepted model can be written");
    assert!(
        TensorFile::parse(&canonical).expect("and read again").tensors().eq(tensor_file.tensors())
    );
    true
}
