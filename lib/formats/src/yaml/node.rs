//! Documents as their author wrote them, for files whose readers need lines and unconverted text.

use std::collections::HashSet;

use serde_json::Value;
use serde_saphyr::granit_parser::{ErrorKind, ScalarStyle, Tag};

use super::{
    compose::{self, Budget, Failure, Problem, Tree},
    scalar,
};

/// A key or a value. An alias is a copy of its anchor's node, with the lines of that node.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The line on which the node begins, from 1.
    pub line: usize,
    /// The kind of the node, and what it holds.
    pub content: Content,
}

/// The content of a [`Node`].
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// Nothing, `~` or `null`.
    Null,
    /// Any other scalar.
    Scalar {
        /// The text without its quotes and escapes. `0644` and `no` stay as they are.
        text: String,
        /// The value that Kubernetes gives the scalar. If it refuses one, such as `.inf`, this is the text.
        value: Value,
    },
    /// The items of a list.
    Sequence(Vec<Node>),
    /// The keys and values in their order, including repeated keys. The entries that `<<` adds come last, and
    /// never replace a key that the mapping has itself.
    Mapping(Vec<(Node, Node)>),
}

impl Node {
    /// Returns the text of a scalar that is not null.
    pub fn text(&self) -> Option<&str> {
        match &self.content {
            Content::Scalar { text, .. } => Some(text),
            _ => None,
        }
    }
}

/// A text is malformed or exceeds a limit. The message quotes no key and no value, which may be secret.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: invalid YAML: {problem}")]
pub struct SyntaxError {
    /// The line of the fault, from 1.
    pub line: usize,
    /// The keys in whose value the fault is, the outermost first.
    pub keys: Vec<String>,
    /// The fault, and its remedy if there is one.
    pub problem: String,
}

/// Returns all documents that are not empty, within the same limits as [`parse_all`](super::parse_all).
///
/// # Errors
/// See [`SyntaxError`].
pub fn parse_nodes(text: &str) -> Result<Vec<Node>, SyntaxError> {
    match compose::documents(text) {
        Ok((documents, _)) => Ok(documents),
        Err(failure) => Err(explain(&failure, text)),
    }
}

fn explain(failure: &Failure<Node>, text: &str) -> SyntaxError {
    let mut line = failure.line;
    let mut problem = failure.problem.to_string();
    if let Problem::Syntax(kind) = &failure.problem {
        // The parser reports a tab after a plain scalar at the start of that scalar.
        if matches!(**kind, ErrorKind::TabInPlainScalar) {
            let mut lines = (1..).zip(text.lines()).skip(line.saturating_sub(1));
            let indented = lines.find(|(_, text)| text.trim_start_matches(' ').starts_with('\t'));
            line = indented.map_or(line, |(number, _)| number);
        }
        problem = advice(kind).map_or(problem, str::to_owned);
        if let Some(index) = text.lines().take(line).position(|text| text.starts_with("```")) {
            line = index + 1;
            problem = "remove the lines with ```, which belong to Markdown".to_owned();
        }
    }
    let keys = failure.open_keys.iter().rev().map_while(Node::text);
    SyntaxError {
        line,
        keys: keys.map(str::to_owned).collect(),
        problem,
    }
}

/// Words the common slips with their remedy.
fn advice(kind: &ErrorKind) -> Option<&'static str> {
    Some(match kind {
        ErrorKind::TabNotAllowed
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabAtBlockScalarStart
        | ErrorKind::TabInIndentation
        | ErrorKind::TabInPlainScalar => "a tab is not allowed here; use spaces",
        // The parser's own message quotes the character, which may be the start of a password.
        ErrorKind::UnexpectedCharacter { .. } => "a character is not allowed here; put the value in quotes",
        ErrorKind::SimpleKeyExpected | ErrorKind::InvalidSimpleKey => {
            "expected `key: value`, with a space after the colon"
        }
        _ if compose::is_stray_colon(kind) => {
            "unexpected colon; in this line and the one above, check the indentation, put a space after the \
             key's colon, and quote a value that contains a colon"
        }
        _ => return None,
    })
}

#[derive(Default)]
pub(super) struct Entries {
    written: Vec<(Node, Node)>,
    /// The entries of `<<`. Of those with equal keys, the first counts.
    merged: Vec<(Node, Node)>,
}

impl Tree for Node {
    type Key = Self;
    type Entries = Entries;

    fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Result<Self, Problem> {
        // An application's own tag, such as `!secret`, says nothing about the type.
        let tag = tag.filter(|tag| tag.suffix_in_namespace(scalar::STANDARD_TAGS).is_some());
        let content = match scalar::resolve(text, style, tag) {
            Ok(Value::Null) => Content::Null,
            resolved => Content::Scalar {
                text: text.to_owned(),
                value: resolved.map_or_else(|_| text.into(), scalar::as_value),
            },
        };
        Ok(Self { line, content })
    }

    fn sequence(items: Vec<Self>, line: usize) -> Self {
        let content = Content::Sequence(items);
        Self { line, content }
    }

    fn mapping(entries: Entries, line: usize) -> Self {
        let Entries {
            mut written,
            mut merged,
        } = entries;
        if !merged.is_empty() {
            let name = |key: &Self| key.text().map(str::to_owned);
            let mut names: HashSet<_> = written.iter().map(|(key, _)| name(key)).collect();
            merged.retain(|(key, _)| names.insert(name(key)));
            written.append(&mut merged);
        }
        let content = Content::Mapping(written);
        Self { line, content }
    }

