//! Averages the metrics that trainers send with their contributions.
//!
//! Each contribution has a JSON object. Its finite numbers are averaged; all other values, and
//! texts that are not an object, are ignored. For each name, the mean covers the contributions that
//! have it, in shard order and in f64: (((0 + w₀·x₀) + w₁·x₁) + …) / ((0 + w₀) + w₁ …).

use std::collections::BTreeMap;

use raftgrid_proto::limits::{METRICS_BYTES_MAX, METRICS_MAX};
use serde_json::Value;

use crate::validation::effective_weight;

/// Returns the means as a compact JSON object with sorted names. Each mean is the shortest decimal
/// that parses to the same value.
///
/// `contributions` has (weight, JSON) in shard order. Weight 0 counts as 1. Contributions with an
/// invalid weight and means that are not finite are ignored. The first [`METRICS_MAX`] names are
/// kept, or fewer if the result would have more than [`METRICS_BYTES_MAX`] bytes: contributions may
/// have different names, and the state machine refuses a model with larger metrics.
pub fn mean_metrics(contributions: &[(f64, &str)]) -> String {
    let mut sums: BTreeMap<String, (f64, f64)> = BTreeMap::new();
    for (weight, text) in contributions {
        let (Ok(weight), Some(metrics)) = (effective_weight(*weight), numbers(text)) else {
            continue;
        };
        for (name, value) in metrics {
            let (sum, weight_sum) = sums.entry(name).or_insert((0.0, 0.0));
            *sum += weight * value;
            *weight_sum += weight;
        }
    }
    let means = sums.into_iter().map(|(name, (sum, weight_sum))| (name, sum / weight_sum));
    let mut json = "{}".to_owned();
    for mean in means.filter(|(_, mean)| mean.is_finite()).take(METRICS_MAX) {
        let object = serde_json::to_string(&BTreeMap::from([mean]))
            .expect("a finite number has a JSON form");
        if json.len() + object.len() > METRICS_BYTES_MAX {
            break;
        }
        json.pop();
        json.push_str(if json.len() == 1 { "" } else { "," });
        json.push_str(&object[1..]);
    }
    json
}

fn numbers(text: &str) -> Option<BTreeMap<String, f64>> {
    if text.len() > METRICS_BYTES_MAX {
        return None;
    }
    let object: BTreeMap<String, Value> = serde_json::from_str(text).ok()?;
    let pairs = object.into_iter().filter_map(|(name, value)| Some((name, value.as_f64()?)));
    Some(pairs.filter(|(_, value)| value.is_finite()).collect())
}
