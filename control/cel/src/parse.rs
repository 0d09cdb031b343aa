//! Parses an expression within limits on its length and nesting.

use cel::IdedExpr;
use cel::parser::PrattParser;
use cel::parser::pratt_parser::{Lexer, TokenKind};

use crate::CompileError;

/// Kubernetes' limit, in code points.
const MAX_LENGTH: usize = 100_000;
/// Kubernetes' limit.
const MAX_NESTING: usize = 250;

/// The text between a pair of brackets, as far as it has been read.
#[derive(Default)]
struct Group {
    /// The `?`s of the current element. Each nests the rest of the element.
    conditionals: usize,
    /// The operators, selections and calls of the current operand of `&&` or `||`, whose chains the parser
    /// balances.
    chain: usize,
    /// The nesting of the deepest group in that operand.
    inner: usize,
    deepest: usize,
}

impl Group {
    fn nesting(&self) -> usize {
        self.deepest.max(self.conditionals + self.chain + self.inner + 1)
    }
}

/// Estimates the height of the syntax tree from the tokens. The parser's own limit counts only brackets, and
/// a long chain such as `a.b.c` or `1 + 1 + 1` would overflow the stack when it is copied or dropped.
pub(crate) fn nesting(source: &str) -> Result<usize, CompileError> {
    let refuse = |message: String| Err(CompileError(format!("ERROR: <input>:-1:0: {message}")));
    let length = source.chars().count();
    if length > MAX_LENGTH {
        return refuse(format!(
            "expression code point size exceeds limit: size: {length}, limit {MAX_LENGTH}"
        ));
    }
    let mut lexer = Lexer::new(source);
    let mut outer = Vec::new();
    let mut group = Group::default();
    let mut deepest = 0;
    // A token has at least one byte; the bound holds even if the lexer stalls on an error.
    for _ in 0..source.len() {
        use TokenKind::*;
        match lexer.lex().kind {
            TokEnd => break,
            TokLeftParen | TokLeftBracket | TokLeftBrace => {
                group.chain += 1;
                outer.push(std::mem::take(&mut group));
            }
            TokRightParen | TokRightBracket | TokRightBrace => {
                if let Some(parent) = outer.pop() {
                    let closed = std::mem::replace(&mut group, parent);
                    group.inner = group.inner.max(closed.nesting());
                }
            }
            TokComma => {
                group = Group {
                    deepest: group.nesting(),
                    ..Group::default()
                }
            }
            TokLogicalAnd | TokLogicalOr => {
                group = Group {
                    deepest: group.nesting(),
                    conditionals: group.conditionals,
                    ..Group::default()
                };
            }
            TokQuestion => group.conditionals += 1,
            TokWhitespace | TokComment | TokIdent | TokColon | TokNull | TokTrue | TokFalse | TokInt
            | TokUint | TokFloat | TokString | TokBytes => {}
            _ => group.chain += 1,
        }
        let open: usize = outer
            .iter()
            .map(|group: &Group| group.conditionals + group.chain)
            .sum();
        deepest = deepest.max(open + group.nesting());
        if deepest > MAX_NESTING {
            return refuse(format!("expression recursion limit exceeded: {MAX_NESTING}"));
        }
    }
    Ok(deepest)
}

/// Parses an expression that [`nesting`] has accepted.
pub(crate) fn parse(source: &str) -> Result<IdedExpr, CompileError> {
    let parser = PrattParser::new()
        .enable_optional_syntax(true)
        .max_recursion_depth(MAX_NESTING as u16);
    parser.parse(source).map_err(|failure| {
        let first = failure.errors.first().map(ToString::to_string);
        CompileError(first.unwrap_or_default().replace("\n| ", "\n | "))
    })
}

/// An error that points at the first occurrence of the word `at`. The parser keeps no positions.
pub(crate) fn error_at(source: &str, at: &str, message: &str) -> CompileError {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut offsets = source.match_indices(at).map(|(offset, _)| offset);
    let offset = offsets
        .find(|&offset| {
            !source[..offset].ends_with(is_word) && !source[offset + at.len()..].starts_with(is_word)
        })
        .unwrap_or(0);
    let start = source[..offset].rfind('\n').map_or(0, |newline| newline + 1);
    let number = source[..start].matches('\n').count() + 1;
    let line = source[start..].lines().next().unwrap_or_default();
    let indent = ".".repeat(source[start..offset].chars().count());
    let column = indent.len() + 1;
    CompileError(format!(
        "ERROR: <input>:{number}:{column}: {message}\n | {line}\n | {indent}^"
    ))
}
