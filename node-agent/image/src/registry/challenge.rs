//! Parses `WWW-Authenticate` headers (RFC 9110, 11.6.1).
//!
//! Registries are tested against the parsers of Docker and containerd, which accept much that the RFC
//! forbids. So this one never fails: values need no quotes, and parameters no commas.

/// One way to authenticate that a server offers.
#[derive(Debug)]
pub struct Challenge {
    scheme: String,
    parameters: Vec<(String, String)>,
}

impl Challenge {
    /// Whether the challenge is of this scheme, in any letter case.
    pub fn is(&self, scheme: &str) -> bool {
        self.scheme.eq_ignore_ascii_case(scheme)
    }

    /// Returns the first value of a parameter, whose name may be in any letter case.
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let mut parameters = self.parameters.iter();
        let (_, value) = parameters.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(value)
    }
}

/// Returns the challenges of one header. A word without `=` is a scheme only at the start or after a comma.
pub fn parse(header: &str) -> Vec<Challenge> {
    let mut challenges: Vec<Challenge> = Vec::new();
    let mut rest = header;
    loop {
        let start = rest.trim_start_matches(is_separator);
        if start.is_empty() {
            return challenges;
        }
        let follows_comma = rest[..rest.len() - start.len()].contains(',');
        let (word, after) = split_before(start, |c| c == '=' || is_separator(c));
        rest = after;
        if let Some(after) = after.trim_start().strip_prefix('=') {
            let (value, after) = value(after);
            rest = after;
            if let Some(challenge) = challenges.last_mut() {
                challenge.parameters.push((word.to_owned(), value));
            }
        } else if follows_comma || challenges.is_empty() {
            challenges.push(Challenge {
                scheme: word.to_owned(),
                parameters: Vec::new(),
            });
        }
    }
}

fn is_separator(c: char) -> bool {
    matches!(c, ' ' | '\t' | ',' | ';')
}

fn split_before(text: &str, is_end: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(is_end).unwrap_or(text.len()))
}

/// Returns the value at the start of `text`, and what follows it.
fn value(text: &str) -> (String, &str) {
    let Some(quoted) = text.trim_start().strip_prefix('"') else {
        let (value, rest) = split_before(text, is_separator);
        return (value.to_owned(), rest);
    };
    let mut value = String::new();
    let mut characters = quoted.chars();
    while let Some(c) = characters.next() {
        match c {
            '"' => break,
            '\\' => value.extend(characters.next()),
            _ => value.push(c),
        }
    }
    (value, characters.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(header: &str) -> String {
        let each = parse(header).into_iter().map(|challenge| {
            let values = ["realm", "service"].map(|name| challenge.parameter(name).unwrap_or("-"));
            format!("{} {}", challenge.scheme, values.join("|"))
        });
        Vec::from_iter(each).join(" + ")
    }

    #[test]
    fn any_separator_and_quoting_give_the_same_challenge() {
        for gap in [" ", "  ", "\t"] {
            for separator in [",", ", ", " ", ";", " ,, "] {
                for quote in ["\"", ""] {
                    for end in ["", ",", ";", " "] {
                        let realm = format!("Realm={quote}http://a.test:5000/token?x=1{quote}");
                        let header = format!("Bearer{gap}{realm}{separator}service={quote}é:1{quote}{end}");
                        let expected = "Bearer http://a.test:5000/token?x=1|é:1";
                        assert_eq!(summary(&header), expected, "{header}");
                    }
                }
            }
        }
    }

    #[test]
    fn parameters_stay_with_their_own_challenge() {
        for (header, expected) in [
            ("", ""),
            ("=", ""),
            ("Basic", "Basic -|-"),
            ("Basic realm=", "Basic |-"),
            ("Basic realm = \"open", "Basic open|-"),
            ("Bearer service=A Registry,realm=/", "Bearer /|A"),
            (
                r#"Bearer realm="a\", b", Digest service=s"#,
                r#"Bearer a", b|- + Digest -|s"#,
            ),
            ("Negotiate YQ==, Basic realm=r", "Negotiate -|- + Basic r|-"),
        ] {
            assert_eq!(summary(header), expected, "{header}");
        }
    }
}
