//! Regular expressions that tenants write and that are matched against the input of clients. Servers validate
//! them and nodes match them with this one module.
//!
//! | cost | bound |
//! | --- | --- |
//! | memory of an expression | [`Pattern::cost`], which is known before it is compiled |
//! | time to compile | linear in that cost, because there are no Unicode classes and only an NFA is built |
//! | memory of a match | one scratch space for each thread, whatever the number of expressions |
//! | time of a match | the [`Steps`] that the caller grants |

mod matching;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use regex_automata::nfa::thompson::{self, NFA};
use regex_syntax::{
    ast::{self, Ast, Flag, GroupKind},
    hir::{Hir, HirKind, Look, translate::TranslatorBuilder},
};

pub use self::matching::{Captures, Steps};

const MAX_LENGTH: usize = 4096;
const MAX_NFA_BYTES: usize = 64 * 1024;
/// The memory of an expression besides its text and its states.
const FIXED_BYTES: usize = 2048;
/// The most memory that one byte of an expression needs, unless a count repeats it.
const BYTES_PER_CHARACTER: usize = 64;
/// The last group that captures, because templates name only `$1` to `$9`. Each further group would need
/// memory for every state.
const MAX_GROUP: u32 = 9;

/// A compiled expression over bytes. Clones share it.
#[derive(Clone, Debug)]
pub struct Pattern(Arc<CompiledPattern>);

#[derive(Debug)]
struct CompiledPattern {
    text: String,
    extent: Extent,
    /// The automaton. `None` for [`Extent::Literal`].
    nfa: Option<NFA>,
}

/// The part of a value that an expression must match.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Extent {
    Whole,
    /// The start of the value, ignoring case.
    Prefix,
    /// The start of the value, which must equal the text. The text is not parsed as an expression.
    Literal,
    Anywhere,
}

/// Why a regular expression cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The expression is too long, or its automaton is too large.
    #[error("the regular expression is too large")]
    TooLarge,
    /// The expression is invalid, or uses look-around, backreferences or Unicode classes.
    #[error("invalid regular expression: {0}")]
    Syntax(String),
}

impl Pattern {
    /// The total [cost](Self::cost) that one namespace may compile before the others get their turn.
    /// Compiling that much takes about 5 ms.
    pub const SLICE: usize = 512 * 1024;

    /// Compiles an expression that must match a whole value.
    pub fn whole(text: &str) -> Result<Self, PatternError> {
        Self::new(text, Extent::Whole)
    }

    /// Compiles an expression that must match the start of a value, ignoring case.
    pub fn prefix(text: &str) -> Result<Self, PatternError> {
        Self::new(text, Extent::Prefix)
    }

    /// Returns a pattern that matches the values that start with exactly this text. Compiles nothing.
    pub fn literal_prefix(text: &str) -> Result<Self, PatternError> {
        Self::new(text, Extent::Literal)
    }

    /// Compiles an expression that may match any part of a value.
    pub fn anywhere(text: &str) -> Result<Self, PatternError> {
        Self::new(text, Extent::Anywhere)
    }

    /// Returns an upper bound on the bytes that `text` takes once it is compiled. The bound also stands for
    /// the time to compile it, so a budget charges it for an invalid expression too.
    pub fn cost(text: &str) -> usize {
        let length = text.len().min(MAX_LENGTH);
        let repeated = if text.contains('{') { MAX_NFA_BYTES } else { 0 };
        FIXED_BYTES + length + repeated.max(length * BYTES_PER_CHARACTER)
    }

    /// Returns the expression as it was given.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    fn new(text: &str, extent: Extent) -> Result<Self, PatternError> {
        if text.len() > MAX_LENGTH {
            return Err(PatternError::TooLarge);
        }
        let nfa = match extent {
            Extent::Literal => None,
            _ => Some(compile(text, extent)?),
        };
        Ok(Self(Arc::new(CompiledPattern {
            text: text.to_owned(),
            extent,
            nfa,
        })))
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.extent == other.0.extent && self.0.text == other.0.text
    }
}

fn compile(text: &str, extent: Extent) -> Result<NFA, PatternError> {
    let tree = ast::parse::Parser::new()
        .parse(text)
        .map_err(|error| PatternError::Syntax(error.kind().to_string()))?;
    ast::visit(&tree, RefuseUnicode)?;
    let expression = TranslatorBuilder::new()
        .unicode(false)
        .utf8(false)
        .case_insensitive(extent == Extent::Prefix)
        // The dot matches a newline, because otherwise a `%0A` would take a path out of a protected
        // `/admin/.*$`.
        .dot_matches_new_line(true)
        .build()
        .translate(text, &tree)
        .map_err(|error| PatternError::Syntax(error.kind().to_string()))?;
    let expression = without_later_groups(expression);
    let anchored = match extent {
        Extent::Whole => Hir::concat(vec![Hir::look(Look::Start), expression, Hir::look(Look::End)]),
        Extent::Prefix | Extent::Literal => Hir::concat(vec![Hir::look(Look::Start), expression]),
        Extent::Anywhere => expression,
    };
    let config = thompson::Config::new()
        .utf8(false)
        .nfa_size_limit(Some(MAX_NFA_BYTES));
    NFA::compiler()
        .configure(config)
        .build_from_hir(&anchored)
        .map_err(|_| PatternError::TooLarge)
}

/// A visitor that refuses the flag `u`. That flag would turn on Unicode classes, whose case folding takes
/// milliseconds for each.
struct RefuseUnicode;

impl ast::Visitor for RefuseUnicode {
    type Output = ();
    type Err = PatternError;

    fn finish(self) -> Result<(), PatternError> {
        Ok(())
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), PatternError> {
        let flags = match node {
            Ast::Flags(set) => &set.flags,
            Ast::Group(group) => match &group.kind {
                GroupKind::NonCapturing(flags) => flags,
                _ => return Ok(()),
            },
            _ => return Ok(()),
        };
        if flags.flag_state(Flag::Unicode) == Some(true) {
            return Err(PatternError::Syntax("the flag u is not supported".to_owned()));
        }
        Ok(())
    }
}

/// Removes the captures after [`MAX_GROUP`], and the names of the others. The parser limits the depth of this
/// recursion to 250.
fn without_later_groups(expression: Hir) -> Hir {
    if expression.properties().explicit_captures_len() == 0 {
        return expression;
    }
    let each = |parts: Vec<Hir>| parts.into_iter().map(without_later_groups).collect();
    match expression.into_kind() {
        HirKind::Capture(group) if group.index > MAX_GROUP => without_later_groups(*group.sub),
        HirKind::Capture(mut group) => {
            group.name = None;
            *group.sub = without_later_groups(*group.sub);
            Hir::capture(group)
        }
        HirKind::Repetition(mut repetition) => {
            *repetition.sub = without_later_groups(*repetition.sub);
            Hir::repetition(repetition)
        }
        HirKind::Concat(parts) => Hir::concat(each(parts)),
        HirKind::Alternation(parts) => Hir::alternation(each(parts)),
        HirKind::Empty | HirKind::Literal(_) | HirKind::Class(_) | HirKind::Look(_) => {
            unreachable!("an expression without parts has no group")
        }
    }
}
