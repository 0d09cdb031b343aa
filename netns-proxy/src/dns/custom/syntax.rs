//! Splits Corefile text into directives. Source: `caddyfile/lexer.go` of CoreDNS' Caddy.

use super::error::Fault;

const MAX_DEPTH: usize = 8;
const MAX_WORDS: usize = 50_000;

/// A line of at least one word, with the lines in its braces.
pub(super) struct Directive<'a> {
    pub line: usize,
    pub words: Vec<&'a str>,
    pub block: Vec<Self>,
}

/// Parses a file. A fault comes with its line.
pub(super) fn parse(text: &str) -> Result<Vec<Directive<'_>>, (usize, Fault)> {
    let mut lexer = Lexer {
        rest: text,
        line_end: if text.contains('\n') { '\n' } else { '\r' },
        line: 1,
        words: 0,
    };
    lexer.block(0).map_err(|fault| (lexer.line, fault))
}

struct Lexer<'a> {
    rest: &'a str,
    /// The character that ends a line. It is a carriage return only in a text without line feeds; elsewhere
    /// that is white space.
    line_end: char,
    line: usize,
    words: usize,
}

impl<'a> Lexer<'a> {
    fn block(&mut self, depth: usize) -> Result<Vec<Directive<'a>>, Fault> {
        let mut all: Vec<Directive<'a>> = Vec::new();
        let opened_at = self.line;
        let mut in_line = false;
        while let Some(token) = self.token()? {
            match (token, all.last_mut()) {
                ("\n", _) => {}
                ("}", _) if depth > 0 => return Ok(all),
                ("}", _) => return Err(Fault::Unmatched('}')),
                ("{", _) if depth == MAX_DEPTH => return Err(Fault::TooMany(MAX_DEPTH, "nested blocks")),
                ("{", Some(last)) if last.block.is_empty() => last.block = self.block(depth + 1)?,
                ("{", _) => return Err(Fault::Unmatched('{')),
                (_, Some(last)) if in_line => last.words.push(token),
                _ => all.push(Directive {
                    line: self.line,
                    words: vec![token],
                    block: Vec::new(),
                }),
            }
            // A list of zones continues after a comma.
            let continues = depth == 0
                && all
                    .last()
                    .and_then(|last| last.words.last())
                    .is_some_and(|word| word.ends_with(','));
            in_line = token != "{" && (token != "\n" || (in_line && continues));
        }
        if depth > 0 {
            self.line = opened_at;
            return Err(Fault::Unmatched('{'));
        }
        Ok(all)
    }

    /// Returns the next word without its quotes, or a line break.
    fn token(&mut self) -> Result<Option<&'a str>, Fault> {
        let mut rest = self
            .rest
            .trim_start_matches(|c: char| c == '\u{feff}' || (c.is_whitespace() && c != self.line_end));
        if rest.starts_with('#') {
            rest = rest.trim_start_matches(|c: char| c != self.line_end);
        }
        let (token, after) = if rest.is_empty() {
            return Ok(None);
        } else if rest.starts_with(self.line_end) {
            ("\n", &rest[1..])
        } else if let Some(quoted) = rest.strip_prefix('"') {
            let mut is_escaped = false;
            let closes = |c: char| {
                let is_end = c == '"' && !is_escaped;
                is_escaped = c == '\\' && !is_escaped;
                is_end
            };
            quoted.split_once(closes).ok_or(Fault::Unmatched('"'))?
        } else {
            rest.split_at(
                rest.find(|c: char| c.is_whitespace() || c == '#')
                    .unwrap_or(rest.len()),
            )
        };
        self.rest = after;
        self.line += token.matches('\n').count();
        self.words += usize::from(token != "\n");
        if self.words > MAX_WORDS {
            return Err(Fault::TooMany(MAX_WORDS, "words"));
        }
        Ok(Some(token))
    }
}
