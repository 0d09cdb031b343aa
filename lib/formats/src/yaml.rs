//! YAML as Kubernetes reads it, for request bodies, audit policies, manifests and the dashboard's editor.
//!
//! The text is UTF-8, or UTF-16 with a byte order mark. The first document counts, and of two equal keys the last. Numbers that begin
//! with 0 are octal, as in YAML 1.1: file modes are written so.

use std::borrow::Cow;

use serde::de::DeserializeOwned;
use serde_saphyr::{
    DuplicateKeyPolicy, Error, NonFiniteFloatPolicy, Options, UserMessageFormatter,
    budget::BudgetBreach,
    granit_parser::{Event, Parser, ScalarStyle},
};

/// The limit on all scalars together once aliases are expanded, in bytes.
const MAX_EXPANDED: usize = 16 << 20;
const MAX_DEPTH: usize = 64;

/// Returns the first document, and the problems that strict field validation refuses.
///
/// # Errors
/// A sentence for the author, with line and column if they are known.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, Vec<String>), String> {
    let (documents, mut problems) = parse_all(bytes)?;
    if documents.len() > 1 {
        problems.push("only the first YAML document is read, and there are several".into());
    }
    Ok((
        documents.into_iter().next().ok_or("the document is empty")?,
        problems,
    ))
}

/// Returns all YAML documents that are not empty, and the problems that strict field validation refuses.
///
/// # Errors
/// A sentence for the author, with line and column if they are known.
pub fn parse_all<T: DeserializeOwned>(bytes: &[u8]) -> Result<(Vec<T>, Vec<String>), String> {
    let mut text = decode(bytes)?;
    let mut problems = Vec::new();
    let (mut duplicates, mut is_quoted) = (DuplicateKeyPolicy::Error, false);
    loop {
        let error = match serde_saphyr::from_multiple_with_options::<T>(&text, options(duplicates)) {
            Ok(documents) => return Ok((documents, problems)),
            Err(error) => error,
        };
        match cause(&error) {
            Error::DuplicateMappingKey { .. } if problems.is_empty() => {
                problems.push(describe(&error));
                duplicates = DuplicateKeyPolicy::LastWins;
            }
            Error::NonFiniteFloat { .. } if !is_quoted => {
                text = quote_overflows(&text).into();
                is_quoted = true;
            }
            _ => return Err(describe(&error)),
        }
    }
}

fn options(duplicate_keys: DuplicateKeyPolicy) -> Options {
    serde_saphyr::options! {
        legacy_octal_numbers: true,
        with_snippet: false,
        duplicate_keys: duplicate_keys,
        non_finite_float_policy: NonFiniteFloatPolicy::Reject,
        budget: serde_saphyr::budget! {
            // One anchor may well be used in every container. The limits on the expanded size stop alias bombs.
            enforce_alias_anchor_ratio: false,
            max_total_scalar_bytes: MAX_EXPANDED,
            max_depth: MAX_DEPTH,
        },
    }
}

fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, String> {
    let (encoding, mark) = encoding_rs::Encoding::for_bom(bytes).unwrap_or((encoding_rs::UTF_8, 0));
    let (text, is_malformed) = encoding.decode_without_bom_handling(&bytes[mark..]);
    let fault = text.find(|c| c == '\0' || (is_malformed && c == char::REPLACEMENT_CHARACTER));
    match fault {
        None => Ok(text),
        Some(at) => Err(format!(
            "line {}: the text is not valid {}; save it as UTF-8",
            text[..at].matches('\n').count() + 1,
            encoding.name()
        )),
    }
}

/// Quotes the scalars that look like numbers too large for a float, such as the commit hash `12e4567`. Kubernetes reads them as strings.
fn quote_overflows(text: &str) -> String {
    let (mut quoted, mut copied) = (String::new(), 0);
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if let Event::Scalar(value, ScalarStyle::Plain, ..) = event
            && value.parse().is_ok_and(|number: f64| !number.is_finite())
            && let Some(before) = span.byte_range().and_then(|range| text.get(copied..range.start))
            && text[copied + before.len()..].starts_with(&*value)
        {
            quoted.extend([before, "'", &value, "'"]);
            copied += before.len() + value.len();
        }
    }
    quoted + &text[copied..]
}

fn cause(error: &Error) -> &Error {
    match error {
        Error::AliasError { error, .. } => cause(error),
        other => other,
    }
}

fn describe(error: &Error) -> String {
    let what = match cause(error) {
        Error::DuplicateMappingKey { key: Some(key), .. } => {
            // Worded as in Kubernetes, whose conformance tests look for it.
            let line = error.location().map(|at| format!("line {}: ", at.line()));
            return format!("{}key {key:?} already set in map", line.unwrap_or_default());
        }
        Error::Budget {
            breach: BudgetBreach::Depth { .. },
            ..
        } => format!("nested more than {MAX_DEPTH} levels deep"),
        Error::Budget { .. }
        | Error::AliasReplayLimitExceeded { .. }
        | Error::AliasReplayStackDepthExceeded { .. } => {
            "the document is too large, or its aliases expand to too much".to_owned()
        }
        Error::SerdeUnknownVariant {
            variant, expected, ..
        } => format!("{variant:?} is not one of {}", expected.join(", ")),
        Error::NonFiniteFloat { value, .. } => {
            format!("{value} is not a finite number; quote it if it is a string")
        }
        Error::UnknownAnchor { .. } => {
            "the alias has no anchor; quote a string that begins with *".to_owned()
        }
        Error::Unexpected { expected, .. } => format!(
            "expected {}",
            match *expected {
                "sequence start" => "a list",
                "mapping start" => "keys with values",
                "string scalar" => "a string",
                other => other,
            }
        ),
        _ => return error.render_with_formatter(&UserMessageFormatter),
    };
    match error.location() {
        Some(at) => format!("{what} at line {}, column {}", at.line(), at.column()),
        None => what,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    fn read(bytes: impl AsRef<[u8]>) -> Result<(Value, Vec<String>), String> {
        super::parse(bytes.as_ref())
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
            json!({"é": "12e4567", "b": ["1e999", 1000.0, "12e4567", "nan", "inf"], "c": "x 1e999"})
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
        for (bytes, part) in [
            (&b"a: b\nc: \xe9"[..], "line 2: the text is not valid UTF-8"),
            (b"a\0:\0 \0b\0", "line 1: the text is not valid UTF-8"),
            (b"# nothing\n---\n", "the document is empty"),
            (b"a: .inf", "quote it if it is a string at line 1"),
            (b"a: *.example.com", "quote a string that begins with *"),
            (b"a: [b", "line 1"),
            (laughs.as_bytes(), "aliases expand to too much"),
            (wide.as_bytes(), "aliases expand to too much"),
        ] {
            let error = read(bytes).unwrap_err();
            assert!(error.contains(part) && !error.contains('\n'), "{error}");
        }
    }
}
