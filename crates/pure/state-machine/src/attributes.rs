//! Attributes of nodes, and constraints on them.

use std::borrow::Cow;
use std::cmp::Ordering;

use raftgrid_proto::v1::{Constraint, Gpu, Node, Operator};

/// Attributes of each GPU of a node.
const GPU_ATTRIBUTES: [&str; 2] = ["gpu_model", "gpu_memory_bytes"];

/// Returns an attribute of the node, or `None` if it doesn't have it. A label hides a built-in
/// attribute with the same name, except for `cloud_provider` and `region`.
pub fn attribute<'a>(node: &'a Node, key: &str) -> Option<Cow<'a, str>> {
    match key {
        "cloud_provider" => return Some(Cow::Borrowed(&node.cloud_provider)),
        "region" => return Some(Cow::Borrowed(&node.region)),
        _ => {}
    }
    if let Some(label) = node.labels.iter().find(|label| label.key == key) {
        return Some(Cow::Borrowed(&label.value));
    }
    let capacity = node.get_capacity();
    let stated = |text: &'a str| (!text.is_empty()).then_some(Cow::Borrowed(text));
    let number = |number: u64| (number != 0).then(|| Cow::Owned(number.to_string()));
    match key {
        "node" => Some(Cow::Borrowed(&node.node_id)),
        "arch" => stated(&node.arch),
        "os" => stated(&node.os),
        "cpu_milli" => number(capacity.cpu_milli),
        "memory_bytes" => number(capacity.memory_bytes),
        "gpus" => Some(Cow::Owned(capacity.gpus.to_string())),
        "slots" => Some(Cow::Owned(capacity.slots.to_string())),
        _ => None,
    }
}

/// Checks whether the node satisfies the constraint. The error is the node's value, or `None` if it
/// doesn't have the attribute. One of its GPUs is enough.
pub(crate) fn check_constraint(node: &Node, constraint: &Constraint) -> Result<(), Option<String>> {
    let key = constraint.key.as_str();
    if is_about_gpus(node, constraint) {
        let mut values: Vec<String> = node.gpus.iter().map(|gpu| value_of_gpu(gpu, key)).collect();
        if values.iter().any(|value| matches(constraint, Some(value))) {
            return Ok(());
        }
        values.dedup();
        return Err(Some(values.join(" and ")));
    }
    let found = attribute(node, key);
    if matches(constraint, found.as_deref()) {
        return Ok(());
    }
    Err(found.map(Cow::into_owned))
}

/// Whether the constraint applies to each card of the node.
pub(crate) fn is_about_gpus(node: &Node, constraint: &Constraint) -> bool {
    let key = constraint.key.as_str();
    GPU_ATTRIBUTES.contains(&key)
        && !node.gpus.is_empty()
        && !node.labels.iter().any(|label| label.key == key)
}

/// `key` is one of `GPU_ATTRIBUTES`.
pub(crate) fn value_of_gpu(gpu: &Gpu, key: &str) -> String {
    if key == "gpu_model" { gpu.model.clone() } else { gpu.memory_bytes.to_string() }
}

pub(crate) fn matches(constraint: &Constraint, found: Option<&str>) -> bool {
    let wanted = constraint.value.as_str();
    match constraint.operator {
        Operator::OP_EQUAL => found == Some(wanted),
        Operator::OP_NOT_EQUAL => found != Some(wanted),
        Operator::OP_IN => {
            found.is_some_and(|found| constraint.values.iter().any(|value| value == found))
        }
        Operator::OP_AT_LEAST => compare(found, wanted).is_some_and(Ordering::is_ge),
        Operator::OP_AT_MOST => compare(found, wanted).is_some_and(Ordering::is_le),
        Operator::OP_EXISTS => found.is_some(),
        Operator::OP_NOT_EXISTS => found.is_none(),
    }
}

/// Compares both as versions if `wanted` is one, and else as numbers. Returns `None` if that fails.
fn compare(found: Option<&str>, wanted: &str) -> Option<Ordering> {
    let found = found?;
    let Some(wanted) = version(wanted) else { return number(found)?.partial_cmp(&number(wanted)?) };
    // A suffix doesn't count, as in 2.1.0+cu121. Neither do further parts: 12.4.1 is at most v12.4.
    let found = found.trim().trim_start_matches(['v', 'V']);
    let found = found.split(|sign: char| !sign.is_ascii_digit() && sign != '.').next()?;
    let mut found = parts(found.trim_end_matches('.'))?;
    found.resize(wanted.len(), 0);
    Some(found.cmp(&wanted))
}

/// Parses `v12.4`. No constraint has such a bound before cluster version 2.
pub(crate) fn version(text: &str) -> Option<Vec<u64>> {
    parts(text.strip_prefix('v')?)
}

fn parts(version: &str) -> Option<Vec<u64>> {
    version.split('.').map(|part| part.parse().ok()).collect()
}

/// A number. Whole numbers are compared exactly, all others as floats.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Number {
    Whole(i128),
    Real(f64),
}

impl Number {
    fn real(self) -> f64 {
        match self {
            Self::Whole(whole) => whole as f64,
            Self::Real(real) => real,
        }
    }
}

impl PartialEq for Number {
    fn eq(&self, other: &Self) -> bool {
        self.partial_cmp(other) == Some(Ordering::Equal)
    }
}

impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Whole(a), Self::Whole(b)) => Some(a.cmp(b)),
            (a, b) => a.real().partial_cmp(&b.real()),
        }
    }
}

