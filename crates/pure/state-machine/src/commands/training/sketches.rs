//! Compares two computations of a gradient whose bytes differ, in a job with a tolerance.
//!
//! A sketch has some random projections of a gradient. They keep Euclidean distances on average
//! (Johnson and Lindenstrauss, 1984), so the ledger needs neither gradient.

/// Estimates ‖a − b‖ ÷ max(‖a‖, ‖b‖). Returns `None` if the sketches can't be compared.
pub(super) fn relative_distance(a: &[u8], b: &[u8]) -> Option<f64> {
    let difference = norm(values(a).zip(values(b)).map(|(a, b)| a - b));
    let distance = difference / norm(values(a)).max(norm(values(b)));
    (a.len() == b.len() && distance.is_finite()).then_some(distance)
}

fn values(sketch: &[u8]) -> impl Iterator<Item = f64> {
    sketch.as_chunks().0.iter().map(|bytes| f64::from(f32::from_le_bytes(*bytes)))
}

fn norm(values: impl Iterator<Item = f64>) -> f64 {
    values.map(|value| value * value).sum::<f64>().sqrt()
}

/// Whether two gradients with this distance agree. A tolerance of 0 asks for equal bytes.
pub(super) fn is_tolerated(distance: Option<f64>, tolerance: f64) -> bool {
    tolerance > 0.0 && distance.is_some_and(|distance| distance <= tolerance)
}
