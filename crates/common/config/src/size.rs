//! Sizes of flags, settings and job files: `512MiB`, `2GB`, `64KiB`, `100B`, or `0`.

use bytesize::ByteSize;

use crate::InvalidValue;

/// Largest size in bytes. bytesize gives `u64::MAX` for everything that is larger than that.
const BYTES_MAX: u64 = 1 << 53;

/// Reads a size; gives bytes. Only 0 needs no unit, because `--memory 16` never means bytes.
pub fn parse(text: &str) -> Result<u64, InvalidValue> {
    let size = text.trim().parse::<ByteSize>().ok().map(|size| size.as_u64());
    let lacks_unit = text.trim().ends_with(|letter: char| letter.is_ascii_digit());
    match size {
        Some(1..) if lacks_unit => Err(InvalidValue::new("size without a unit", text, "512MiB")),
        Some(bytes @ ..=BYTES_MAX) => Ok(bytes),
        _ => Err(InvalidValue::new("size", text, "512MiB")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_a_unit_or_is_zero() {
        for (text, bytes) in [
            ("512MiB", 512 << 20),
            ("64KiB", 64 << 10),
            ("80GiB", 80 << 30),
            ("2GB", 2_000_000_000),
            ("1.5 GB", 1_500_000_000),
            ("7B", 7),
            ("0", 0),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn everything_else_is_refused_with_an_example() {
        for text in ["", "16", "-1", "-1GiB", "2 parsecs", "1e3", "1.5", "much", "999999999TiB"] {
            assert!(parse(text).is_err(), "{text}");
        }
        let error = parse("much").expect_err("it is no size");
        assert_eq!(error.to_string(), "invalid size \"much\" (example: 512MiB)");
    }
}
