//! YAML as kubectl and the Kubernetes API server read it. The main path is [`parse_all`].
//!
//! Kubernetes converts YAML to JSON with go-yaml v2, which follows YAML 1.1: `no` is false, `0644` is octal,
//! and the key `on` becomes `"true"`. A library parses the syntax, `scalar.rs` gives each scalar its value,
//! and `compose.rs` builds the documents from them. The text is UTF-8, or UTF-16 with a byte order mark.
//!
//! [`parse_nodes`] reads skiff's own files with the same composer. It keeps the lines for error messages, and
//! each scalar's text as it was written.

mod compose;
mod json;
mod node;
mod scalar;
#[cfg(test)]
mod tests;

use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::{
    node::{Content, Node, SyntaxError, parse_nodes},
    scalar::boolean,
};
use crate::text_file::{self, NotText};

/// Why a text cannot be read. The message is a sentence for its author.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The bytes are not text.
    #[error("line {line}: the text is not valid {encoding}; save it as UTF-8")]
    Encoding {
        /// The first line with an invalid byte.
        line: usize,
        /// The encoding that the byte order mark announces, or UTF-8.
        encoding: &'static str,
    },
    /// The text is malformed, exceeds a limit, or has a value that JSON cannot hold.
    #[error("{problem} at line {line}, column {column}")]
    Content {
        /// The fault, and its remedy if there is one.
        problem: String,
        /// The line of the fault, from 1.
        line: usize,
        /// The column of the fault, from 1.
        column: usize,
    },
    /// The text has only comments and empty documents.
    #[error("the document is empty")]
    Empty,
    /// The document does not fit the type that the caller asked for.
    #[error(transparent)]
    Shape(#[from] serde_json::Error),
}

/// Returns the first document, and the problems that strict field validation refuses: a repeated key, and
/// further documents.
///
/// # Errors
/// See [`Error`].
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, Vec<String>), Error> {
    let (documents, mut problems) = parse_all(bytes)?;
    if documents.len() > 1 {
        problems.push("only the first YAML document is read, and there are several".into());
    }
    let first = documents.into_iter().next().ok_or(Error::Empty)?;
    Ok((serde_json::from_value(first)?, problems))
}

/// Returns all documents that are not empty. Of two equal keys the last counts, and the first such pair is
/// returned as a problem.
///
/// # Errors
/// `Encoding` or `Content`.
pub fn parse_all(bytes: &[u8]) -> Result<(Vec<Value>, Vec<String>), Error> {
    let text =
        text_file::decode(bytes).map_err(|NotText { line, encoding }| Error::Encoding { line, encoding })?;
    let (documents, repeated_key) = compose::documents(&text).map_err(|failure| Error::Content {
        problem: failure.problem.to_string(),
        line: failure.line,
        column: failure.column,
    })?;
    Ok((documents, Vec::from_iter(repeated_key)))
}
