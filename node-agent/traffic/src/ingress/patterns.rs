//! The compiled expressions of one Ingress.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use skiff_ingress::{Pattern, PatternError};

/// The limit on the expressions of one Ingress, because a request may be matched against each.
const MAX_PATTERNS: usize = 200;

/// The syntax that a text is compiled with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Syntax {
    /// A case-insensitive regular expression for the start of a path.
    Regex,
    /// nginx's prefix, which need not end at a slash.
    Literal,
    /// A regular expression for any part of a header.
    Anywhere,
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Invalid(#[from] PatternError),
    #[error("the Ingress has more than {MAX_PATTERNS} patterns")]
    TooMany,
}

#[derive(Debug, Default)]
struct CompiledPatterns {
    by_text: HashMap<(String, Syntax), Result<Pattern, Error>>,
    /// Whether the expressions that the Ingress needs, or causes in others, have been compiled.
    is_prepared: bool,
}

/// The cache of an Ingress's compiled expressions. Compiling takes far longer than translating. All caches
/// compare equal.
#[derive(Clone, Debug, Default)]
pub(super) struct Patterns(Arc<Mutex<CompiledPatterns>>);

impl PartialEq for Patterns {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Patterns {
    pub fn compile(&self, text: &str, syntax: Syntax) -> Result<Pattern, Error> {
        let compiled = &mut self.0.lock().by_text;
        let is_full = compiled.len() >= MAX_PATTERNS;
        let entry = compiled
            .entry((text.to_owned(), syntax))
            .or_insert_with(|| match syntax {
                Syntax::Regex if is_full => Err(Error::TooMany),
                Syntax::Regex => Ok(Pattern::prefix(text)?),
                Syntax::Literal => Ok(Pattern::literal_prefix(text)?),
                Syntax::Anywhere => Ok(Pattern::anywhere(text)?),
            });
        entry.clone()
    }

    /// Whether [`Self::compile`] has its result already.
    pub fn has(&self, text: &str, syntax: Syntax) -> bool {
        self.0.lock().by_text.contains_key(&(text.to_owned(), syntax))
    }

    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.0.lock().by_text.len()
    }

    pub fn is_prepared(&self) -> bool {
        self.0.lock().is_prepared
    }

    pub fn set_prepared(&self) {
        self.0.lock().is_prepared = true;
    }

    /// Frees the expressions of an Ingress that is no longer served.
    pub fn clear(&self) {
        *self.0.lock() = CompiledPatterns::default();
    }
}
