//! Removes the values of Secrets from the server's texts: errors, warnings, events and conditions.
//!
//! [`SecretFilter::apply`] hides two things: the values of the Secrets that the filter knows, and the data of
//! any object that the text quotes, as kube-apiserver does when it refuses a patch.

use std::{borrow::Cow, cell::LazyCell, sync::LazyLock};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::percent_decode_str;
use regex::Regex;
use serde_json::Value;

use crate::json::{Object as _, plain};

/// The field selector for the Secrets that a filter is built from. Helm's are large, and compressed.
pub const FIELDS: &str = "type!=helm.sh/release.v1";
/// The text that replaces a value.
pub const HIDDEN: &str = "(hidden)";
/// The text that replaces a message while the Secrets of its namespace are unknown.
const WITHHELD: &str = "(withheld until the Secrets of its namespace have been read)";
/// A shorter value, such as `80` or `true`, occurs in messages by chance. It is hidden only between quotes.
const MIN_UNQUOTED_BYTES: usize = 6;
/// A long word is also recognized by this many of its first bytes, because messages get cut.
const PREFIX_BYTES: usize = 16;
/// A larger value is a file, and no password.
const MAX_VALUE_BYTES: usize = 64 << 10;
/// These limit the time for one message, because tenants write the Secrets, the message and its object.
const MAX_PATTERN_BYTES: usize = 128;
const MAX_TEXT_BYTES: usize = 8 << 10;
const MAX_PUBLIC_CHARS: usize = 16 << 10;
/// The characters between the fields of a file or a URL.
const SEPARATORS: [char; 14] = [
    ' ', '\t', '"', '\'', '=', ':', '@', '&', '?', ',', ';', '{', '}', '\\',
];
/// A field that follows a name with one of these is a credential.
const CREDENTIAL_NAMES: [&str; 6] = ["pass", "pwd", "secret", "token", "key", "auth"];

/// The start of a Secret's data in JSON, in escaped JSON, or as Go prints a map.
static QUOTED_DATA: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?i-u)\b(?:string)?data[\\"]*\s*:\s*(\{|map\[)"#).expect("the expression is valid")
});

/// The filter for the texts of one namespace. The default knows no Secret.
#[derive(Clone, Default)]
pub struct SecretFilter {
    /// The texts to hide, sorted. They are many and change often, and the messages are few, so an automaton
    /// would take longer to build than it saves.
    patterns: Vec<String>,
    withholds: bool,
}

impl SecretFilter {
    /// Returns a filter that hides the `data` and `stringData` of these Secrets.
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut patterns = Vec::new();
        for secret in secrets {
            let texts = |part| secret.entries(part).map(|(_, value)| plain(value));
            // A value that is no base64 has been typed into the wrong field.
            let decoded = texts("data").map(|text| BASE64_STANDARD.decode(&text).unwrap_or(text.into()));
            for value in decoded.chain(texts("stringData").map(Vec::from)) {
                if value.len() <= MAX_VALUE_BYTES {
                    add_value(&value, &mut patterns);
                }
            }
        }
        patterns.sort_unstable();
        patterns.dedup();
        Self {
            patterns,
            withholds: false,
        }
    }

    /// Returns the filter for a namespace whose Secrets may be read, but have not been. It lets no text pass.
    pub fn withholding() -> Self {
        Self {
            patterns: Vec::new(),
            withholds: true,
        }
    }

    /// Filters a text about an object. A value stays if it occurs in that object's names or spec, which its
    /// page shows anyway: a user `postgres` does not hide the container of that name.
    pub fn apply(&self, text: &str, about: &Value) -> String {
        if self.withholds && !text.is_empty() {
            return WITHHELD.into();
        }
        let text = without_quoted_data(text);
        let (text, cut_off) = text.split_at(text.floor_char_boundary(MAX_TEXT_BYTES));
        let public = LazyCell::new(|| public_text(about));
        let mut result = String::new();
        let mut rest = text;
        while let Some(next) = rest.chars().next() {
            let Some(found) = self.longest_at(rest) else {
                result.push(next);
                rest = &rest[next.len_utf8()..];
                continue;
            };
            rest = &rest[found.len()..];
            if is_part_of_name(&result, found, rest) || public.contains(found.trim_matches(['"', '\\'])) {
                result += found;
                continue;
            }
            if !result.ends_with(HIDDEN) {
                result += HIDDEN;
            }
            if found.len() == PREFIX_BYTES && !found.contains(' ') {
                rest = rest.trim_start_matches(|c: char| !c.is_whitespace());
            }
        }
        result + if cut_off.is_empty() { "" } else { "…" }
    }

    /// Returns the longest pattern with which a text begins.
    fn longest_at(&self, mut text: &str) -> Option<&str> {
        loop {
            let after = self.patterns.partition_point(|pattern| pattern.as_str() <= text);
            let candidate = self.patterns[..after].last()?;
            if text.starts_with(candidate) {
                return Some(candidate);
            }
            // Any pattern that the text begins with is also a start of the candidate.
            let common = text
                .bytes()
                .zip(candidate.bytes())
                .take_while(|(a, b)| a == b)
                .count();
            text = &text[..text.floor_char_boundary(common)];
        }
    }
}

