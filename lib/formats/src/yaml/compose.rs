//! Builds documents from the parser's events. Aliases and merge keys are expanded within fixed limits.

use std::collections::HashMap;

use serde_saphyr::granit_parser::{self, ErrorKind, Event, Marker, Parser, ScalarStyle, StrInput, Tag};

use super::scalar;

/// The limits on all documents of a text together, once aliases are expanded. They stop alias bombs.
const MAX_NODES: usize = 250_000;
const MAX_SCALAR_BYTES: usize = 16 << 20;
const MAX_DEPTH: usize = 64;

/// A fault at the parser's current position.
#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("{0}")]
    Syntax(Box<ErrorKind>),
    #[error("a value is missing")]
    MissingValue,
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
pub(super) struct Budget {
    nodes: usize,
    bytes: usize,
}

impl Budget {
    /// Pays for one node inside `depth` collections.
    pub(super) fn spend(&mut self, bytes: usize, depth: usize) -> Result<(), Problem> {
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
}

/// A form of document that the composer can build: JSON in `json.rs`, or nodes with their lines in `node.rs`.
pub(super) trait Tree: Clone {
    type Key;
    /// A mapping that is being built.
    type Entries: Default;

    fn scalar(text: &str, style: ScalarStyle, tag: Option<&Tag>, line: usize) -> Result<Self, Problem>;
    fn sequence(items: Vec<Self>, line: usize) -> Self;
    fn mapping(entries: Self::Entries, line: usize) -> Self;

    /// Converts the outcome of building a node into a key. `is_scalar` is false for a collection or an alias.
    fn key(node: Result<Self, Problem>, is_scalar: bool) -> Result<Self::Key, Problem>;
    /// Converts a node into an item of a sequence, or the value of a key.
    fn into_value(self) -> Self;

    /// Returns the name of `key` if it was written before, and if this form can hold it only once.
    fn repeated<'k>(entries: &mut Self::Entries, key: &'k Self::Key) -> Option<&'k str>;
    fn insert(entries: &mut Self::Entries, key: Self::Key, value: Self);
    /// Returns the key that was inserted last, if this form keeps the order.
    fn last_key(entries: &Self::Entries) -> Option<Self::Key>;
    /// Adds the entries of `self`, which is the value of `<<`. Nested merges insert an entry once for each
    /// level, so each insertion is paid from `budget`.
    fn merge_into(
        self,
        entries: &mut Self::Entries,
        budget: &mut Budget,
        depth: usize,
    ) -> Result<(), Problem>;

    /// Pays for a copy of `self` inside `depth` collections.
    fn spend_on_copy(&self, budget: &mut Budget, depth: usize) -> Result<(), Problem>;
    fn is_null(&self) -> bool;
}

/// A problem and its place. Lines and columns count from 1.
pub(super) struct Failure<T: Tree> {
    pub problem: Problem,
    pub line: usize,
    pub column: usize,
    /// The keys whose values were being read, the innermost first.
    pub open_keys: Vec<T::Key>,
}

struct Composer<'t, T: Tree> {
    parser: Parser<'t, StrInput<'t>>,
    /// The start of the last event, or the place of a syntax error.
    position: Marker,
    documents: Budget,
    anchors: HashMap<usize, T>,
    /// The copies in `anchors` have a budget of their own, because nested anchors hold the same nodes several
    /// times.
    anchored: Budget,
    repeated_key: Option<String>,
    /// Stays empty until a problem is returned through the mappings around it.
    open_keys: Vec<T::Key>,
}

/// Returns the documents that are not empty, and a message about the first repeated key.
pub(super) fn documents<T: Tree>(text: &str) -> Result<(Vec<T>, Option<String>), Failure<T>> {
    let mut composer = Composer {
        parser: Parser::new_from_str_with_options(text, granit_parser::options! { emit_comments: false }),
        position: Marker::default(),
        documents: Budget::default(),
        anchors: HashMap::new(),
        anchored: Budget::default(),
        repeated_key: None,
        open_keys: Vec::new(),
    };
    match composer.stream() {
        Ok(documents) => Ok((documents, composer.repeated_key)),
        Err(problem) => Err(Failure {
            problem,
            line: composer.position.line(),
            column: composer.position.col() + 1,
            open_keys: composer.open_keys,
        }),
    }
}