    fn key(node: Result<Self, Problem>, _is_scalar: bool) -> Result<Self, Problem> {
        node
    }

    fn into_value(self) -> Self {
        self
    }

    fn repeated<'k>(_entries: &mut Entries, _key: &'k Self) -> Option<&'k str> {
        None
    }

    fn insert(entries: &mut Entries, key: Self, value: Self) {
        entries.written.push((key, value));
    }

    fn last_key(entries: &Entries) -> Option<Self> {
        entries.written.last().map(|(key, _)| key.clone())
    }

    fn merge_into(self, entries: &mut Entries, budget: &mut Budget, depth: usize) -> Result<(), Problem> {
        let sources = match self.content {
            Content::Sequence(sources) => sources,
            _ => vec![self],
        };
        for source in sources {
            let source = match source.content {
                Content::Mapping(source) => source,
                Content::Null => continue,
                _ => return Err(Problem::Merge),
            };
            for (key, value) in source {
                budget.spend(key.text().map_or(0, str::len), depth)?;
                entries.merged.push((key, value));
            }
        }
        Ok(())
    }

    fn spend_on_copy(&self, budget: &mut Budget, depth: usize) -> Result<(), Problem> {
        match &self.content {
            Content::Null => budget.spend(0, depth),
            Content::Scalar { text, .. } => budget.spend(text.len(), depth),
            Content::Sequence(items) => {
                budget.spend(0, depth + 1)?;
                items
                    .iter()
                    .try_for_each(|item| item.spend_on_copy(budget, depth + 1))
            }
            Content::Mapping(entries) => {
                budget.spend(0, depth + 1)?;
                entries.iter().try_for_each(|(key, value)| {
                    key.spend_on_copy(budget, depth + 1)?;
                    value.spend_on_copy(budget, depth + 1)
                })
            }
        }
    }

    fn is_null(&self) -> bool {
        matches!(self.content, Content::Null)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prints a node with `@LINE` after each scalar, and the value after `=` if it is not the text.
    fn outline(node: &Node) -> String {
        let line = node.line;
        match &node.content {
            Content::Null => "~".to_owned(),
            Content::Scalar { text, value } if value == text => format!("{text}@{line}"),
            Content::Scalar { text, value } => format!("{text}={value}@{line}"),
            Content::Sequence(items) => format!("[{}]", Vec::from_iter(items.iter().map(outline)).join(" ")),
            Content::Mapping(entries) => {
                let entry = |(key, value): &(Node, Node)| format!("{}:{}", outline(key), outline(value));
                format!("{{{}}}", Vec::from_iter(entries.iter().map(entry)).join(" "))
            }
        }
    }

    #[test]
    fn nodes_keep_their_lines_their_text_and_repeated_keys() {
        for (text, expected) in [
            (
                "on: 0644\r\nb:\r\n  - 1.20\r\n  -\r\n",
                "{on=true@1:0644=420@1 b@2:[1.20=1.2@3 ~]}",
            ),
            (
                "---\n---\n[.inf, 'no', 'null', null, !!int x]",
                "[.inf@3 no@3 null@3 ~ x@3]",
            ),
            ("a: x\na: z", "{a@1:x@1 a@2:z@2}"),
            (
                "- &m {a: x, b: x}\n- {a: z, <<: [*m, {b: z}]}",
                "[{a@1:x@1 b@1:x@1} {a@2:z@2 b@1:x@1}]",
            ),
        ] {
            let documents = parse_nodes(text).unwrap();
            assert_eq!(Vec::from_iter(documents.iter().map(outline)), [expected]);
        }
    }

    #[test]
    fn a_syntax_error_has_its_line_and_keys_and_quotes_nothing() {
        for (text, line, keys, words) in [
            ("a:\n\tb: 1", 2, "a", "a tab"),
            ("a:\n  b: 1\n\n\tc: 2", 4, "a.b", "a tab"),
            ("```yaml\na: 1\n```", 1, "", "Markdown"),
            ("a:\n  b: @secret", 2, "a.b", "in quotes"),
            ("a:\n  b: *secret", 2, "a.b", "begins with *"),
            ("a: 1\nb:secret\nc: 2", 2, "", "a space after"),
            ("a:\n  b:secret\n  c: 2", 3, "a", "a space after"),
        ] {
            let error = parse_nodes(text).unwrap_err();
            assert_eq!(
                (error.line, &*error.keys.join(".")),
                (line, keys),
                "{text:?}: {error}"
            );
            let message = error.to_string();
            assert!(message.contains(words), "{text:?}: {message}");
            assert!(!message.contains("secret") && !message.contains('@'), "{message}");
        }
    }

    #[test]
    fn nodes_have_the_limits_of_json_documents() {
        let level = |n| format!("l{}: &l{} [{}]\n", n + 1, n + 1, format!("*l{n},").repeat(9));
        let laughs = format!("l0: &l0 x\n{}", (0..9).map(level).collect::<String>());
        assert!(parse_nodes(&laughs).unwrap_err().problem.contains("too large"));
        let deep = "[".repeat(65) + &"]".repeat(65);
        assert!(parse_nodes(&deep).unwrap_err().problem.contains("levels deep"));
    }
}
