//! Conditions on nodes, as flags and job files write them.

use raftgrid_config::size;
use raftgrid_proto::v1::{Constraint, Operator, Preference};

use crate::error::{Error, Result};

const SIGNS: [(&str, Operator); 4] = [
    ("!=", Operator::OP_NOT_EQUAL),
    (">=", Operator::OP_AT_LEAST),
    ("<=", Operator::OP_AT_MOST),
    ("=", Operator::OP_EQUAL),
];

/// Reads `KEY`, `!KEY`, `KEY=VALUE`, `KEY=A|B`, `KEY!=VALUE`, `KEY>=N` or `KEY<=N`. The value of a
/// key that ends in `_bytes` may have a unit. `place` names the flag or key in errors.
pub fn constraint(place: &str, text: &str) -> Result<Constraint> {
    let wrong = |why: &str| {
        Error::new(format!("{place} {text} {why}"), "region=eu, or gpu_memory_bytes>=40GiB")
    };
    let split = SIGNS.iter().find_map(|(sign, operator)| {
        let (key, value) = text.split_once(sign)?;
        Some((key, *operator, value))
    });
    let (key, operator, value) = match (split, text.strip_prefix('!')) {
        (Some(split), _) => split,
        (None, Some(key)) => (key, Operator::OP_NOT_EXISTS, ""),
        (None, None) => (text, Operator::OP_EXISTS, ""),
    };
    let key = key.trim();
    let value = value.trim();
    if key.is_empty() {
        return Err(wrong("names no attribute"));
    }
    if key.contains(['<', '>']) || value.starts_with(['<', '>', '=']) {
        return Err(wrong("has an unknown operator; there are =, !=, >= and <="));
    }
    let mut constraint = Constraint { key: key.to_owned(), operator, ..Constraint::default() };
    if operator == Operator::OP_EQUAL && value.contains('|') {
        constraint.operator = Operator::OP_IN;
        constraint.values = value.split('|').map(|value| value.trim().to_owned()).collect();
    } else if key.ends_with("_bytes") && !value.is_empty() {
        // The name of the attribute has the unit of a plain number.
        let bytes = value.parse().or_else(|_| size::parse(value));
        constraint.value = bytes.map_err(|_| wrong("has no valid size"))?.to_string();
    } else {
        constraint.value = value.to_owned();
    }
    Ok(constraint)
}

/// Reads a constraint that only ranks the nodes.
pub fn preference(place: &str, text: &str) -> Result<Preference> {
    Ok(Preference {
        wanted: Some(constraint(place, text)?).into(),
        weight: 1,
        ..Preference::default()
    })
}

/// Reads an entry of the table `constraints`. Its value may begin with an operator.
pub(crate) fn of_table(key: &str, value: &str) -> Result<Constraint> {
    let sign = if value.starts_with(['<', '>', '=']) || value.starts_with("!=") { "" } else { "=" };
    constraint("the constraint", &format!("{key}{sign}{value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_constraint_is_read_as_it_is_written() {
        let read = |text: &str| {
            let constraint = constraint("--require", text).expect("well formed");
            (constraint.key, constraint.operator, constraint.value, constraint.values.into_vec())
        };
        let is = |key: &str, operator, value: &str| {
            (key.to_owned(), operator, value.to_owned(), Vec::new())
        };
        assert_eq!(read("region=eu"), is("region", Operator::OP_EQUAL, "eu"));
        assert_eq!(read("arch!=arm64"), is("arch", Operator::OP_NOT_EQUAL, "arm64"));
        assert_eq!(read("rack >= 7"), is("rack", Operator::OP_AT_LEAST, "7"));
        assert_eq!(read("rack<=7"), is("rack", Operator::OP_AT_MOST, "7"));
        assert_eq!(read("ssd"), is("ssd", Operator::OP_EXISTS, ""));
        assert_eq!(read("!spot"), is("spot", Operator::OP_NOT_EXISTS, ""));
        assert_eq!(read("zone=a|b").3, ["a", "b"]);
        assert_eq!(
            read("gpu_memory_bytes>=1KiB"),
            is("gpu_memory_bytes", Operator::OP_AT_LEAST, "1024")
        );
        for wrong in ["gpus>1", "gpus=>1", "gpus==1", "memory_bytes>=much"] {
            assert!(constraint("--require", wrong).is_err(), "{wrong}");
        }
        assert!(
            constraint("--require", "=x").unwrap_err().to_string().contains("names no attribute")
        );
    }

    #[test]
    fn a_table_has_the_operators_of_the_flag() {
        for (value, flag) in [("eu", "a=eu"), (">=2", "a>=2"), ("!=x", "a!=x"), ("x|y", "a=x|y")] {
            assert_eq!(
                of_table("a", value).expect(value),
                constraint("--require", flag).expect(flag)
            );
        }
    }
}
