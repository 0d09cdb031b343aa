//! The syntax of a path. Each function returns `None` where client-go reports a syntax error.

use serde_json::{Number, Value};

use super::{End, JsonPath, Slice, Step};

/// The deepest nesting of subscripts and filters, which bounds the recursion.
const MAX_DEPTH: usize = 8;
const OPERATOR_CHARACTERS: [char; 4] = ['!', '<', '>', '='];

impl JsonPath {
    /// Parses a path such as `.status.conditions[?(@.type=="Ready")].status`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        path(text, 0)
    }
}

/// Parses `text` as the template `{text}`. A brace in it may begin further actions, but only the first is
/// shown.
fn path(text: &str, depth: usize) -> Option<JsonPath> {
    if depth > MAX_DEPTH {
        return None;
    }
    let template = format!("{text}}}");
    let mut rest = template.as_str();
    let first = action(&mut rest, depth)?;
    while let Some((_, next)) = rest.split_once('{') {
        rest = next;
        action(&mut rest, depth)?;
    }
    Some(first)
}

/// Consumes steps, and the closing brace after them.
fn action(rest: &mut &str, depth: usize) -> Option<JsonPath> {
    let mut steps = Vec::new();
    loop {
        if skip(rest, "}") {
            return Some(JsonPath(steps));
        } else if skip(rest, "[?(") {
            steps.push(filter(rest, depth + 1)?);
        } else if skip(rest, "[") {
            let (inner, after) = rest.split_once(']').filter(|(inner, _)| !inner.contains('\n'))?;
            *rest = after;
            steps.extend(subscript(inner, depth + 1)?);
        } else if skip(rest, "..") {
            if matches!(steps.last(), Some(Step::Descendants)) {
                return None;
            }
            steps.push(Step::Descendants);
            if rest.starts_with(is_word_character) {
                steps.push(field(rest));
            }
        } else if skip(rest, ".") {
            steps.push(field(rest));
        } else if let Some(after) = rest.strip_prefix([' ', '@', '$']) {
            *rest = after;
        } else {
            steps.push(literal(rest)?);
        }
    }
}

/// Consumes `prefix`, and returns whether it was there.
fn skip(rest: &mut &str, prefix: &str) -> bool {
    let after = rest.strip_prefix(prefix);
    *rest = after.unwrap_or(rest);
    after.is_some()
}

/// Consumes the text before the first character that `is_end` accepts.
fn take_until<'a>(rest: &mut &'a str, is_end: impl FnMut(char) -> bool) -> &'a str {
    let (taken, after) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
    *rest = after;
    taken
}

fn is_word_character(c: char) -> bool {
    c == '_' || c.is_alphanumeric()
}

fn ends_name(c: char) -> bool {
    " \t\r\n.,[]$@{}".contains(c)
}

/// Consumes the name of a field, in which a backslash escapes any character.
fn field(rest: &mut &str) -> Step {
    let mut is_escaped = false;
    let name = take_until(rest, |c| {
        let is_end = !is_escaped && ends_name(c);
        is_escaped = !is_escaped && c == '\\';
        is_end
    });
    match name {
        "*" => Step::Children,
        _ => Step::Field(name.replace('\\', "")),
    }
}

/// Consumes a quoted string, a number or a word.
fn literal(rest: &mut &str) -> Option<Step> {
    let value = match rest.chars().next()? {
        quote @ ('"' | '\'') => Value::String(quoted(rest, quote)?),
        '+' | '-' | '0'..='9' => {
            let mut is_first = true;
            let digits = take_until(rest, |c| {
                !std::mem::take(&mut is_first) && c != '.' && !c.is_ascii_digit()
            });
            match digits.parse::<i64>() {
                Ok(integer) => integer.into(),
                Err(_) => Number::from_f64(digits.parse().ok()?)?.into(),
            }
        }
        c if is_word_character(c) => match take_until(rest, ends_name) {
            "true" => true.into(),
            "false" => false.into(),
            _ => return Some(Step::Word),
        },
        _ => return None,
    };
    Some(Step::Literal(value))
}

/// Consumes a string with Go's escapes, and both of its quotes.
fn quoted(rest: &mut &str, quote: char) -> Option<String> {
    let mut text = String::new();
    let mut characters = rest[1..].chars();
    loop {
        match characters.next().filter(|c| *c != '\n')? {
            '\\' => text.push(escaped(&mut characters, quote)?),
            c if c == quote => break,
            c => text.push(c),
        }
    }
    *rest = characters.as_str();
    Some(text)
}

/// Consumes the characters after a backslash.
fn escaped(characters: &mut std::str::Chars<'_>, quote: char) -> Option<char> {
    let (digits, radix, mut code) = match characters.next()? {
        'x' => (2, 16, 0),
        'u' => (4, 16, 0),
        'U' => (8, 16, 0),
        c @ '0'..='3' => (2, 8, c.to_digit(8)?),
        c if c == quote => return Some(c),
        c => return "\x07\x08\x0c\n\r\t\x0b\\".chars().nth("abfnrtv\\".find(c)?),
    };
    for _ in 0..digits {
        code = code * radix + characters.next()?.to_digit(radix)?;
    }
    char::from_u32(code)
}

/// Parses the text between square brackets: a union, a path in single quotes, an index or a slice.
fn subscript(inner: &str, depth: usize) -> Option<Vec<Step>> {
    if inner.contains(',') {
        let paths = inner
            .split(',')
            .map(|part| subscript(part.trim_matches(' '), depth).map(JsonPath));
        return Some(vec![Step::Union(paths.collect::<Option<_>>()?)]);
    }
    let key = inner.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
    if let Some(key) = key.filter(|key| !key.contains('\'')) {
        return Some(path(&format!(".{key}"), depth)?.0);
    }
    let bound = |text: &str| match text {
        "" => Some(None),
        _ if text.starts_with('+') => None,
        _ => text.parse::<i64>().ok().map(Some),
    };
    let mut bounds = if inner == "*" { ":" } else { inner }.splitn(3, ':');
    let start = bound(bounds.next()?)?.unwrap_or(0);
    let end = match bounds.next() {
        Some(end) => bound(end)?.map_or(End::Open, End::Before),
        None => End::AfterStart,
    };
    let stride = bound(bounds.next().unwrap_or_default())?.unwrap_or(1);
    Some(vec![Step::Slice(Slice { start, end, stride })])
}

/// Consumes a filter's condition and the `)]` after it. Only the first quoted string may contain a `)`.
fn filter(rest: &mut &str, depth: usize) -> Option<Step> {
    let mut quote = None;
    let mut is_quoted = false;
    let mut previous = ' ';
    let condition = take_until(rest, |c| {
        if quote.is_none() && matches!(c, '"' | '\'') {
            quote = Some(c);
            is_quoted = true;
        } else if quote == Some(c) && previous != '\\' {
            is_quoted = false;
        }
        previous = c;
        c == '\n' || (c == ')' && !is_quoted)
    });
    if !skip(rest, ")]") {
        return None;
    }
    let mut right = condition;
    let left = take_until(&mut right, |c| OPERATOR_CHARACTERS.contains(&c));
    let operator = take_until(&mut right, |c| !OPERATOR_CHARACTERS.contains(&c));
    match (left, operator.len(), right) {
        ("", ..) | (_, 0 | 1, "") => Some(Step::Having(path(condition, depth)?)),
        (.., "") => None,
        _ => Some(Step::Comparison {
            left: path(left, depth)?,
            operator: operator.to_owned(),
            right: path(right, depth)?,
        }),
    }
}
