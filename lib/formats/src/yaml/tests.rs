//! Tests of the YAML reader.

use serde_json::{Value, json};

fn read(bytes: impl AsRef<[u8]>) -> Result<(Value, Vec<String>), String> {
    super::parse(bytes.as_ref()).map_err(|error| error.to_string())
}

#[test]
fn encodings_line_ends_and_separators_do_not_change_the_value() {
    let text = "a: é\nb: |\n  x\n  y\n";
    let marked = format!("\u{feff}{text}");
    let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    for bytes in [
        marked.clone().into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
        text.replace('\n', "\r\n").into_bytes(),
        format!("---\n{text}---\n").into_bytes(),
        format!("# comment\n---\n{text}...\n---\n# end").into_bytes(),
    ] {
        assert_eq!(read(bytes), Ok((json!({"a": "é", "b": "x\ny\n"}), Vec::new())));
    }
}

#[test]
fn the_last_key_and_the_first_document_count_and_the_rest_is_reported() {
    let (value, problems) = read("a: 1\na: 2\n---\nb: 3").unwrap();
    assert_eq!(value, json!({"a": 2}));
    assert_eq!(problems[0], "line 2: key \"a\" already set in map");
    assert!(problems[1].starts_with("only the first"));
}

#[test]
fn a_hash_that_looks_like_a_huge_number_is_a_string() {
    let (value, _) = read("é: &h 12e4567 # hash\nb: [1e999, 1e3, *h, nan, inf]\nc: x 1e999").unwrap();
    assert_eq!(
        value,
        json!({"é": "12e4567", "b": ["1e999", 1000, "12e4567", "nan", "inf"], "c": "x 1e999"})
    );
}

#[test]
fn one_anchor_may_be_used_often() {
    let (value, _) = read(format!("[&a {{k: v}}{}]", ", *a".repeat(2000))).unwrap();
    assert_eq!(value, json!(vec![json!({"k": "v"}); 2001]));
}

#[test]
fn refusals_say_what_is_wrong() {
    let level = |n| format!("l{}: &l{} [{}]\n", n + 1, n + 1, format!("*l{n},").repeat(9));
    let laughs = format!("l0: &l0 x\n{}", (0..9).map(level).collect::<String>());
    let wide = format!("[&a {}{}]", "x".repeat(1 << 16), ", *a".repeat(1000));
    let nest = |levels, inner: &str| format!("{}{inner}{}", "[".repeat(levels), "]".repeat(levels));
    assert!(read(nest(64, "x")).is_ok());
    let deep = nest(65, "x");
    let keys: String = (0..5000).map(|key| format!("k{key}: 1, ")).collect();
    let merges = format!("{}{{{keys}}}{}", "{<<: ".repeat(60), "}".repeat(60));
    let deep_by_alias = format!("[&a {}, {}]", nest(40, "x"), nest(40, "*a"));
    for (bytes, part) in [
        (&b"a: b\nc: \xe9"[..], "line 2: the text is not valid UTF-8"),
        (b"a\0:\0 \0b\0", "line 1: the text is not valid UTF-8"),
        (b"# nothing\n---\n", "the document is empty"),
        (b"a: .inf", "quote it if it is a string at line 1"),
        (b"a: *.example.com", "quote a string that begins with *"),
        (b"a: [b", "line 1"),
        (merges.as_bytes(), "the document is too large"),
        (deep.as_bytes(), "nested more than 64 levels deep"),
        (deep_by_alias.as_bytes(), "nested more than 64 levels deep"),
        (laughs.as_bytes(), "aliases expand to too much"),
        (wide.as_bytes(), "aliases expand to too much"),
    ] {
        let error = read(bytes).unwrap_err();
        assert!(error.contains(part) && !error.contains('\n'), "{error}");
    }
}

#[test]
fn only_a_key_that_is_written_twice_is_a_repeated_key() {
    for (text, is_repeated) in [
        ("{<<: {a: 1}, a: 2}", false),
        ("{a: 2, <<: {a: 1}}", false),
        ("{<<: {a: 1}, a: 2, a: 3}", true),
        ("{on: 1, 'true': 2}", true),
    ] {
        assert_eq!(!read(text).unwrap().1.is_empty(), is_repeated, "{text}");
    }
}

/// `tests/compare/record_yaml.py` generates the cases, and records kubectl's answers.
#[test]
fn values_keys_and_merges_are_read_as_kubectl_reads_them() {
    // kubectl prints an integer of more than 63 bits as a float.
    let is_same = |ours: &Value, theirs: &Value| {
        ours == theirs || (!ours[0].is_i64() && ours[0].is_number() && ours[0].as_f64() == theirs[0].as_f64())
    };
    let mut differences = Vec::new();
    for line in include_str!("recorded.tsv").lines() {
        let (case, answer) = line.split_once('\t').unwrap();
        let ours = read(format!("value: {case}\n")).map(|(document, _)| document["value"].clone());
        match (&ours, serde_json::from_str(answer)) {
            (Ok(ours), Ok(theirs)) if is_same(ours, &theirs) => {}
            (Err(_), Err(_)) => {}
            _ => differences.push(format!("{case}: {ours:?} instead of {answer}")),
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}
