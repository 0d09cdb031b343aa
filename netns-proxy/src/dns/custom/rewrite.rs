//! The rules of `rewrite name`, which work on lower-case names with the final dot. Source: CoreDNS,
//! `plugin/rewrite/name.go`.

use hickory_proto::rr::Name;
use regex::bytes::{Regex, RegexBuilder};

use super::error::{Fault, expected};
use crate::dns::hosts::absolute;

/// The limit on the bytes of a compiled expression, and of its cache.
const MAX_REGEX_SIZE: usize = 64 << 10;
const MAX_WORD_LENGTH: usize = 1024;

enum Pattern {
    Exact(String),
    Prefix(String),
    Suffix(String),
    Substring(String),
    Regex(Regex),
}

pub(super) struct Rewrite {
    from: Pattern,
    to: String,
    /// Whether later rules see the result.
    continues: bool,
}

impl Rewrite {
    pub fn new(kind: &str, from: &str, to: &str, continues: bool) -> Result<Self, Fault> {
        if from.len().max(to.len()) > MAX_WORD_LENGTH {
            return Err(Fault::TooMany(MAX_WORD_LENGTH, "characters in a word"));
        }
        let dotted = |text: &str| format!("{}.", text.trim_end_matches('.').to_ascii_lowercase());
        let from = match kind.to_ascii_lowercase().as_str() {
            "exact" if absolute(to).is_none() => return Err(expected("a name", to)),
            "exact" => Pattern::Exact(dotted(from)),
            "prefix" => Pattern::Prefix(dotted(from)),
            "suffix" => Pattern::Suffix(dotted(from)),
            "substring" => Pattern::Substring(dotted(from)),
            "regex" => {
                let built = RegexBuilder::new(from)
                    .unicode(false)
                    .size_limit(MAX_REGEX_SIZE)
                    .dfa_size_limit(MAX_REGEX_SIZE)
                    .build();
                Pattern::Regex(built.map_err(|_| expected("a regular expression of moderate size", from))?)
            }
            _ => return Err(expected("exact, prefix, suffix, substring or regex", kind)),
        };
        Ok(Self {
            from,
            to: dotted(to),
            continues,
        })
    }

    fn replace(&self, name: &str) -> Option<String> {
        let to = &self.to;
        match &self.from {
            Pattern::Exact(from) => (name == from).then(|| to.clone()),
            Pattern::Prefix(from) => name.strip_prefix(from.as_str()).map(|rest| format!("{to}{rest}")),
            Pattern::Suffix(from) => name.strip_suffix(from.as_str()).map(|rest| format!("{rest}{to}")),
            Pattern::Substring(from) => name
                .contains(from.as_str())
                .then(|| name.replace(from.as_str(), to)),
            Pattern::Regex(from) => {
                let groups = from.captures(name.as_bytes())?;
                let mut result = to.clone();
                for (index, group) in groups.iter().enumerate() {
                    // Braces in a queried name are escaped, so a group cannot bring in another reference.
                    let text = group.and_then(|group| name.get(group.range()));
                    result = result.replace(&format!("{{{index}}}"), text.unwrap_or_default());
                }
                Some(result)
            }
        }
    }
}

/// Applies each rule at most once. Returns `None` if a result is not a name.
pub(super) fn apply(rules: &[Rewrite], name: &Name, only_exact: bool) -> Option<Name> {
    let mut name = name.clone();
    let mut text = None;
    for rule in rules
        .iter()
        .filter(|rule| !only_exact || matches!(rule.from, Pattern::Exact(_)))
    {
        let current: &mut String = text.get_or_insert_with(|| name.to_lowercase().to_ascii());
        if let Some(new) = rule.replace(current) {
            name = absolute(&new)?;
            *current = new;
            if !rule.continues {
                break;
            }
        }
    }
    Some(name)
}