/// Parses a finite number.
pub(crate) fn number(text: &str) -> Option<Number> {
    let text = text.trim();
    if let Ok(whole) = text.parse::<i128>() {
        return Some(Number::Whole(whole));
    }
    text.parse::<f64>().ok().filter(|real| real.is_finite()).map(Number::Real)
}

/// Describes the wanted value for people.
pub(crate) fn wanted(constraint: &Constraint) -> String {
    let value = &constraint.value;
    match constraint.operator {
        Operator::OP_EQUAL => value.clone(),
        Operator::OP_NOT_EQUAL => format!("anything but {value}"),
        Operator::OP_IN => format!("one of {}", constraint.values.join(", ")),
        Operator::OP_AT_LEAST => format!("at least {value}"),
        Operator::OP_AT_MOST => format!("at most {value}"),
        Operator::OP_EXISTS => "any".to_owned(),
        Operator::OP_NOT_EXISTS => "none".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use protobuf::RepeatedField;
    use raftgrid_proto::v1::Label;

    use super::*;

    fn node() -> Node {
        let mut node = Node {
            node_id: "a".into(),
            region: "eu".into(),
            arch: "x86_64".into(),
            ..Node::default()
        };
        let label = |key: &str, value: &str| Label {
            key: key.into(),
            value: value.into(),
            ..Label::default()
        };
        node.labels = RepeatedField::from_vec(vec![label("rack", "7"), label("speed", "2.5")]);
        node.mut_capacity().memory_bytes = 9_007_199_254_740_993;
        let gpu = |memory_bytes| Gpu { model: "T4".into(), memory_bytes, ..Gpu::default() };
        node.gpus = RepeatedField::from_vec(vec![gpu(16), gpu(24)]);
        node
    }

    fn constraint(key: &str, operator: Operator, values: &[&str]) -> Constraint {
        let mut constraint = Constraint { key: key.into(), operator, ..Constraint::default() };
        match (operator, values) {
            (Operator::OP_IN, values) => {
                constraint.values = values.iter().map(|value| (*value).to_owned()).collect()
            }
            (_, [value]) => constraint.value = (*value).to_owned(),
            _ => {}
        }
        constraint
    }

    #[test]
    fn each_operator_compares_as_it_says() {
        use Operator as O;
        let cases: &[(&str, Operator, &[&str], bool)] = &[
            ("region", O::OP_EQUAL, &["eu"], true),
            ("region", O::OP_NOT_EQUAL, &["eu"], false),
            ("region", O::OP_NOT_EQUAL, &["us"], true),
            ("zone", O::OP_NOT_EQUAL, &["1"], true),
            ("arch", O::OP_IN, &["aarch64", "x86_64"], true),
            ("arch", O::OP_IN, &["aarch64"], false),
            ("rack", O::OP_AT_LEAST, &["7"], true),
            ("rack", O::OP_AT_LEAST, &["10"], false),
            ("rack", O::OP_AT_MOST, &["10"], true),
            ("speed", O::OP_AT_LEAST, &["2.25"], true),
            ("speed", O::OP_AT_MOST, &["2"], false),
            ("region", O::OP_AT_LEAST, &["1"], false),
            ("memory_bytes", O::OP_AT_LEAST, &["9007199254740993"], true),
            ("memory_bytes", O::OP_AT_LEAST, &["9007199254740994"], false),
            ("rack", O::OP_EXISTS, &[], true),
            ("zone", O::OP_EXISTS, &[], false),
            ("zone", O::OP_NOT_EXISTS, &[], true),
            ("os", O::OP_NOT_EXISTS, &[], true),
            ("node", O::OP_EQUAL, &["a"], true),
            ("gpu_model", O::OP_EQUAL, &["T4"], true),
            ("gpu_memory_bytes", O::OP_AT_LEAST, &["16"], true),
            ("gpu_memory_bytes", O::OP_AT_LEAST, &["24"], true),
            ("gpu_memory_bytes", O::OP_AT_LEAST, &["25"], false),
        ];
        for (key, operator, values, satisfied) in cases {
            let constraint = constraint(key, *operator, values);
            assert_eq!(
                check_constraint(&node(), &constraint).is_ok(),
                *satisfied,
                "{key} {operator:?} {values:?}"
            );
        }
    }

    #[test]
    fn a_label_hides_a_built_in_attribute() {
        let mut node = node();
        node.labels.push(Label { key: "arch".into(), value: "mine".into(), ..Label::default() });
        assert!(
            check_constraint(&node, &constraint("arch", Operator::OP_EQUAL, &["mine"])).is_ok()
        );
    }

    #[test]
    fn versions_are_compared_part_by_part() {
        for (found, wanted, order) in [
            ("12.9", "v12.10", Some(Ordering::Less)),
            ("12.9", "v12.4.1", Some(Ordering::Greater)),
            ("3.11", "v3.9", Some(Ordering::Greater)),
            ("12.4.1", "v12.4", Some(Ordering::Equal)),
            ("12", "v12.0.1", Some(Ordering::Less)),
            ("v2.1.0+cu121", "v2.1.0", Some(Ordering::Equal)),
            ("none", "v1", None),
            ("12.9", "12.10", Some(Ordering::Greater)),
        ] {
            assert_eq!(compare(Some(found), wanted), order, "{found} and {wanted}");
        }
    }
}
