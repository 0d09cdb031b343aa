//! Estimates the memory of parsed JSON, which is up to a hundred times its length.

/// The allocation of a map with at least one member, which is a node of a B-tree.
const MAP_BYTES: usize = 640;
/// The cost of any other value or key, with the spare capacity of its parent.
const VALUE_BYTES: usize = 64;

/// Estimates the memory of the `Value` that `json` parses to, without allocating.
pub(crate) fn parsed_size(json: &[u8]) -> usize {
    let mut size = json.len();
    let mut rest = json;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b'"' => rest = after_string(rest),
            b'{' if rest.first() != Some(&b'}') => size += MAP_BYTES,
            // A list starts with room for four values.
            b'[' => size += 2 * VALUE_BYTES,
            b',' | b':' => size += VALUE_BYTES,
            _ => {}
        }
    }
    size
}

/// Skips the rest of a string and its closing quote.
pub(crate) fn after_string(mut rest: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr2(b'"', b'\\', rest) {
        if rest[at] == b'"' {
            return &rest[at + 1..];
        }
        rest = rest.get(at + 2..).unwrap_or_default();
    }
    &[]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_in_strings_is_not_counted() {
        let text = serde_json::Value::from(r#"[{"\\":0},"#.repeat(1000)).to_string();
        assert_eq!(parsed_size(text.as_bytes()), text.len());
        assert_eq!(parsed_size(br#""\\","#), 5 + VALUE_BYTES);
        assert_eq!(parsed_size(br#""\"#), 2);
    }
}
