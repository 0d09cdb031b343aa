//! Reads the configuration file: one YAML mapping whose values are scalars, or lists or mappings of scalars.
//!
//! Scalars stay text, as on a command line: `1.20` and `no` are not converted.

use std::path::Path;

use anyhow::{Result, anyhow, bail, ensure};
use skiff_formats::{
    text_file,
    yaml::{self, Content, Node, SyntaxError},
};

use super::foreign;

const MAX_BYTES: u64 = 1 << 20;

/// One key of the file.
#[derive(Debug, PartialEq, Eq)]
pub struct Setting {
    pub key: String,
    pub line: usize,
    /// The values, one per occurrence of the flag. A mapping gives `KEY=VALUE` for each entry.
    pub values: Vec<String>,
    /// Whether the key has no value at all, as in `key:` or `key: null`. An empty list is a value.
    pub is_null: bool,
    /// The meaning of the only value as a switch, if it is one of YAML's booleans, such as `True` or `off`.
    pub switch: Option<bool>,
}

/// Reads the settings in their order. An error names its line, and its key if there is one.
pub fn read(path: &Path) -> Result<Vec<Setting>> {
    let text = text_file::read(path, MAX_BYTES)?;
    parse(&text).map_err(|error| match text_file::line_with_no_break_space(&text) {
        Some(line) => anyhow!("{error}; line {line} has a no-break space"),
        None => error,
    })
}

fn parse(text: &str) -> Result<Vec<Setting>> {
    let mut settings: Vec<Setting> = Vec::new();
    let mut foreign_keys = Vec::new();
    for document in yaml::parse_nodes(text).map_err(name_key)? {
        let Content::Mapping(entries) = &document.content else {
            return Err(not_a_mapping(&document));
        };
        for (key, value) in entries {
            let line = key.line;
            let Some(key) = text_of(key) else {
                bail!("line {line}: expected the name of a flag");
            };
            if let Some(advice) = foreign::setting(key) {
                foreign_keys.push(format!("\n  line {line}: {key:?}: {advice}"));
                continue;
            }
            if let Some(first) = settings.iter().find(|known| known.key == key) {
                bail!(
                    "line {line}: {key:?} is already set in line {}; use a list for several values",
                    first.line
                );
            }
            let values = values(key, value)?;
            settings.push(Setting {
                key: key.to_owned(),
                line,
                is_null: value.content == Content::Null,
                switch: match &values[..] {
                    [only] => yaml::boolean(only),
                    _ => None,
                },
                values,
            });
        }
    }
    ensure!(
        foreign_keys.is_empty(),
        "it has keys of k3s or kind ({}):{}",
        foreign::GUIDE,
        foreign_keys.concat()
    );
    Ok(settings)
}

/// Returns the text of a scalar, without the line break that ends a block scalar.
fn text_of(node: &Node) -> Option<&str> {
    node.text().map(|text| text.trim_end_matches('\n'))
}

fn values(key: &str, value: &Node) -> Result<Vec<String>> {
    let item = |node: &Node| match node.content {
        Content::Sequence(_) | Content::Mapping(_) => bail!(
            "line {}: the values of {key:?} cannot be nested; quote the item if it is text",
            node.line
        ),
        _ => Ok(text_of(node).unwrap_or_default().to_owned()),
    };
    match &value.content {
        Content::Null => Ok(Vec::new()),
        Content::Scalar { .. } => Ok(vec![item(value)?]),
        Content::Sequence(items) => {
            let filled = items.iter().filter(|node| node.content != Content::Null);
            filled.map(item).collect()
        }
        Content::Mapping(entries) => {
            let pair = |(name, value): &(Node, Node)| Ok(format!("{}={}", item(name)?, item(value)?));
            entries.iter().map(pair).collect()
        }
    }
}

fn name_key(error: SyntaxError) -> anyhow::Error {
    match error.keys.first() {
        Some(key) => anyhow!("line {}: invalid YAML in {key:?}: {}", error.line, error.problem),
        None => error.into(),
    }
}

