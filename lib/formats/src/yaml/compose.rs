//! Builds JSON documents from the parser's events. Aliases and merge keys are expanded within fixed limits.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{self, ErrorKind, Event, Marker, Parser, StrInput};

use super::{Error, scalar};

/// The limits on all documents of a text together, once aliases are expanded. They stop alias bombs.
const MAX_NODES: usize = 250_000;
const MAX_SCALAR_BYTES: usize = 16 << 20;
const MAX_DEPTH: usize = 64;

/// A fault at the parser's current position.
#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("{0}")]
    Syntax(String),
    #[error("nested more than {MAX_DEPTH} levels deep")]
    Depth,
    #[error("the document is too large, or its aliases expand to too much")]
    Size,
    #[error("the alias has no anchor; quote a string that begins with *")]
    Alias,
    #[error("{0} is not a finite number; quote it if it is a string")]
    NotFinite(String),
    #[error("the value does not match its tag")]
    Tag,
    #[error("the key is null, a collection or too large a number; quote it if it is a string")]
    Key,
    #[error("<< needs a mapping or a list of mappings")]
    Merge,
}

/// Counts nodes and the bytes of scalars.
#[derive(Default)]
struct Budget {
    nodes: usize,
    bytes: usize,
}

impl Budget {
    fn spend(&mut self, bytes: usize, depth: usize) -> Result<(), Problem> {
        self.nodes += 1;
        self.bytes += bytes;
        if depth > MAX_DEPTH {
            return Err(Problem::Depth);
        }
        if self.nodes > MAX_NODES || self.bytes > MAX_SCALAR_BYTES {
            return Err(Problem::Size);
        }
        Ok(())
    }

    /// Pays for a copy of `value` inside `depth` collections.
    fn spend_on_copy(&mut self, value: &Value, depth: usize) -> Result<(), Problem> {
        match value {
            Value::Array(items) => {
                self.spend(0, depth + 1)?;
                items
                    .iter()
                    .try_for_each(|item| self.spend_on_copy(item, depth + 1))
            }
            Value::Object(entries) => {
                self.spend(0, depth + 1)?;
                entries.iter().try_for_each(|(key, value)| {
                    self.spend(key.len(), depth)?;
                    self.spend_on_copy(value, depth + 1)
                })
            }
            _ => self.spend(value.as_str().map_or(0, str::len), depth),
        }
    }
}

struct Composer<'t> {
    parser: Parser<'t, StrInput<'t>>,
    /// The start of the last event, or the place of a syntax error.
    position: Marker,
    documents: Budget,
    anchors: HashMap<usize, Value>,
    /// The copies in `anchors` have a budget of their own, because nested anchors hold the same nodes several times.
    anchored: Budget,
    repeated_key: Option<String>,
}

/// Returns the documents that are not empty, and a message about the first repeated key.
pub(super) fn documents(text: &str) -> Result<(Vec<Value>, Vec<String>), Error> {
    let mut composer = Composer {
        parser: Parser::new_from_str_with_options(text, granit_parser::options! { emit_comments: false }),
        position: Marker::default(),
        documents: Budget::default(),
        anchors: HashMap::new(),
        anchored: Budget::default(),
        repeated_key: None,
    };
    let documents = composer.stream().map_err(|problem| Error::Content {
        problem: problem.to_string(),
        line: composer.position.line(),
        column: composer.position.col() + 1,
    })?;
    Ok((documents, Vec::from_iter(composer.repeated_key)))
}

impl<'t> Composer<'t> {
    fn stream(&mut self) -> Result<Vec<Value>, Problem> {
        let mut documents = Vec::new();
        loop {
            match self.next()? {
                Event::StreamEnd => return Ok(documents),
                event if event.is_node() => match self.node(event, 0)? {
                    Value::Null => {}
                    document => documents.push(document),
                },
                _ => {}
            }
        }
    }