/// Returns whether the fault is a colon within a value, as after a wrong indentation or a missing space.
pub(super) fn is_stray_colon(kind: &ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::MappingValueNotAllowed | ErrorKind::InvalidColonPlacement
    )
}

impl<'t, T: Tree> Composer<'t, T> {
    fn stream(&mut self) -> Result<Vec<T>, Problem> {
        let mut documents = Vec::new();
        loop {
            match self.next()? {
                Event::StreamEnd => return Ok(documents),
                event if event.is_node() => match self.node(event, 0)? {
                    document if document.is_null() => {}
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
                    kind => Problem::Syntax(kind.clone().into()),
                })
            }
            None => Ok(Event::StreamEnd),
        }
    }

    /// Builds the node that begins with `event`, inside `depth` collections.
    fn node(&mut self, event: Event<'t>, depth: usize) -> Result<T, Problem> {
        let anchor = event.anchor_id();
        let line = self.position.line();
        let value = match event {
            Event::Scalar(text, style, _, tag) => {
                self.documents.spend(text.len(), depth)?;
                T::scalar(&text, style, tag.as_deref(), line)?
            }
            Event::SequenceStart(..) => T::sequence(self.items(depth + 1)?, line),
            Event::MappingStart(..) => T::mapping(self.entries(depth + 1)?, line),
            Event::Alias(anchor) => {
                let value = self.anchors.get(&anchor).ok_or(Problem::Alias)?;
                value.spend_on_copy(&mut self.documents, depth)?;
                value.clone()
            }
            _ => return Err(Problem::MissingValue),
        };
        if let Some(anchor) = anchor {
            value.spend_on_copy(&mut self.anchored, 0)?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(value)
    }

    fn items(&mut self, depth: usize) -> Result<Vec<T>, Problem> {
        self.documents.spend(0, depth)?;
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(items),
                event => items.push(self.node(event, depth)?.into_value()),
            }
        }
    }

    fn entries(&mut self, depth: usize) -> Result<T::Entries, Problem> {
        self.documents.spend(0, depth)?;
        let mut entries = T::Entries::default();
        loop {
            let event = self.next().inspect_err(|problem| {
                // The parser notices a stray colon only after it has ended the value that ran on to it.
                if matches!(problem, Problem::Syntax(kind) if is_stray_colon(kind)) {
                    self.open_keys.extend(T::last_key(&entries));
                }
            })?;
            let key = match event {
                Event::MappingEnd => return Ok(entries),
                Event::Scalar(text, style, _, tag) if scalar::is_merge_key(&text, style, tag.as_deref()) => {
                    let sources = self.value(depth)?;
                    sources.merge_into(&mut entries, &mut self.documents, depth)?;
                    continue;
                }
                event => {
                    let is_scalar = event.scalar().is_some();
                    T::key(self.node(event, depth), is_scalar)?
                }
            };
            let line = self.position.line();
            let value = match self.value(depth) {
                Ok(value) => value,
                Err(problem) => {
                    self.open_keys.push(key);
                    return Err(problem);
                }
            };
            if let Some(name) = T::repeated(&mut entries, &key)
                && self.repeated_key.is_none()
            {
                // The wording is that of Kubernetes, whose conformance tests look for it.
                self.repeated_key = Some(format!("line {line}: key {name:?} already set in map"));
            }
            T::insert(&mut entries, key, value);
        }
    }

    /// Builds the value that follows a key.
    fn value(&mut self, depth: usize) -> Result<T, Problem> {
        let event = self.next()?;
        Ok(self.node(event, depth)?.into_value())
    }
}