/// Describes a document such as `port:6443` or `port=6443`. Only the key is quoted, because the value may be
/// a token.
fn not_a_mapping(document: &Node) -> anyhow::Error {
    let line = document.line;
    let key = document
        .text()
        .and_then(|text| text.split_once([':', '=']))
        .map(|(key, _)| key.trim_start_matches('-').trim_end())
        .filter(|key| !key.is_empty() && key.chars().all(|c| c.is_ascii_lowercase() || c == '-'));
    let key = key.unwrap_or("key");
    anyhow!("line {line}: expected `{key}: value`, with a space after the colon")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(text: &str) -> Setting {
        let [setting] = parse(text).unwrap().try_into().unwrap();
        setting
    }

    #[test]
    fn encodings_line_endings_and_empty_documents_change_nothing() {
        let plain = "a: 1.20\nb:\n  - x\n  -\nc: ''\nd:\n";
        let expected = parse(plain).unwrap();
        let values: Vec<_> = expected.iter().map(|setting| setting.values.join("|")).collect();
        assert_eq!(values, ["1.20", "x", "", ""]);
        assert_eq!((expected[2].values.len(), expected[3].values.len()), (1, 0));
        let marked = format!("\u{feff}{}---\r\n", plain.replace('\n', "\r\n"));
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [marked.into_bytes(), utf16] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(read(file.path()).unwrap(), expected);
        }
        assert_eq!(parse("# nothing\n").unwrap(), []);
    }

    #[test]
    fn keys_and_values_stay_text() {
        for text in ["1.2", "1.20", "0644", "1e3", "1_000", "off", "True", ".inf"] {
            let setting = only(&format!("{text}: {text}"));
            assert_eq!((&*setting.key, setting.values), (text, vec![text.to_owned()]));
        }
        assert_eq!(only("a: {b: no, on: 010, b: }").values, ["b=no", "on=010", "b="]);
        assert_eq!(only("a: |\n  x\n").values, ["x"]);
    }

    #[test]
    fn one_boolean_is_a_switch() {
        for (value, switch) in [
            ("True", Some(true)),
            ("TRUE", Some(true)),
            ("yes", Some(true)),
            ("'on'", Some(true)),
            ("[n]", Some(false)),
            ("off", Some(false)),
            ("1", None),
            ("[yes, yes]", None),
            ("{a: yes}", None),
            ("", None),
        ] {
            assert_eq!(only(&format!("a: {value}")).switch, switch, "{value}");
        }
    }

    #[test]
    fn an_empty_list_or_text_is_not_null() {
        for (value, is_null) in [
            ("", true),
            ("~", true),
            ("[]", false),
            ("{}", false),
            ("''", false),
        ] {
            assert_eq!(only(&format!("a: {value}")).is_null, is_null, "{value}");
        }
    }

    #[test]
    fn an_alias_repeats_a_value_and_later_documents_add_keys() {
        let settings = parse("a: &list [x, 01]\nb: *list\n---\nc: 1").unwrap();
        assert_eq!(settings[1].values, ["x", "01"]);
        assert_eq!((settings[1].line, settings[2].line), (2, 4));
    }

    #[test]
    fn other_shapes_are_refused_with_their_line_and_key() {
        for (text, words) in [
            ("a: 1\nb: 2\na: 3", "line 3: \"a\" is already set in line 1"),
            ("port:6443", "line 1: expected `port: value`"),
            ("--port=6443", "line 1: expected `port: value`"),
            ("- a: 1", "line 1: expected `key: value`"),
            ("a:\n  - [x]", "line 2: the values of \"a\" cannot be nested"),
            ("a: 1\n b: 2", "line 2: invalid YAML in \"a\""),
            ("a:\n\t- x", "line 2: invalid YAML in \"a\": a tab"),
            ("a: [*.example.com]", "line 1: invalid YAML in \"a\": the alias"),
        ] {
            let message = parse(text).unwrap_err().to_string();
            assert!(message.starts_with(words), "{message}");
        }
        assert!(
            read(Path::new("/dev/zero"))
                .unwrap_err()
                .to_string()
                .contains("1024 KiB")
        );
    }
}
