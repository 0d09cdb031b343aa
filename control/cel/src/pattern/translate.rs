//! Translates Go's RE2 syntax into that of the `regex` crate.

/// In Go, Perl classes are ASCII, classes have neither nesting nor set operators, a brace that starts no
/// repetition is literal, and `\Q…\E` quotes.
pub(super) fn translate(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len());
    let mut rest = pattern;
    while let Some(c) = next(&mut rest) {
        match c {
            '\\' if rest.starts_with('Q') => {
                let (quoted, after) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                out.push_str(&regex::escape(quoted));
                rest = after;
            }
            '\\' => {
                escape(&mut out, &mut rest);
            }
            '[' => class(&mut out, &mut rest),
            '{' if !starts_repetition(rest) => out.push_str(r"\{"),
            _ => out.push(c),
        }
    }
    out
}

fn next(rest: &mut &str) -> Option<char> {
    let c = rest.chars().next()?;
    *rest = &rest[c.len_utf8()..];
    Some(c)
}

fn starts_repetition(rest: &str) -> bool {
    let is_digit = |c: char| c.is_ascii_digit();
    let after_least = rest.trim_start_matches(is_digit);
    let after_most = after_least
        .strip_prefix(',')
        .unwrap_or(after_least)
        .trim_start_matches(is_digit);
    rest.starts_with(is_digit) && after_most.starts_with('}')
}

/// Translates what follows a backslash. Returns whether it is a single character, which can start a range.
fn escape(out: &mut String, rest: &mut &str) -> bool {
    let Some(c) = next(rest) else {
        out.push('\\');
        return true;
    };
    match c {
        'd' => out.push_str("[0-9]"),
        'D' => out.push_str("[^0-9]"),
        'w' => out.push_str("[0-9A-Za-z_]"),
        'W' => out.push_str("[^0-9A-Za-z_]"),
        's' => out.push_str(r"[\t\n\f\r ]"),
        'S' => out.push_str(r"[^\t\n\f\r ]"),
        'b' | 'B' => out.push_str(&format!(r"(?-u:\{c})")),
        // A single digit other than 0 is a backreference, which both syntaxes refuse.
        '0'..='7' if c == '0' || rest.starts_with(|c: char| c.is_digit(8)) => {
            let length = rest.chars().take(2).take_while(|c| c.is_digit(8)).count();
            let digits = [c]
                .into_iter()
                .chain(rest[..length].chars())
                .filter_map(|c| c.to_digit(8));
            out.push_str(&format!(
                r"\x{{{:x}}}",
                digits.fold(0, |code, digit| code * 8 + digit)
            ));
            *rest = &rest[length..];
        }
        'p' if rest.starts_with("{^") => out.push_str(r"\P"),
        'P' if rest.starts_with("{^") => out.push_str(r"\p"),
        '<' | '>' => out.push(c),
        _ => out.extend(['\\', c]),
    }
    if "pPx".contains(c) && rest.starts_with('{') {
        let end = rest.find('}').map_or(rest.len(), |end| end + 1);
        match rest[..end].strip_prefix("{^") {
            Some(name) if c != 'x' => out.extend(["{", name]),
            _ => out.push_str(&rest[..end]),
        }
        *rest = &rest[end..];
    }
    !"dDwWsSpP".contains(c)
}

/// Translates a character class after its opening bracket.
fn class(out: &mut String, rest: &mut &str) {
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push('^');
        *rest = after;
    }
    let mut is_first = true;
    let mut can_start_range = false;
    let mut in_range = false;
    while let Some(c) = next(rest) {
        // The longest name is `:^xdigit:]`.
        let named = rest
            .as_bytes()
            .windows(2)
            .take(9)
            .position(|pair| pair == b":]")
            .filter(|end| c == '[' && rest.starts_with(':') && *end > 0);
        let is_single = match (c, named) {
            (']', _) if !is_first => {
                out.push(']');
                return;
            }
            ('-', _) if can_start_range && !rest.starts_with(']') => {
                out.push('-');
                can_start_range = false;
                in_range = true;
                continue;
            }
            (_, Some(end)) => {
                out.push('[');
                out.push_str(&rest[..end + 2]);
                *rest = &rest[end + 2..];
                false
            }
            ('\\', _) => escape(out, rest),
            _ => {
                out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4])));
                true
            }
        };
        is_first = false;
        can_start_range = is_single && !in_range;
        in_range = false;
    }
}
