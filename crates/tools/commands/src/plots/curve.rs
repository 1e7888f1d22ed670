//! The curves of a job: the values of each metric by round.

use serde_json::Value;

#[derive(Clone, Debug, PartialEq)]
pub struct Curve {
    pub metric: String,
    /// (rounds committed, value), in the order of the rounds; finite values only.
    pub points: Vec<(u64, f64)>,
}

/// All metrics of a job, with loss and accuracy first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Curves {
    curves: Vec<Curve>,
}

impl Curves {
    /// Adds the metrics of a round. `number` counts committed rounds and must rise; others are
    /// ignored.
    pub fn add(&mut self, number: u64, metrics_json: &str) {
        for (metric, value) in numbers(metrics_json) {
            let found = self.curves.binary_search_by(|curve| by_rank(&curve.metric, &metric));
            let at = found.unwrap_or_else(|at| {
                self.curves.insert(at, Curve { metric, points: Vec::new() });
                at
            });
            let points = &mut self.curves[at].points;
            if points.last().is_none_or(|(newest, _)| *newest < number) {
                points.push((number, value));
            }
        }
    }

    pub fn all(&self) -> &[Curve] {
        &self.curves
    }

    pub fn get(&self, metric: &str) -> Option<&Curve> {
        self.curves.iter().find(|curve| curve.metric == metric)
    }
}

/// The finite numbers of a round's metrics: loss and accuracy first, then the others by name.
pub fn numbers(metrics_json: &str) -> Vec<(String, f64)> {
    let metrics = serde_json::from_str::<Value>(metrics_json).unwrap_or(Value::Null);
    let Some(map) = metrics.as_object() else { return Vec::new() };
    let finite = |value: &Value| value.as_f64().filter(|number| number.is_finite());
    let mut pairs: Vec<(String, f64)> =
        map.iter().filter_map(|(name, v)| Some((name.clone(), finite(v)?))).collect();
    pairs.sort_by(|a, b| by_rank(&a.0, &b.0));
    pairs
}

/// Loss and accuracy first, the others by name.
fn by_rank(one: &str, other: &str) -> std::cmp::Ordering {
    let rank = |name: &str| match name {
        "loss" => 0,
        "accuracy" => 1,
        _ => 2,
    };
    rank(one).cmp(&rank(other)).then(one.cmp(other))
}

/// Eighths of a line, the lowest first.
const BARS: [char; 8] = [
    '\u{2581}', '\u{2582}', '\u{2583}', '\u{2584}', '\u{2585}', '\u{2586}', '\u{2587}', '\u{2588}',
];

/// Draws a curve in one line of at most `width` characters. Each character is the mean of a range
/// of points.
pub fn sparkline(points: &[(u64, f64)], width: usize) -> String {
    let columns = width.min(points.len());
    let mean = |column: usize| {
        let part = &points[column * points.len() / columns..(column + 1) * points.len() / columns];
        part.iter().map(|(_, value)| value / part.len() as f64).sum::<f64>()
    };
    let values: Vec<f64> = (0..columns).map(mean).collect();
    let least = values.iter().copied().fold(f64::INFINITY, f64::min);
    let most = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
    // Halved, since the difference of two large numbers may be infinite.
    let span = most / 2.0 - least / 2.0;
    let share = |value: f64| if span > 0.0 { (value / 2.0 - least / 2.0) / span } else { 0.5 };
    let bar = |value: f64| BARS[((share(value) * BARS.len() as f64) as usize).min(BARS.len() - 1)];
    values.into_iter().map(bar).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_metric_has_its_curve_with_loss_and_accuracy_first() {
        let mut curves = Curves::default();
        curves.add(1, "{\"a\":1,\"loss\":2.5,\"note\":\"x\"}");
        curves.add(2, "{\"accuracy\":0.5,\"loss\":1.5}");
        curves.add(2, "{\"loss\":9}");
        curves.add(3, "no JSON");
        let names: Vec<&str> = curves.all().iter().map(|curve| curve.metric.as_str()).collect();
        assert_eq!(names, ["loss", "accuracy", "a"]);
        assert_eq!(curves.all()[0].points, [(1, 2.5), (2, 1.5)]);
        assert_eq!(curves.all()[1].points, [(2, 0.5)]);
        assert_eq!((curves.get("a").is_some(), curves.get("b")), (true, None));
    }

    #[test]
    fn a_sparkline_goes_from_the_least_to_the_greatest() {
        let points = |values: &[f64]| {
            values.iter().enumerate().map(|(i, v)| (i as u64, *v)).collect::<Vec<_>>()
        };
        let line = |values: &[f64], width| sparkline(&points(values), width);
        assert_eq!(
            line(&[0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0], 8),
            BARS.iter().collect::<String>()
        );
        assert_eq!(line(&[3.0, 1.0], 8), "\u{2588}\u{2581}");
        assert_eq!(line(&[0.0, 0.0, 4.0, 4.0], 2), "\u{2581}\u{2588}", "each is the mean of two");
        assert_eq!(line(&[5.0, 5.0], 8), "\u{2585}\u{2585}");
        assert_eq!(line(&[-f64::MAX, f64::MAX], 8), "\u{2581}\u{2588}");
        assert_eq!(line(&[], 8), "");
    }
}