    fn next(&mut self) -> Result<Event<'t>, Problem> {
        match self.parser.next() {
            Some(Ok((event, span))) => {
                self.position = span.start;
                Ok(event)
            }
            Some(Err(error)) => {
                self.position = *error.marker();
                Err(match error.kind() {
                    ErrorKind::UnknownAnchor => Problem::Alias,
                    ErrorKind::RecursionLimitExceeded => Problem::Depth,
                    _ => Problem::Syntax(error.info()),
                })
            }
            None => Ok(Event::StreamEnd),
        }
    }

    /// Builds the node that begins with `event`, inside `depth` collections.
    fn node(&mut self, event: Event<'t>, depth: usize) -> Result<Value, Problem> {
        let anchor = event.anchor_id();
        let value = match event {
            Event::Scalar(text, style, _, tag) => {
                self.documents.spend(text.len(), depth)?;
                scalar::resolve(&text, style, tag.as_deref())?
            }
            Event::SequenceStart(..) => self.sequence(depth + 1)?,
            Event::MappingStart(..) => self.mapping(depth + 1)?,
            Event::Alias(anchor) => {
                let value = self.anchors.get(&anchor).ok_or(Problem::Alias)?;
                self.documents.spend_on_copy(value, depth)?;
                value.clone()
            }
            _ => return Err(Problem::Syntax("a value is missing".into())),
        };
        if let Some(anchor) = anchor {
            self.anchored.spend_on_copy(&value, 0)?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, Problem> {
        self.documents.spend(0, depth)?;
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(items.into()),
                event => items.push(scalar::as_value(self.node(event, depth)?)),
            }
        }
    }

    fn key(&mut self, event: Event<'t>, depth: usize) -> Result<String, Problem> {
        let is_scalar = event.scalar().is_some();
        match self.node(event, depth) {
            // JSON has no infinite value, but a key is a string.
            Err(Problem::NotFinite(text)) if is_scalar => Ok(text.trim_start_matches('+').to_lowercase()),
            node => scalar::as_key(node?),
        }
    }

    /// Builds a mapping. As in go-yaml, and unlike in the YAML specification, `<<` also replaces the keys that stand before it.
    fn mapping(&mut self, depth: usize) -> Result<Value, Problem> {
        self.documents.spend(0, depth)?;
        let mut entries = Map::new();
        // A key that only `<<` has set may be written again.
        let mut merged_keys = HashSet::new();
        loop {
            let key = match self.next()? {
                Event::MappingEnd => return Ok(entries.into()),
                Event::Scalar(text, style, _, tag) if scalar::is_merge_key(&text, style, tag.as_deref()) => {
                    None
                }
                event => Some(self.key(event, depth)?),
            };
            let line = self.position.line();
            let event = self.next()?;
            let value = scalar::as_value(self.node(event, depth)?);
            let Some(key) = key else {
                for (key, value) in merged_entries(value)? {
                    // Nested merges insert an entry once for each level, so each insertion counts.
                    self.documents.spend(key.len(), depth)?;
                    if entries.insert(key.clone(), value).is_none() {
                        merged_keys.insert(key);
                    }
                }
                continue;
            };
            if entries.contains_key(&key) && !merged_keys.remove(&key) && self.repeated_key.is_none() {
                // The wording is that of Kubernetes, whose conformance tests look for it.
                self.repeated_key = Some(format!("line {line}: key {key:?} already set in map"));
            }
            entries.insert(key, value);
        }
    }
}

/// Returns the entries that the value of `<<` adds. In a list of mappings, the earlier ones take precedence.
fn merged_entries(value: Value) -> Result<Map<String, Value>, Problem> {
    let sources = match value {
        Value::Array(sources) => sources,
        source => vec![source],
    };
    let mut entries = Map::new();
    for source in sources.into_iter().rev() {
        let Value::Object(source) = source else {
            return Err(Problem::Merge);
        };
        entries.extend(source);
    }
    Ok(entries)
}
