//! Replaces the values of secrets in a task's output.

const MASK: &[u8] = b"***";

/// Works on a stream. It holds back bytes that may be the beginning of a secret.
#[derive(Clone, Debug, Default)]
pub(super) struct Redaction {
    /// The longest first, because one may contain another.
    values: Vec<Vec<u8>>,
    held: Vec<u8>,
}

impl Redaction {
    /// Also replaces the values as JSON and Python print them.
    pub(super) fn new<'a>(values: impl Iterator<Item = &'a String>) -> Self {
        let forms = |value: &'a String| {
            let quoted = serde_json::Value::from(value.trim()).to_string();
            [value.trim().as_bytes().to_vec(), quoted.as_bytes()[1..quoted.len() - 1].to_vec()]
        };
        let mut values: Vec<Vec<u8>> =
            values.flat_map(forms).filter(|value| !value.is_empty()).collect();
        values.sort_by_key(|value| std::cmp::Reverse(value.len()));
        Self { values, held: Vec::new() }
    }

    /// Returns the bytes that can be shown now.
    pub(super) fn push(&mut self, data: &[u8]) -> Vec<u8> {
        self.held.extend_from_slice(data);
        self.release(false)
    }

    /// Returns the rest, at the end of the stream.
    pub(super) fn finish(&mut self) -> Vec<u8> {
        self.release(true)
    }

    pub(super) fn apply(&self, text: &str) -> String {
        let mut whole = Self { values: self.values.clone(), held: text.into() };
        String::from_utf8_lossy(&whole.finish()).into_owned()
    }

    fn release(&mut self, is_last: bool) -> Vec<u8> {
        if self.values.is_empty() {
            return std::mem::take(&mut self.held);
        }
        let mut shown = Vec::new();
        let mut rest = &self.held[..];
        while let Some((first, others)) = rest.split_first() {
            let may_begin =
                |value: &&Vec<u8>| rest.starts_with(value) || (!is_last && value.starts_with(rest));
            match self.values.iter().find(may_begin) {
                Some(value) if value.len() > rest.len() => break,
                Some(value) => {
                    shown.extend_from_slice(MASK);
                    rest = &rest[value.len()..];
                }
                None => {
                    shown.push(*first);
                    rest = others;
                }
            }
        }
        self.held = rest.to_vec();
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_split_of_the_stream_shows_a_secret() {
        let values = ["hunter", "hunter22", "a\nb\n"].map(str::to_owned);
        let text = "hunter22 hunter2 hunt a\nb \"a\\nb\" hhunter hunt";
        for size in 1..=text.len() {
            let mut redaction = Redaction::new(values.iter());
            let mut shown: Vec<u8> =
                text.as_bytes().chunks(size).flat_map(|piece| redaction.push(piece)).collect();
            shown.extend(redaction.finish());
            assert_eq!(
                String::from_utf8_lossy(&shown),
                "*** ***2 hunt *** \"***\" h*** hunt",
                "{size}"
            );
        }
    }
}
