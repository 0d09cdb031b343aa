//! Patterns in Go's RE2 syntax, which differs from that of the `regex` crate in small ways.

mod alphabet;
mod translate;

use std::borrow::Cow;

use regex::{Regex, RegexBuilder};

use alphabet::Alphabet;
use translate::translate;

/// The largest automaton of [`compile`], and the largest cache of its searches.
const MAX_BYTES: usize = 10 << 20;
const MAX_CACHE_BYTES: usize = 2 << 20;

/// Why a pattern does not compile.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The pattern is malformed.
    #[error("{}", last_line(.0))]
    Syntax(Box<regex_syntax::Error>),
    /// The pattern's automaton exceeds the size limit.
    #[error("expression too large")]
    TooLarge,
}

/// The lines before the last one draw the translated pattern.
fn last_line(error: &regex_syntax::Error) -> String {
    error.to_string().lines().last().unwrap_or_default().to_owned()
}

/// A compiled pattern.
#[derive(Clone, Debug)]
pub struct Pattern {
    regex: Regex,
    alphabet: Option<Alphabet>,
}

impl Pattern {
    /// Compiles a pattern into at most `max_bytes`.
    pub(crate) fn new(pattern: &str, max_bytes: usize) -> Result<Self, Error> {
        let translated = translate(pattern);
        let hir = parse(&translated)?;
        let alphabet = Alphabet::for_pattern(&hir);
        let max_bytes = max_bytes
            .checked_sub(alphabet.as_ref().map_or(0, Alphabet::bytes))
            .ok_or(Error::TooLarge)?;
        let source = alphabet
            .as_ref()
            .map_or(translated, |alphabet| alphabet.reduce(hir).to_string());
        let regex = RegexBuilder::new(&source)
            .size_limit(max_bytes)
            .dfa_size_limit(max_bytes.min(MAX_CACHE_BYTES))
            .build()
            .map_err(|_| Error::TooLarge)?;
        Ok(Self { regex, alphabet })
    }

    /// Whether the pattern matches anywhere in `text`.
    pub fn is_match(&self, text: &str) -> bool {
        self.regex.is_match(&self.haystack(text))
    }

    /// Passes the successive matches in `text` to `consume`.
    pub(crate) fn with_matches<'t, T>(
        &self,
        text: &'t str,
        consume: impl FnOnce(&mut dyn Iterator<Item = &'t str>) -> T,
    ) -> T {
        let haystack = self.haystack(text);
        consume(&mut self.regex.find_iter(&haystack).map(|found| &text[found.range()]))
    }

    fn haystack<'t>(&self, text: &'t str) -> Cow<'t, str> {
        match &self.alphabet {
            Some(alphabet) if !text.is_ascii() => text.chars().map(|c| alphabet.representative(c)).collect(),
            _ => text.into(),
        }
    }
}

/// Compiles a pattern.
pub fn compile(pattern: &str) -> Result<Pattern, Error> {
    Pattern::new(pattern, MAX_BYTES)
}

/// Checks the syntax of a pattern, which costs far less than compiling it.
pub fn check(pattern: &str) -> Result<(), Error> {
    parse(&translate(pattern)).map(drop)
}

fn parse(translated: &str) -> Result<regex_syntax::hir::Hir, Error> {
    regex_syntax::parse(translated).map_err(|error| Error::Syntax(Box::new(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, matching, other) in [
            (r"^\d+$", "12", "١٢"),
            (r"^[\w-.]+$", "a-b.c", "é"),
            (r"^[a-z-_]+$", "a-_", "A"),
            (r"^[^][]+$", "a", "["),
            (r"^[a&&b~~]$", "&", "c"),
            (r"^[+--]$", ",", "."),
            (r"^[[:alpha:]-]+$", "a-", "1"),
            (r"^{{.*}}a{2}b{,1}$", "{{x}}aab{,1}", "{{x}}aab"),
            (r"^\Qa.b\E\<\/$", "a.b</", "axb</"),
            (r"^\p{Lu}\x{41}\b", "ÉA", "éA"),
            (r"^[^\000-\037]+\1011\0?$", "a A1", "\tA1"),
            (r"^\p{^Greek}\P{^Greek}$", "aβ", "βa"),
            (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{0,1000}$", "größe 名前 ٣", "a€"),
        ] {
            let regex = compile(pattern).unwrap();
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
        for invalid in ["(", "[a", "(?=a)", r"(a)\1", "a\\"] {
            assert!(check(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_reduced_alphabet_finds_the_same_matches() {
        let sample = (0..0x3_0000).step_by(61).filter_map(char::from_u32);
        let text: String = sample
            .chain("aéÉßß€ſK k\u{d7ff}\u{e000}\u{10ffff}\nü12".chars())
            .collect();
        for source in [
            r"\pL{1,3}",
            r"é\p{Lu}|[^\pL€]+?",
            r"(?i)(s|k)+\PL*",
            r"(?m)^\pL.|\pN{2}$",
            r"(?:\pL+)?ß",
            r"(?:\pL{2})?",
        ] {
            let reduced = compile(source).unwrap();
            assert!(reduced.alphabet.is_some(), "{source}");
            let plain = Regex::new(source).unwrap();
            let expected = plain.find_iter(&text).map(|found| found.as_str());
            assert!(
                reduced.with_matches(&text, |found| found.eq(expected)),
                "{source}"
            );
        }
    }

    #[test]
    fn the_alphabet_counts_towards_the_size_limit() {
        let scattered: String = ('一'..).step_by(2).take(3000).collect();
        assert!(matches!(
            Pattern::new(&format!("[{scattered}]"), 32 << 10),
            Err(Error::TooLarge)
        ));
    }
}
