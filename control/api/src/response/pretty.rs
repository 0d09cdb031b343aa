//! Indents JSON without parsing it, which would take up to a hundred times its size in memory.

use bytes::Bytes;

use crate::budget::parsed::after_string;

/// Indentation may make a document this many times larger, plus [`SLACK`]. Deep nesting could otherwise
/// multiply it by a hundred.
pub(super) const MAX_GROWTH: usize = 4;
const SLACK: usize = 64 << 10;

/// Whether an indented text is small enough for the compact one that it was made of.
pub(super) fn is_in_proportion(indented: usize, compact: usize) -> bool {
    indented <= compact * MAX_GROWTH + SLACK
}

/// Indents valid JSON by two spaces per level. Returns it unchanged if that would make it too large.
pub(super) fn indent(json: Bytes) -> Bytes {
    let mut size = 0;
    each_token(&json, |line, token| {
        size += line.map_or(0, |spaces| 1 + spaces) + token.len();
    });
    if !is_in_proportion(size, json.len()) {
        return json;
    }
    let mut out = Vec::with_capacity(size);
    each_token(&json, |line, token| {
        if let Some(spaces) = line {
            out.push(b'\n');
            out.resize(out.len() + spaces, b' ');
        }
        out.extend_from_slice(token);
    });
    out.into()
}

/// Visits the pieces of the indented text. A piece that starts a line comes with the number of spaces before
/// it.
fn each_token(json: &[u8], mut visit: impl FnMut(Option<usize>, &[u8])) {
    let mut at = 0;
    let mut depth = 0_usize;
    let mut previous = 0;
    while let Some(&byte) = json.get(at) {
        let start = at;
        at += 1;
        if byte.is_ascii_whitespace() {
            continue;
        }
        let closes = matches!(byte, b'}' | b']');
        depth = depth.saturating_sub(usize::from(closes));
        // An empty object or list stays on its line.
        let starts_line = previous == b',' || closes != matches!(previous, b'{' | b'[');
        if byte == b'"' {
            at = json.len() - after_string(&json[at..]).len();
        }
        let token = if byte == b':' { b": " } else { &json[start..at] };
        visit(starts_line.then_some(2 * depth), token);
        depth += usize::from(matches!(byte, b'{' | b'['));
        previous = byte;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_result_is_that_of_serde_json() {
        let value = json!({"a": [], "b": {}, "c": [1, {"d": null}, [[]]], "e\"{": "\\", "f": ": , ] \\\" é"});
        let expected = serde_json::to_string_pretty(&value).unwrap();
        assert_eq!(indent(value.to_string().into()), expected);
        assert_eq!(indent(expected.clone().into()), expected);
    }

    #[test]
    fn a_deep_document_is_not_multiplied() {
        let deep = format!("{}{}0{}", "[".repeat(100), "0,".repeat(10_000), "]".repeat(100));
        assert_eq!(indent(deep.clone().into()), deep);
    }
}
