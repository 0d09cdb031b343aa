//! Masks credentials in free text.

use std::sync::LazyLock;

use regex::Regex;

/// In each pattern the first group stays.
const PATTERNS: [&str; 7] = [
    // Join tokens.
    r"(::)[0-9a-f]{32,}",
    // JWTs, PEM in base64, and age keys.
    r"()(?:eyJ|LS0tLS1|AGE-SECRET-KEY-)[A-Za-z0-9_.+/=-]{8,}",
    r"(?s)()-----BEGIN.*",
    // The user and the query of a URL.
    r"(://)[^/ ]+@",
    r#"(://[^ ?"]+\?)[^ "]+"#,
    r"((?:Bearer|Basic) )[^ ]+",
    // Assignments, JSON and YAML. The log escapes the quotes in a field.
    r#"(?i)((?:password|token|secret|access_key)(?:=|\\?": ?)|password: )(?:\\".*\\"|"(?:\\.|[^"\\])*"|[^ ]+)"#,
];

/// Replaces everything that has the form of a credential.
pub fn text(text: &str) -> String {
    static COMPILED: LazyLock<[Regex; PATTERNS.len()]> =
        LazyLock::new(|| PATTERNS.map(|pattern| Regex::new(pattern).expect("the pattern is valid")));
    COMPILED.iter().fold(text.to_owned(), |text, pattern| {
        pattern.replace_all(&text, "${1}[redacted]").into_owned()
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn credentials_are_masked_and_digests_are_not() {
        let secret = "0123456789abcdef".repeat(2);
        for form in [
            "K12::%",
            "eyJhbGci.e30.%",
            "AGE-SECRET-KEY-1%",
            "-----BEGIN PRIVATE KEY-----\n%",
            "http://me:%@proxy.test",
            "https://a.test/b?sig=%",
            "Bearer %",
            r#"error="DB_PASSWORD=\"a %\"""#,
            r#"{\"password\":\"a %\"}"#,
            r#"{"token": "a\" %"}"#,
            "password: %",
            "DB_PASSWORD=\"a %\"",
        ] {
            assert!(
                !super::text(&form.replace('%', &secret)).contains(&secret),
                "{form}"
            );
        }
        let plain = format!("skiff::node: pull https://a.test/b@sha256:{secret} from fd00::1");
        assert_eq!(super::text(&plain), plain);
    }
}