/// Adds the patterns of a value: its base64, its lines, and the credentials in them.
fn add_value(value: &[u8], patterns: &mut Vec<String>) {
    add_pattern(&BASE64_STANDARD.encode(value), patterns);
    // Binary data is spelled only in base64.
    for line in str::from_utf8(value).unwrap_or_default().lines().map(str::trim) {
        add_pattern(line, patterns);
        if line.contains(['"', '\\', '<', '>', '&', '\t']) {
            let json = escaped(line);
            let go_json = json
                .replace('<', r"\u003c")
                .replace('>', r"\u003e")
                .replace('&', r"\u0026");
            for spelling in [&escaped(&json), &escaped(&go_json), &json, &go_json] {
                add_pattern(spelling, patterns);
            }
        }
        if line.contains(SEPARATORS) {
            for credential in credentials(line) {
                add_pattern(&credential, patterns);
            }
        }
    }
}

fn add_pattern(text: &str, patterns: &mut Vec<String>) {
    if text.len() >= MIN_UNQUOTED_BYTES {
        if !text.contains(' ') {
            patterns.extend(text.get(..PREFIX_BYTES).map(str::to_owned));
        }
        // A long text becomes pieces of about equal length, so that none is short enough to occur by chance.
        let mut rest = text;
        for pieces in (1..=text.len().div_ceil(MAX_PATTERN_BYTES)).rev() {
            let piece;
            (piece, rest) = rest.split_at(rest.ceil_char_boundary(rest.len() / pieces));
            patterns.push(piece.into());
        }
    } else if !text.is_empty() {
        patterns.extend([format!(r#""{text}""#), format!(r#""{text}\""#)]);
    }
}

fn escaped(text: &str) -> String {
    let quoted = Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

/// Returns the parts of a line that are credentials by their place, as in `DB_PASS=x` and `db://user:x@host`.
fn credentials(line: &str) -> Vec<Cow<'_, str>> {
    let is_name = |field: &str| {
        CREDENTIAL_NAMES
            .iter()
            .any(|part| field.to_lowercase().contains(part))
    };
    let fields = Vec::from_iter(line.split(SEPARATORS).filter(|field| !field.is_empty()));
    let after_names = fields.windows(2).filter(|pair| is_name(pair[0]));
    let mut found = Vec::from_iter(after_names.map(|pair| Cow::from(pair[1])));
    // The password of an assignment may have separators, or follow a scheme such as `Bearer`.
    if let Some((name, value)) = line.split_once(['=', ':'])
        && is_name(name)
    {
        let value = value.trim_matches([' ', '"', '\'', ',']);
        found.push(value.into());
        found.extend(value.split_once(' ').map(|(_, token)| token.into()));
    }
    for address in line.split(' ') {
        let login = address.rsplit_once('@').map_or("", |(login, _)| login);
        let login = login.rsplit_once("://").map_or(login, |(_, login)| login);
        if let Some((_, password)) = login.split_once(':') {
            found.extend([password.into(), percent_decode_str(password).decode_utf8_lossy()]);
        }
    }
    found
}

/// Whether a value that is an ordinary word stands within a longer name, as `postgres` does in `postgres-0`
/// and `postgres:16`. Hiding it there would only give it away.
fn is_part_of_name(before: &str, value: &str, after: &str) -> bool {
    let is_joined = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let has_tag = after
        .strip_prefix(':')
        .is_some_and(|tag| tag.starts_with(|c: char| c.is_ascii_digit()));
    let is_word = value.len() < PREFIX_BYTES && value.bytes().all(|byte| byte.is_ascii_lowercase());
    is_word && (before.ends_with('-') || after.starts_with(is_joined) || has_tag)
}

/// Returns the names of an object and the strings of its spec.
fn public_text(object: &Value) -> String {
    let fields = [
        "metadata.name",
        "metadata.namespace",
        "involvedObject.name",
        "involvedObject.fieldPath",
    ];
    let mut texts = Vec::from(fields.map(|field| object.text(field)));
    strings(&object["spec"], &mut texts);
    format!("{:.MAX_PUBLIC_CHARS$}", texts.join(" "))
}

fn strings<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
    match value {
        Value::String(text) => found.push(text),
        Value::Array(items) => items.iter().for_each(|item| strings(item, found)),
        Value::Object(fields) => fields.values().for_each(|field| strings(field, found)),
        _ => {}
    }
}

/// Hides everything from the first quoted data to the last closing bracket, because values may have brackets
/// of their own. If the brackets do not pair up, the text may have been cut, and all the rest is hidden.
fn without_quoted_data(text: &str) -> String {
    let Some(opening) = QUOTED_DATA.captures(text).and_then(|found| found.get(1)) else {
        return text.to_owned();
    };
    let is_whole = text.matches(['{', '[']).count() == text.matches(['}', ']']).count();
    let tail = match text[opening.end()..].rsplit_once(['}', ']']) {
        Some((_, tail)) if is_whole => tail,
        _ => "",
    };
    format!("{}{HIDDEN}{tail}", &text[..opening.start()])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn filter(value: &str) -> SecretFilter {
        SecretFilter::new([&json!({"data": {"key": BASE64_STANDARD.encode(value)}})])
    }

    #[test]
    fn a_known_value_is_hidden_however_a_message_spells_it() {
        for value in [
            "TOP-1 2",
            "TOP\"a\\b",
            "TOP<a&b>",
            "first line\n  TOP line\n",
            "TOPé日本語日本語日本語",
            "TOP}]{[x",
        ] {
            let json = json!(value).to_string();
            let go_json = json
                .replace('<', r"\u003c")
                .replace('>', r"\u003e")
                .replace('&', r"\u0026");
            let encoded = BASE64_STANDARD.encode(value);
            for quote in [
                value,
                &json,
                &json!(json).to_string(),
                &go_json,
                &json!(go_json).to_string(),
                &encoded,
            ] {
                let text = filter(value).apply(&format!("bad value {quote} here"), &Value::Null);
                assert!(!text.contains("TOP") && !text.contains(&encoded), "{text}");
                assert!(
                    text.starts_with("bad value ") && text.ends_with(" here"),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_password_within_a_file_or_a_url_is_hidden() {
        for value in [
            "USER=a\nDB_PASS=hunter2",
            r#"{"auths":{"a":{"password":"hunter2"}}}"#,
            "db://app:hunter2@db/x",
            "token: hunter2",
        ] {
            assert_eq!(
                filter(value).apply("login hunter2 failed", &Value::Null),
                "login (hidden) failed"
            );
        }
    }

    #[test]
    fn a_password_with_separators_is_hidden_whole() {
        for (value, password) in [
            ("DB_PASS=Zq9@Lm4x&T7vB2", "Zq9@Lm4x&T7vB2"),
            ("password: \"correct horse battery\"", "correct horse battery"),
            ("Authorization: Bearer 9f8e7d6c", "9f8e7d6c"),
            ("url: db://app:Pw%40x91kkz@db/x", "Pw@x91kkz"),
            ("app:Gh7kLp2wQ@tcp(db:3306)/x", "Gh7kLp2wQ"),
        ] {
            let text = filter(value).apply(&format!("login {password} failed"), &Value::Null);
            assert_eq!(text, "login (hidden) failed", "{value}");
        }
    }

    #[test]
    fn a_value_of_any_length_is_hidden_and_a_long_message_is_cut() {
        for words in 2..200 {
            let value = Vec::from_iter((0..words).map(|word| format!("é{word}"))).join(" ");
            assert_eq!(
                filter(&value).apply(&format!("<{value}>"), &Value::Null),
                "<(hidden)>"
            );
        }
        assert_eq!(
            filter(&"A".repeat(16)).apply(&"A".repeat(1 << 20), &Value::Null),
            "(hidden)…"
        );
    }

    #[test]
    fn every_value_is_found_among_many_that_begin_alike() {
        let values = Vec::from_iter(
            (0..2000).map(|number| format!("pass é {} {}", number % 50, "x".repeat(number / 50))),
        );
        let secret = json!({"stringData": Value::from_iter(values.iter().map(|value| (value.clone(), value.clone())))});
        let filter = SecretFilter::new([&secret]);
        for value in &values {
            assert_eq!(
                filter.apply(&format!("é{}.", value.trim()), &Value::Null),
                "é(hidden)."
            );
        }
    }

    #[test]
    fn a_token_is_hidden_when_the_message_was_cut() {
        let token = "0123456789abcdefghijklmnopqrstuvwxyz";
        for length in PREFIX_BYTES..=token.len() {
            assert_eq!(
                filter(token).apply(&format!("got {}", &token[..length]), &Value::Null),
                "got (hidden)"
            );
        }
    }

    #[test]
    fn the_data_of_a_quoted_object_is_hidden_wherever_the_message_was_cut() {
        let object =
            json!({"data": {"a": "TOP}TOP"}, "metadata": {"name": "db"}, "stringData": {"b": "{TOP"}})
                .to_string();
        for quote in [
            &object,
            &json!(object).to_string(),
            "map[data:map[a:TOP] kind:Secret]",
            "v1.Secret{Data:map[string][]uint8{TOP}}",
        ] {
            let message = format!("Invalid value: {quote}: unknown field \"typo\"");
            for length in 0..message.len() {
                let text = SecretFilter::default().apply(&message[..length], &Value::Null);
                assert!(!text.contains("TOP"), "{text}");
            }
            let text = SecretFilter::default().apply(&message, &Value::Null);
            assert!(text.ends_with("unknown field \"typo\""), "{text}");
        }
    }

    #[test]
    fn words_that_are_no_secret_stay() {
        let pod = json!({"spec": {"containers": [{"name": "postgres"}]}});
        let text =
            "Container postgres exited with code 1, metadata: {}, image mariadb:11, secret mariadb-login";
        for value in ["postgres", "mariadb", "1", ""] {
            assert_eq!(filter(value).apply(text, &pod), text);
        }
        assert_eq!(
            filter("1").apply("Invalid value: \"1\"", &pod),
            "Invalid value: (hidden)"
        );
        assert_eq!(SecretFilter::withholding().apply(text, &pod), WITHHELD);
    }
}
