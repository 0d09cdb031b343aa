//! Regular expressions from users: linear in time, and bounded in memory.

use std::sync::Arc;

use regex::bytes::{Regex, RegexBuilder};

/// Limit on a compiled expression, and on each thread's cache for it.
const MAX_COMPILED_BYTES: usize = 64 * 1024;

const MAX_LENGTH: usize = 4096;

/// A compiled regular expression over bytes. Clones share it.
#[derive(Clone, Debug)]
pub struct Pattern(Arc<(String, Regex)>);

/// Why a regular expression cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// It is too long, or compiles to too much.
    #[error("the regular expression is too large")]
    TooLarge,
    /// It is invalid, or uses look-around or backreferences.
    #[error("invalid regular expression: {0}")]
    Syntax(String),
}

impl Pattern {
    /// Compiles an expression that must match a whole value.
    pub fn whole(text: &str) -> Result<Self, PatternError> {
        Self::new(text, "^(?:", ")$")
    }

    /// Compiles an expression that must match the start of a value, in any case.
    pub fn prefix(text: &str) -> Result<Self, PatternError> {
        Self::new(text, "^(?i:", ")")
    }

    /// Matches the values that start with exactly this text.
    pub fn literal_prefix(text: &str) -> Result<Self, PatternError> {
        let escaped = Self::new(&regex::escape(text), "^", "")?;
        Ok(Self(Arc::new((text.to_owned(), escaped.regex().clone()))))
    }

    /// Compiles an expression that may match any part of a value.
    pub fn anywhere(text: &str) -> Result<Self, PatternError> {
        Self::new(text, "", "")
    }

    fn new(text: &str, before: &str, after: &str) -> Result<Self, PatternError> {
        if text.len() > MAX_LENGTH {
            return Err(PatternError::TooLarge);
        }
        // The last line of a message is the reason; the others repeat the expression.
        let syntax = |message: &str| {
            let reason = message.lines().last().unwrap_or_default();
            PatternError::Syntax(reason.trim_start_matches("error: ").to_owned())
        };
        // Parsed by itself first, so that `a)|(b` cannot leave the anchored group.
        regex_syntax::ast::parse::Parser::new()
            .parse(text)
            .map_err(|error| syntax(&error.to_string()))?;
        let compiled = RegexBuilder::new(&[before, text, after].concat())
            .unicode(false)
            // Otherwise a `%0A` would take a path out of a protected `/admin/.*$`.
            .dot_matches_new_line(true)
            .size_limit(MAX_COMPILED_BYTES)
            .dfa_size_limit(MAX_COMPILED_BYTES)
            .build();
        match compiled {
            Ok(regex) => Ok(Self(Arc::new((text.to_owned(), regex)))),
            Err(regex::Error::Syntax(message)) => Err(syntax(&message)),
            Err(_) => Err(PatternError::TooLarge),
        }
    }

    /// Returns the expression as it was given.
    pub fn as_str(&self) -> &str {
        &self.0.0
    }

    pub(crate) fn regex(&self) -> &Regex {
        &self.0.1
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.regex().as_str() == other.regex().as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_stay_anchored_and_bounded() {
        assert!(matches!(Pattern::whole("a)|(b"), Err(PatternError::Syntax(_))));
        assert_eq!(Pattern::whole("(a{999}){999}"), Err(PatternError::TooLarge));
        assert!(!Pattern::whole("a|b").unwrap().regex().is_match(b"ab"));
        assert!(Pattern::prefix("/a/.*$").unwrap().regex().is_match(b"/A/\n\xff"));
    }
}
