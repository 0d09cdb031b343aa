//! Parser for the text form of label selectors. Messages are those of Kubernetes, which clients show.

use std::collections::BTreeSet;

use super::{Operator, Requirement, SelectorError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token<'a> {
    End,
    Word(&'a str),
    /// An operator, a comma or a parenthesis.
    Symbol(&'static str),
}

impl Token<'_> {
    /// Returns the error for this token in a place that takes only `expected`.
    fn unexpected<T>(self, expected: &str) -> Result<T, SelectorError> {
        Err(SelectorError(format!(
            "found '{}', expected: {expected}",
            self.text()
        )))
    }

    fn text(&self) -> &str {
        match self {
            Self::End => "",
            Self::Word(text) | Self::Symbol(text) => text,
        }
    }

    fn ends_requirement(self) -> bool {
        matches!(self, Self::End | Self::Symbol(","))
    }
}

struct Lexer<'a> {
    rest: &'a str,
}

impl<'a> Lexer<'a> {
    fn next(&mut self) -> Token<'a> {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n']);
        let symbols = ["==", "!=", "=", "!", "(", ")", ",", ">", "<"];
        let token = match symbols.into_iter().find(|symbol| self.rest.starts_with(symbol)) {
            Some(symbol) => Token::Symbol(symbol),
            None if self.rest.is_empty() => Token::End,
            None => {
                let end = self.rest.find(|c: char| "=!(),<> \t\r\n".contains(c));
                Token::Word(&self.rest[..end.unwrap_or(self.rest.len())])
            }
        };
        self.rest = &self.rest[token.text().len()..];
        token
    }

    fn peek(&self) -> Token<'a> {
        Lexer { rest: self.rest }.next()
    }
}

/// All requirements of a selector, in the order written.
pub(super) fn requirements(text: &str) -> Result<Vec<Requirement>, SelectorError> {
    let mut lexer = Lexer { rest: text };
    let mut found = Vec::new();
    loop {
        match lexer.peek() {
            Token::End => return Ok(found),
            Token::Word(_) | Token::Symbol("!") => {
                let requirement = requirement(&mut lexer)
                    .map_err(|e| SelectorError(format!("unable to parse requirement: {}", e.0)))?;
                found.push(requirement);
                match lexer.next() {
                    Token::End => return Ok(found),
                    Token::Symbol(",") => match lexer.peek() {
                        Token::Word(_) | Token::Symbol("!") => {}
                        other => return other.unexpected("identifier after ','"),
                    },
                    other => return other.unexpected("',' or 'end of string'"),
                }
            }
            other => return other.unexpected("!, identifier, or 'end of string'"),
        }
    }
}

fn requirement(lexer: &mut Lexer<'_>) -> Result<Requirement, SelectorError> {
    let mut token = lexer.next();
    let negated = token == Token::Symbol("!");
    if negated {
        token = lexer.next();
    }
    let Token::Word(key) = token else {
        return token.unexpected("identifier");
    };
    if negated {
        return Requirement::new(key, Operator::DoesNotExist, BTreeSet::new());
    }
    if lexer.peek().ends_requirement() {
        return Requirement::new(key, Operator::Exists, BTreeSet::new());
    }
    let operator = match lexer.next() {
        Token::Word("in") => Operator::In,
        Token::Word("notin") => Operator::NotIn,
        Token::Symbol("=" | "==") => Operator::Equals,
        Token::Symbol("!=") => Operator::NotEquals,
        Token::Symbol(">") => Operator::GreaterThan,
        Token::Symbol("<") => Operator::LessThan,
        other => return other.unexpected("in, notin, =, ==, !=, gt, lt"),
    };
    let values = match operator {
        Operator::In | Operator::NotIn => values(lexer)?,
        _ => BTreeSet::from([exact_value(lexer)?]),
    };
    Requirement::new(key, operator, values)
}

fn exact_value(lexer: &mut Lexer<'_>) -> Result<String, SelectorError> {
    if lexer.peek().ends_requirement() {
        return Ok(String::new());
    }
    match lexer.next() {
        Token::Word(word) => Ok(word.to_owned()),
        other => other.unexpected("identifier"),
    }
}

/// `(a,b)`; an empty place between commas or parentheses is the empty value.
fn values(lexer: &mut Lexer<'_>) -> Result<BTreeSet<String>, SelectorError> {
    let mut set = BTreeSet::new();
    match lexer.next() {
        Token::Symbol("(") => {}
        other => return Err(SelectorError(format!("found '{}' expected: '('", other.text()))),
    }
    if lexer.peek() == Token::Symbol(")") {
        lexer.next();
        return Ok(BTreeSet::from([String::new()]));
    }
    loop {
        match lexer.next() {
            Token::Word(word) => {
                set.insert(word.to_owned());
                match lexer.next() {
                    Token::Symbol(",") => {
                        if lexer.peek() == Token::Symbol(")") {
                            set.insert(String::new());
                            lexer.next();
                            return Ok(set);
                        }
                    }
                    Token::Symbol(")") => return Ok(set),
                    other => return other.unexpected("',' or ')'"),
                }
            }
            Token::Symbol(",") => {
                set.insert(String::new());
                if lexer.peek() == Token::Symbol(")") {
                    lexer.next();
                    return Ok(set);
                }
            }
            other => return other.unexpected("',', ')' or identifier"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::LabelSelector;

    #[test]
    fn selectors_are_read_and_printed_again() {
        let cases = [
            ("", ""),
            ("a=b", "a=b"),
            ("a==b", "a=b"),
            (" a = b , c ", "a=b,c"),
            ("c,a=b", "a=b,c"),
            ("x in (b, a,)", "x in (,a,b)"),
            ("x notin (a)", "x notin (a)"),
            ("x in (,)", "x in ()"),
            ("x notin ()", "x notin ()"),
            ("!x", "!x"),
            ("x!=", "x!="),
            ("x=", "x="),
            ("in in (in)", "in in (in)"),
            ("x>1,y<2", "x>1,y<2"),
            ("example.com/a=b", "example.com/a=b"),
        ];
        for (from, to) in cases {
            assert_eq!(LabelSelector::parse(from).unwrap().to_string(), to, "{from}");
        }
    }

    #[test]
    fn errors_are_worded_as_kubernetes_words_them() {
        let cases = [
            ("a=b=c", "found '=', expected: ',' or 'end of string'"),
            (",", "found ',', expected: !, identifier, or 'end of string'"),
            ("a,", "found '', expected: identifier after ','"),
            (
                "a b",
                "unable to parse requirement: found 'b', expected: in, notin, =, ==, !=, gt, lt",
            ),
            ("a in b", "unable to parse requirement: found 'b' expected: '('"),
            (
                "a in (b",
                "unable to parse requirement: found '', expected: ',' or ')'",
            ),
            ("!", "unable to parse requirement: found '', expected: identifier"),
        ];
        for (from, message) in cases {
            assert_eq!(LabelSelector::parse(from).unwrap_err().0, message, "{from}");
        }
        assert!(LabelSelector::parse("a>b").is_err());
        assert!(
            LabelSelector::parse("a=b$").unwrap_err().0.starts_with(
                "unable to parse requirement: values[0][a]: Invalid value: \"b$\": a valid label"
            )
        );
    }
}
