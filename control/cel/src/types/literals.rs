//! The types of constants, and the checks of those that are durations, timestamps or format strings.

use std::sync::LazyLock;

use cel::common::ast::LiteralValue;
use regex::Regex;

use super::ty::Type;
use crate::library::text::verbs;

pub(super) fn type_of(literal: &LiteralValue) -> Type<'static> {
    Type::plain(match literal {
        LiteralValue::Boolean(_) => "bool",
        LiteralValue::Bytes(_) => "bytes",
        LiteralValue::Double(_) => "double",
        LiteralValue::Int(_) => "int",
        LiteralValue::Null => "null",
        LiteralValue::String(_) => "string",
        LiteralValue::UInt(_) => "uint",
    })
}

/// Returns the type of an identifier that is not a variable, such as the type name `int`.
pub(super) fn type_name(name: &str) -> Type<'static> {
    let scalars = ["bool", "bytes", "double", "int", "string", "uint"];
    let scalar = scalars.into_iter().find(|scalar| *scalar == name);
    scalar.map_or(Type::Unknown, |name| {
        Type::generic("type", vec![Type::plain(name)])
    })
}

/// Returns false for a text that the conversion `function` cannot parse.
pub(super) fn is_valid_argument(function: &str, text: &str) -> bool {
    const DURATION: &str = r"^[-+]?(0|(([0-9]+\.?[0-9]*|\.[0-9]+)([nuµμm]?s|m|h))+)$";
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| Regex::new(DURATION).expect("a valid pattern"));
    match function {
        "duration" => PATTERN.is_match(text),
        "timestamp" => chrono::DateTime::parse_from_rfc3339(text).is_ok(),
        _ => true,
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FormatError {
    #[error("index {0} out of range")]
    TooFew(usize),
    #[error("too many arguments supplied to string.format (expected {0}, got {1})")]
    TooMany(usize, usize),
    #[error("unexpected end of string")]
    Unfinished,
    #[error("could not parse formatting clause: unrecognized formatting clause \"{0}\"")]
    Verb(char),
    #[error("error during formatting: %{0} cannot be used on {1}")]
    Argument(char, &'static str),
}

/// Checks that a format string has one fitting clause for each argument.
pub(super) fn check_format(format: &str, arguments: &[Type<'_>]) -> Result<(), FormatError> {
    let mut count = 0;
    for verb in verbs(format) {
        let (given, _) = arguments.get(count).ok_or(FormatError::TooFew(count))?.parts();
        let verb = verb.ok_or(FormatError::Unfinished)?;
        let accepted = match verb {
            's' => "bool int uint double string bytes list map type null duration timestamp",
            'd' | 'o' => "int uint",
            'f' | 'e' => "double string",
            'b' => "int uint bool",
            'x' | 'X' => "int uint string bytes",
            _ => return Err(FormatError::Verb(verb)),
        };
        if given != "dyn" && !accepted.split(' ').any(|name| name == given) {
            return Err(FormatError::Argument(verb, given));
        }
        count += 1;
    }
    if count < arguments.len() {
        return Err(FormatError::TooMany(count, arguments.len()));
    }
    Ok(())
}
