//! Patterns in Go's RE2 syntax, which differs from that of the `regex` crate in small ways.

use regex::Regex;

/// Compiles a pattern.
pub fn compile(pattern: &str) -> Result<Regex, String> {
    Regex::new(&translate(pattern)).map_err(|error| last_line(&error))
}

/// Checks the syntax of a pattern, which costs far less than compiling it.
pub fn check(pattern: &str) -> Result<(), String> {
    regex_syntax::parse(&translate(pattern))
        .map(drop)
        .map_err(|error| last_line(&error))
}

/// The lines before the last one draw the translated pattern.
fn last_line(error: &impl ToString) -> String {
    error.to_string().lines().last().unwrap_or_default().to_owned()
}

/// In Go, Perl classes are ASCII, classes have neither nesting nor set operators, a brace that starts no repetition is literal, and
/// `\Q…\E` quotes.
pub(crate) fn translate(pattern: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(pattern.len()), pattern);
    while let Some(c) = next(&mut rest) {
        match c {
            '\\' if rest.starts_with('Q') => {
                let (quoted, after) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                out.push_str(&regex::escape(quoted));
                rest = after;
            }
            '\\' => drop(escape(&mut out, &mut rest)),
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
        '<' | '>' => out.push(c),
        _ => out.extend(['\\', c]),
    }
    if "pPx".contains(c) && rest.starts_with('{') {
        let end = rest.find('}').map_or(rest.len(), |end| end + 1);
        out.push_str(&rest[..end]);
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
    let (mut is_first, mut can_start_range, mut in_range) = (true, false, false);
    while let Some(c) = next(rest) {
        // The longest name is `:^xdigit:]`.
        let named = rest
            .as_bytes()
            .windows(2)
            .take(9)
            .position(|pair| pair == b":]")
            .filter(|end| c == '[' && rest.starts_with(':') && *end > 0);
        let is_single = match (c, named) {
            (']', _) if !is_first => return out.push(']'),
            ('-', _) if can_start_range && !rest.starts_with(']') => {
                out.push('-');
                (can_start_range, in_range) = (false, true);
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
        (is_first, can_start_range, in_range) = (false, is_single && !in_range, false);
    }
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
        ] {
            let regex = compile(pattern).unwrap();
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
        for invalid in ["(", "[a", "(?=a)", r"(a)\1", "a\\"] {
            assert!(check(invalid).is_err(), "{invalid}");
        }
    }
}
