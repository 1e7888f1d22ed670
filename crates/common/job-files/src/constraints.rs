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

/// Signs that belong to the conditions of other programs. In a value, they would make `!=` true for
/// every node.
const FOREIGN_SIGNS: [char; 13] =
    [',', ';', '&', '=', '<', '>', '*', '"', '\'', '[', ']', '{', '}'];
/// A smaller number without a unit is meant in MiB or GiB.
const PLAIN_BYTES_MIN: u64 = 1 << 24;
/// A smaller number is meant in cores.
const CPU_MILLI_MIN: u64 = 500;
/// Other names of the values of `arch`.
const ARCHITECTURES: [(&str, &[&str]); 2] = [
    ("aarch64", &["arm64", "arm", "armv8", "arm64v8"]),
    ("x86_64", &["amd64", "x64", "x86-64", "x86"]),
];
/// The values of a key that ends with one of these words are versions.
const VERSION_WORDS: [&str; 16] = [
    "version",
    "release",
    "cuda",
    "cudnn",
    "nccl",
    "rocm",
    "driver",
    "python",
    "torch",
    "pytorch",
    "jax",
    "tensorflow",
    "kernel",
    "glibc",
    "gcc",
    "ubuntu",
];

/// Reads `KEY`, `!KEY`, `KEY=A|B`, `KEY!=A|B`, `KEY>=N` or `KEY<=N`. A node must satisfy all of the
/// result. The value of a key that ends in `_bytes` may have a unit. `place` names the flag or key
/// in errors.
pub fn parse(place: &str, text: &str) -> Result<Vec<Constraint>> {
    read(text).map_err(|error| Error { cause: format!("{place} {text} {}", error.cause), ..error })
}

fn read(text: &str) -> Result<Vec<Constraint>> {
    let (key, operator, value) = split(text.trim())?;
    let one = |value| Constraint { key: key.to_owned(), operator, value, ..Constraint::default() };
    Ok(match operator {
        Operator::OP_AT_LEAST | Operator::OP_AT_MOST => vec![one(bound(key, value)?)],
        Operator::OP_NOT_EQUAL => choices(key, value)?.into_iter().map(one).collect(),
        Operator::OP_EQUAL | Operator::OP_IN => match choices(key, value)?.as_slice() {
            [only] => vec![one(only.clone())],
            values => {
                let values = values.into();
                vec![Constraint { operator: Operator::OP_IN, values, ..one(String::new()) }]
            }
        },
        Operator::OP_EXISTS | Operator::OP_NOT_EXISTS => vec![one(String::new())],
    })
}

fn split(text: &str) -> Result<(&str, Operator, &str)> {
    let wrong = |why: &str| Err(Error::new(why, "region=eu, or gpu_memory_bytes>=40GiB"));
    let split = SIGNS.iter().find_map(|(sign, operator)| {
        let (key, value) = text.split_once(sign)?;
        Some((key.trim(), *operator, value.trim()))
    });
    let (key, operator, value) = match (split, text.strip_prefix('!')) {
        (Some(split), _) => split,
        (None, Some(key)) => (key.trim(), Operator::OP_NOT_EXISTS, ""),
        (None, None) => (text, Operator::OP_EXISTS, ""),
    };
    if key.is_empty() {
        return wrong("names no attribute");
    }
    if key.contains(['<', '>', '~']) || value.starts_with(['<', '>', '=', '!']) {
        return wrong("has an unknown operator; there are =, !=, >= and <=");
    }
    let is_odd = |sign: char| FOREIGN_SIGNS.contains(&sign) || " |!(".contains(sign);
    if key.contains(is_odd) || value.contains(FOREIGN_SIGNS) || value.starts_with('(') {
        let hint = "one condition in each flag or item, and zone=a|b for several values";
        return Err(Error::new("is not one condition", hint));
    }
    Ok((key, operator, value))
}

/// Returns the values of `A|B`, each also in the spelling of workers. A label may have the other.
fn choices(key: &str, text: &str) -> Result<Vec<String>> {
    let mut values = Vec::new();
    for value in text.split('|').map(str::trim) {
        if value.is_empty() {
            return Err(Error::new("lacks a value", "zone=a, or zone=a|b"));
        }
        let value = amount(key, value)?;
        let own = own_spelling(key, &value).filter(|own| *own != value);
        values.extend(own.into_iter().chain([value]));
    }
    Ok(values)
}

fn own_spelling(key: &str, value: &str) -> Option<String> {
    let lower = value.to_lowercase();
    let known = ARCHITECTURES.iter().find(|(_, others)| others.contains(&lower.as_str()));
    match (key, known) {
        ("arch", Some((own, _))) => Some((*own).to_owned()),
        ("arch" | "os" | "cloud_provider", _) => Some(lower),
        _ => None,
    }
}

/// Converts a size to bytes. Other values stay as they are.
fn amount(key: &str, value: &str) -> Result<String> {
    let plain = value.parse::<u64>().ok();
    let is_below = |min: u64| plain.is_some_and(|number| (1..min).contains(&number));
    if key == "cpu_milli" && is_below(CPU_MILLI_MIN) {
        return Err(Error::new("counts thousandths of a core", format!("{key}>={value}000")));
    }
    if !key.ends_with("_bytes") {
        return Ok(value.to_owned());
    }
    if is_below(PLAIN_BYTES_MIN) {
        return Err(Error::new("has a size without a unit", format!("{key}>={value}GiB")));
    }
    let invalid = || Error::new("has no valid size", format!("{key}>=40GiB"));
    Ok(plain.or_else(|| size::parse(value).ok()).ok_or_else(invalid)?.to_string())
}

