//! Masks credentials in free text.

use std::{ops::Range, sync::LazyLock};

use regex::Regex;

/// The patterns of credentials. The first group of a match is kept, and the rest is masked.
const PATTERNS: [&str; 6] = [
    // Join tokens.
    r"(::)[0-9a-f]{32,}",
    // JWTs, PEM in base64, and age keys.
    r"()(?:eyJ|LS0tLS1|AGE-SECRET-KEY-)[A-Za-z0-9_.+/=-]{8,}",
    r"(?s)()-----BEGIN.*",
    // The query of a URL.
    r#"(://[^ ?"]+\?)[^ "]+"#,
    r"((?:Bearer|Basic) )[^ ]+",
    // Assignments, JSON and YAML. The log escapes the quotes in a field.
    r#"(?i)((?:password|token|secret|access_key)(?:=|\\?": ?)|password: )(?:\\".*\\"|"(?:\\.|[^"\\])*"|[^ ]+)"#,
];

const MASK: &str = "[redacted]";

/// The patterns for the login in a URL or an image name. The first group of a match is kept, and the rest may
/// start with a login. A password may hold any character, so the login ends at the last `@`.
const LOGIN_PATTERNS: [&str; 2] = [
    // Any word.
    r#"((?:\w+=\\?"|\\?")?(?:(?:https?|socks5h?)://)?)\S+"#,
    // A quoted image name may hold spaces and quotes too.
    r#"(?s)(\b[Ii]mage(?: name| tag)?[ =]\\?").+"#,
];

/// Replaces everything that has the form of a credential.
pub fn text(text: &str) -> String {
    static CREDENTIALS: LazyLock<[Regex; PATTERNS.len()]> = LazyLock::new(|| PATTERNS.map(compile));
    static LOGINS: LazyLock<[Regex; LOGIN_PATTERNS.len()]> = LazyLock::new(|| LOGIN_PATTERNS.map(compile));
    // All patterns see the original text, because one mask could hide the start of a longer credential.
    let mut secrets = find(&*CREDENTIALS, text);
    if text.contains('@') {
        let login = |at: Range<usize>| Some(at.start..at.start + login_length(&text[at])?);
        secrets.extend(find(&*LOGINS, text).into_iter().filter_map(login));
    }
    secrets.sort_by_key(|secret| secret.start);
    let mut masked = String::new();
    let mut done = 0;
    for secret in secrets {
        if secret.start > done || masked.is_empty() {
            masked.extend([&text[done..secret.start], MASK]);
        }
        done = done.max(secret.end);
    }
    masked + &text[done..]
}

/// Replaces the login in a text that is one image name.
pub fn image(name: &str) -> String {
    match login_length(name) {
        Some(length) => format!("{MASK}{}", text(&name[length..])),
        None => text(name),
    }
}

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// Returns the places of all matches, each without its first group.
fn find(patterns: &[Regex], text: &str) -> Vec<Range<usize>> {
    let found = patterns.iter().flat_map(|pattern| pattern.captures_iter(text));
    found
        .filter_map(|groups| Some(groups.get(1)?.end()..groups.get(0)?.end()))
        .collect()
}

/// Returns the number of bytes before the last `@`, unless that starts a digest or the instance of a systemd
/// unit.
fn login_length(text: &str) -> Option<usize> {
    static HARMLESS: LazyLock<Regex> =
        LazyLock::new(|| compile(r"^@(?:sha[0-9]{3}:[0-9a-f]{32}|[0-9]+\.service\b)"));
    let mut signs = text.rmatch_indices('@').map(|(at, _)| at);
    signs
        .find(|at| !HARMLESS.is_match(&text[*at..]))
        .filter(|at| *at > 0)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

    #[test]
    fn no_part_of_a_password_in_an_image_name_or_a_url_remains() {
        const PIECES: [&str; 16] = [
            "/",
            "@",
            ":",
            "?",
            "#",
            "=",
            "%40",
            "\"",
            "\\",
            "'",
            ",",
            "://",
            "é",
            "@1.service",
            "token=",
            " ",
        ];
        let digest = format!("@sha256:{}", "0a".repeat(32));
        for seed in 0..2000 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let mut password = String::from("XYZ");
            for _ in 0..rng.random_range(0..5) {
                password.extend([*PIECES.choose(rng).unwrap(), *["", "XYZ"].choose(rng).unwrap()]);
            }
            let scheme = ["", "https://", "docker://"].choose(rng).unwrap();
            let end = ["", ":v1", &digest].choose(rng).copied().unwrap();
            let name = format!("{scheme}me:{password}@registry.test/app{end}");
            let message = format!(
                "Failed to apply default image tag \"{name}\": couldn't parse image name {name:?}: invalid"
            );
            let mut texts = vec![
                format!("failed error={message:?} pod=web"),
                format!("Back-off pulling image \"{name}\""),
                message,
            ];
            // Without quotes, nothing tells where a password with spaces begins.
            if !password.contains(' ') {
                texts.extend([
                    format!("connect to {name} failed"),
                    format!("url={name}"),
                    format!("proxy={name:?}"),
                ]);
            }
            for masked in texts
                .iter()
                .map(|text| super::text(text))
                .chain([super::image(&name)])
            {
                assert!(!masked.contains("XYZ"), "seed {seed}: {masked}");
            }
            assert_eq!(
                super::image(&name),
                format!("[redacted]@registry.test/app{end}"),
                "seed {seed}"
            );
        }
    }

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
            "token=a@%",
            "DB_PASSWORD=\"a %\"",
        ] {
            assert!(
                !super::text(&form.replace('%', &secret)).contains(&secret),
                "{form}"
            );
        }
        let plain = format!(
            "skiff::node: pull https://a.test/b@sha256:{secret} from fd00::1 in /user@1000.service/a"
        );
        assert_eq!(super::text(&plain), plain);
    }
}
