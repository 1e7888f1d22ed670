//! Shortens the JSON of results and inputs for people. It may be as large as a whole log.

use serde_json::Value;

/// Characters of a text, without the remark that it was shortened.
const TEXT_CHARS_MAX: usize = 160;
/// Characters of one value in a shortened object.
const VALUE_CHARS_MAX: usize = 40;

/// Returns a short text unchanged. Cuts each value of a long object, so that one long value doesn't
/// hide the others.
pub(crate) fn brief(text: &str) -> String {
    if text.chars().count() <= TEXT_CHARS_MAX {
        return text.to_owned();
    }
    let short = match serde_json::from_str::<Value>(text) {
        Ok(Value::Object(fields)) => {
            let pairs: Vec<String> = fields
                .iter()
                .map(|(name, value)| {
                    format!("{name}: {}", cut(&value.to_string(), VALUE_CHARS_MAX))
                })
                .collect();
            pairs.join(", ")
        }
        _ => text.to_owned(),
    };
    format!("{} (-o json shows all)", cut(&short, TEXT_CHARS_MAX))
}

fn cut(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_short_text_stays() {
        for text in ["", "{\"value\":42}", "not JSON"] {
            assert_eq!(brief(text), text);
        }
    }

    #[test]
    fn a_long_value_hides_no_other() {
        let text = json!({"log": "x".repeat(500), "loss": 0.25}).to_string();
        assert_eq!(
            brief(&text),
            format!("log: \"{}…, loss: 0.25 (-o json shows all)", "x".repeat(39))
        );
    }

    #[test]
    fn any_other_text_is_cut_between_characters() {
        assert_eq!(
            brief(&"é".repeat(500)),
            format!("{}… (-o json shows all)", "é".repeat(TEXT_CHARS_MAX))
        );
    }
}