/// Returns the number or version of `>=` and `<=`. A version begins with `v`, so that the cluster
/// puts 12.10 after 12.9.
fn bound(key: &str, value: &str) -> Result<String> {
    let value = amount(key, value)?;
    let digits = value.strip_prefix(['v', 'V']).unwrap_or(&value);
    let parts: Vec<&str> = digits.split('.').collect();
    let is_dotted = parts.iter().all(|part| part.parse::<u64>().is_ok());
    let last_word = key.rsplit(['_', '-', '.', '/']).next().unwrap_or(key).to_lowercase();
    let names_version = VERSION_WORDS.contains(&last_word.as_str());
    if is_dotted && (digits != value || parts.len() > 2 || names_version) {
        return Ok(format!("v{digits}"));
    }
    match parts[..] {
        [_, fraction] if is_dotted && fraction != "0" && fraction.ends_with('0') => {
            let number = value.trim_end_matches('0').trim_end_matches('.');
            let hint = format!("{number} for a number, or v{value} for a version");
            Err(Error::new("could have a number or a version", hint))
        }
        _ if value.parse::<f64>().is_ok_and(f64::is_finite) => Ok(value),
        _ => Err(Error::new("needs a number or a version", "rack>=7, or cuda>=v12.4")),
    }
}

/// Reads a constraint that only ranks the nodes.
pub fn preferences(place: &str, text: &str) -> Result<Vec<Preference>> {
    let prefer =
        |wanted| Preference { wanted: Some(wanted).into(), weight: 1, ..Preference::default() };
    Ok(parse(place, text)?.into_iter().map(prefer).collect())
}

/// Reads an entry of the table `constraints`. Its value may begin with an operator.
pub(crate) fn of_table(key: &str, value: &str) -> Result<Vec<Constraint>> {
    let sign = if value.starts_with(['<', '>', '=']) || value.starts_with("!=") { "" } else { "=" };
    parse("the constraint", &format!("{key}{sign}{value}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_constraint_is_read_as_it_is_written() {
        let read = |text: &str| {
            let constraint = parse("--require", text).expect("well formed").remove(0);
            (constraint.key, constraint.operator, constraint.value, constraint.values.into_vec())
        };
        let is = |key: &str, operator, value: &str| {
            (key.to_owned(), operator, value.to_owned(), Vec::new())
        };
        assert_eq!(read("region=eu"), is("region", Operator::OP_EQUAL, "eu"));
        assert_eq!(read("arch!=arm64"), is("arch", Operator::OP_NOT_EQUAL, "aarch64"));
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
            assert!(parse("--require", wrong).is_err(), "{wrong}");
        }
        assert!(parse("--require", "=x").unwrap_err().to_string().contains("names no attribute"));
    }

    #[test]
    fn a_table_has_the_operators_of_the_flag() {
        for (value, flag) in [("eu", "a=eu"), (">=2", "a>=2"), ("!=x", "a!=x"), ("x|y", "a=x|y")] {
            assert_eq!(of_table("a", value).expect(value), parse("--require", flag).expect(flag));
        }
    }

    #[test]
    fn a_constraint_means_what_people_mean_by_it() {
        for (text, wanted) in [
            ("region!=eu|us", "OP_NOT_EQUAL eu, OP_NOT_EQUAL us"),
            ("arch!=arm64", "OP_NOT_EQUAL aarch64, OP_NOT_EQUAL arm64"),
            ("arch=AMD64", "OP_IN x86_64|AMD64"),
            ("os=Linux", "OP_IN linux|Linux"),
            ("gpu_model=Tesla T4", "OP_EQUAL Tesla T4"),
            ("gpu_memory_bytes=1KiB|2KiB", "OP_IN 1024|2048"),
            ("gpu_memory_bytes>=17179869184", "OP_AT_LEAST 17179869184"),
            ("cuda>=12.10", "OP_AT_LEAST v12.10"),
            ("lib_version<=3.9", "OP_AT_MOST v3.9"),
            ("lib>=12.4.1", "OP_AT_LEAST v12.4.1"),
            ("lib>=v1.10", "OP_AT_LEAST v1.10"),
            ("speed>=2.25", "OP_AT_LEAST 2.25"),
        ] {
            let show =
                |it: &Constraint| format!("{:?} {}{}", it.operator, it.value, it.values.join("|"));
            let found: Vec<String> = parse("", text).expect(text).iter().map(show).collect();
            assert_eq!(found.join(", "), wanted);
        }
    }

    #[test]
    fn a_constraint_that_could_mean_something_else_is_refused() {
        for (text, hint) in [
            ("region!=eu,zone!=a", "one condition"),
            ("region!=eu,us", "zone=a|b"),
            ("region!=eu && zone!=a", "one condition"),
            ("region!=eu*", "one condition"),
            ("region!='eu'", "one condition"),
            ("!region=eu", "one condition"),
            ("!spot,!slow", "one condition"),
            ("region notin (eu)", "one condition"),
            ("region!=", "zone=a"),
            ("gpu_memory_bytes>=80", "gpu_memory_bytes>=80GiB"),
            ("cpu_milli>=8", "cpu_milli>=8000"),
            ("lib>=1.10", "1.1 for a number, or v1.10 for a version"),
            ("rack>=1|2", "rack>=7"),
        ] {
            let error = parse("--require", text).expect_err(text);
            assert!(error.cause.contains(text) && error.hint.contains(hint), "{error}");
        }
    }
}
