//! A worker must make the same gradient from raw values as NumPy does without a cluster.

use raftgrid_aggregation::encoder::{EncodeError, Encoder};
use raftgrid_aggregation::{Dtype, Layout, TensorSpec};
use raftgrid_proto::v1::RawGradient;

use crate::common::{file, golden_file, hex, spec};

fn encode(
    bits: u32,
    is_subtracted: bool,
    values: &[u8],
    model: &[u8],
) -> Result<Vec<u8>, EncodeError> {
    let raw = RawGradient { bits, is_subtracted, ..RawGradient::default() };
    let encoder = Encoder::new(&raw, &values, &model)?;
    let mut gradient = vec![0xff; encoder.total_bytes() as usize];
    encoder.split(&mut gradient).into_iter().rev().try_for_each(|it| it.encode(&values, &model))?;
    Ok(gradient)
}

/// See `make_raw_gradients.py`.
fn tensors(factor: usize, suffix: &str) -> Vec<u8> {
    let layout = Layout::new(vec![
        spec("large", Dtype::F32, &[131_072 + 256 + 3]),
        spec("ä\"\n", Dtype::F32, &[2, 3]),
        spec("scalar", Dtype::F32, &[]),
        spec("none", Dtype::F32, &[0, 2]),
        spec("wide", Dtype::F64, &[5]),
        spec(&format!("buffer{suffix}"), Dtype::F32, &[7]),
    ]);
    let layout = layout.expect("a valid layout");
    let data_of = |spec: &TensorSpec| -> Vec<u8> {
        let values = (0..spec.elements()).map(|at| ((at * factor % 2003) as f64 - 1001.0) / 1024.0);
        match spec.dtype {
            Dtype::F32 => values.flat_map(|value| (value as f32).to_le_bytes()).collect(),
            Dtype::F64 => values.flat_map(f64::to_le_bytes).collect(),
        }
    };
    let data: Vec<u8> = layout.tensors().iter().flat_map(data_of).collect();
    layout.write_concatenated(&data).expect("a valid file")
}

#[test]
fn each_encoding_gives_the_bytes_that_numpy_gave() {
    let golden = golden_file("raw_gradients.json");
    let model = tensors(7, "");
    let values = tensors(11, "/change");
    for bits in [32, 16, 8, 4] {
        for (name, is_subtracted) in [("plain", false), ("subtracted", true)] {
            let case = format!("{bits} {name}");
            let gradient = encode(bits, is_subtracted, &values, &model).expect("valid");
            assert_eq!(blake3::hash(&gradient).as_bytes()[..], hex(&golden[&case]), "{case}");
        }
    }
}

#[test]
fn values_that_do_not_fit_the_model_or_their_bits_are_refused() {
    let model = file(&[("w", &[f32::MAX, 0.0])], &[]);
    let refusal = |bits, values: &[u8]| encode(bits, true, values, &model).unwrap_err().to_string();
    assert!(refusal(32, &file(&[("w", &[0.0; 3])], &[])).contains("shape"));
    assert!(refusal(32, &file(&[], &[("w", &[0.0; 2])])).contains("dtype"));
    assert!(refusal(32, &file(&[("v", &[0.0; 2])], &[])).contains("missing"));
    assert!(refusal(0, &model).contains("bits is 0"));
    for bits in [16, 8, 4] {
        for value in [0.0, -f32::MAX, f32::NAN] {
            assert!(refusal(bits, &file(&[("w", &[value, 0.0])], &[])).contains("too large"));
        }
    }
}
