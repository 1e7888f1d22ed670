//! Keeps the generated parts of the reference pages current. Tests call it.
//!
//! A part is the text between the lines `<!-- generated: NAME -->` and `<!-- end of generated -->`.

use std::fs;
use std::path::Path;

/// With the value `1`, [`check`] rewrites the page.
const UPDATE_VARIABLE: &str = "RAFTGRID_UPDATE_DOCS";
const END: &str = "<!-- end of generated -->";

/// Checks that the part `name` of `page` is `text`. With `RAFTGRID_UPDATE_DOCS=1`, it writes `text`
/// there instead. Check all parts of a page in one test, because tests run at the same time.
///
/// # Panics
///
/// If the part is out of date or missing, or if the page can't be read or written.
pub fn check(page: &Path, name: &str, text: &str) {
    let shown = page.display();
    let old =
        fs::read_to_string(page).unwrap_or_else(|error| panic!("failed to read {shown}: {error}"));
    let Some(new) = replace(&old, name, text) else {
        panic!("{shown} lacks the line `<!-- generated: {name} -->`, or `{END}` after it");
    };
    if new == old {
        return;
    }
    if std::env::var_os(UPDATE_VARIABLE).is_some_and(|value| value == "1") {
        return fs::write(page, new)
            .unwrap_or_else(|error| panic!("failed to write {shown}: {error}"));
    }
    let (found, expected) =
        old.lines().zip(new.lines()).find(|(old, new)| old != new).unwrap_or_default();
    panic!(
        "the part `{name}` of {shown} is out of date; run this test with {UPDATE_VARIABLE}=1 to \
         regenerate it\n   found: {found}\nexpected: {expected}"
    );
}

/// Returns `page` with `text` as its part `name`, or `None` if a marker is missing. Markdown needs
/// the empty lines around the text.
fn replace(page: &str, name: &str, text: &str) -> Option<String> {
    let begin = format!("<!-- generated: {name} -->");
    let (before, rest) = page.split_once(&begin)?;
    let (old, after) = rest.split_once(END)?;
    // Without its own end, the part would swallow the next one.
    (!old.contains("<!-- generated: "))
        .then(|| format!("{before}{begin}\n\n{}\n\n{END}{after}", text.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_part_is_replaced() {
        let part =
            |name: &str, text: &str| format!("<!-- generated: {name} -->\n\n{text}\n\n{END}\n");
        let page =
            |text: &str| format!("# Title\n{}between\n{}", part("a", text), part("b", "other"));
        assert_eq!(replace(&page("old"), "a", "new\n"), Some(page("new")));
        assert_eq!(replace(&page("old"), "c", "new"), None);
        assert_eq!(replace(&page("old").replacen(END, "", 1), "a", "new"), None);
    }
}
