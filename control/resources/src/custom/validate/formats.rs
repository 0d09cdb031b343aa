//! The string formats that Kubernetes validates in custom resources.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    sync::LazyLock,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use regex::Regex;

use crate::validate::names;

/// A test by a regular expression that is compiled once.
macro_rules! matching {
    ($pattern:literal) => {
        |text: &str| {
            static REGEX: LazyLock<Regex> =
                LazyLock::new(|| Regex::new($pattern).expect("the pattern is valid"));
            REGEX.is_match(text)
        }
    };
}

/// The test of a format; `None` for one that is not validated.
pub(super) fn test(format: &str) -> Option<fn(&str) -> bool> {
    Some(match format.replace('-', "").as_str() {
        "byte" => |text| STANDARD.decode(text).is_ok(),
        "date" => is_date,
        "datetime" => is_date_time,
        // Go's syntax, or a count and a unit in words.
        "duration" => matching!(
            r"(?i)^[-+]?(0|(([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|µs|ms|s|m|h))+)$|[0-9]+\s*((ns|us|µs|ms|s|m|h|hr|d|w|wk)\b|nano|micro|milli|sec|min|hour|day|week)"
        ),
        "ipv4" => |text| text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => |text| text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => |text| text.parse::<ipnet::IpNet>().is_ok(),
        "mac" => matching!(
            r"^([[:xdigit:]]{2}([:-][[:xdigit:]]{2}){5}(([:-][[:xdigit:]]{2}){2}|([:-][[:xdigit:]]{2}){14})?|[[:xdigit:]]{4}(\.[[:xdigit:]]{4}){2,3})$"
        ),
        "hostname" => is_hostname,
        "uri" => |text| (text.starts_with('/') || has_scheme(text)) && !text.contains(char::is_control),
        "email" => matching!(r"^([^<>]*<)?[^\s@<>]+@[^\s@<>]+>?$"),
        "uuid" => |text| uuid_version(text).is_some(),
        "uuid3" => |text| uuid_version(text) == Some(b'3'),
        "uuid4" => |text| uuid_version(text) == Some(b'4'),
        "uuid5" => |text| uuid_version(text) == Some(b'5'),
        "bsonobjectid" => matching!(r"^[[:xdigit:]]{24}$"),
        "hexcolor" => matching!(r"^#?([[:xdigit:]]{3}){1,2}$"),
        "rgbcolor" => is_rgb,
        "ssn" => matching!(r"^[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}$"),
        "creditcard" => is_card_number,
        "isbn" => |text| is_isbn10(text) || is_isbn13(text),
        "isbn10" => is_isbn10,
        "isbn13" => is_isbn13,
        "k8sshortname" => |text| names::dns1123_label(text).is_empty(),
        "k8slongname" => |text| names::dns1123_subdomain(text).is_empty(),
        _ => return None,
    })
}

fn is_date(text: &str) -> bool {
    text.len() == 10 && text.as_bytes()[4] == b'-' && text.parse::<jiff::civil::Date>().is_ok()
}

fn is_date_time(text: &str) -> bool {
    let is_time =
        matching!(r"^([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](\.[0-9]+)?([zZ]|[+-][0-9]{2}:[0-9]{2})$");
    text.split_once(['T', 't'])
        .is_some_and(|(date, time)| is_date(date) && is_time(time))
}

fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        let is_inner = |c: char| c.is_alphanumeric() || c == '-';
        (1..=63).contains(&label.len())
            && label.chars().all(is_inner)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    text.len() <= 255 && text.split('.').all(is_label)
}

fn has_scheme(text: &str) -> bool {
    matching!(r"^[A-Za-z][A-Za-z0-9+.-]*:")(text)
}

/// The version digit of a UUID, whose dashes are optional.
fn uuid_version(text: &str) -> Option<u8> {
    let is_uuid = matching!(r"^[[:xdigit:]]{8}(-?[[:xdigit:]]{4}){3}-?[[:xdigit:]]{12}$");
    text.bytes()
        .filter(|byte| *byte != b'-')
        .nth(12)
        .filter(|_| is_uuid(text))
}

fn is_rgb(text: &str) -> bool {
    let channels = text
        .strip_prefix("rgb(")
        .and_then(|rest| rest.strip_suffix(')'))
        .unwrap_or_default();
    channels.split(',').count() == 3
        && channels
            .split(',')
            .all(|channel| channel.trim().parse::<u8>().is_ok())
}

/// The digits of a number that may have spaces and dashes, last one first. A final `X` counts as ten.
fn digits(text: &str) -> Vec<u32> {
    let characters = text.chars().rev().filter(|c| !matches!(c, ' ' | '-')).enumerate();
    let digits = characters.map(|(index, c)| {
        if index == 0 && c == 'X' {
            Some(10)
        } else {
            c.to_digit(10)
        }
    });
    digits.collect::<Option<_>>().unwrap_or_default()
}

fn is_isbn10(text: &str) -> bool {
    let digits = digits(text);
    digits.len() == 10
        && digits
            .iter()
            .zip(1..)
            .map(|(digit, weight)| digit * weight)
            .sum::<u32>()
            .is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let digits = digits(text);
    let weighted = digits
        .iter()
        .zip([1, 3].iter().cycle())
        .map(|(digit, weight)| digit * weight);
    digits.len() == 13 && digits[0] < 10 && weighted.sum::<u32>().is_multiple_of(10)
}

/// Checks the length and the Luhn sum.
fn is_card_number(text: &str) -> bool {
    let digits = digits(text);
    let weighted = digits
        .iter()
        .zip([1, 2].iter().cycle())
        .map(|(digit, weight)| digit * weight);
    (13..=16).contains(&digits.len())
        && digits[0] < 10
        && weighted.map(|n| n / 10 + n % 10).sum::<u32>().is_multiple_of(10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_tells_a_good_value_from_a_near_miss() {
        for (format, good, bad) in [
            ("byte", "aGk=", "aGk"),
            ("date", "2024-02-29", "2023-02-29"),
            ("date-time", "2024-02-29T23:59:59.5+01:00", "2024-02-29T24:00:00Z"),
            ("duration", "1h30.5m", "h"),
            ("duration", "3 days", "3"),
            ("ipv4", "10.0.0.1", "10.0.0"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.1/8", "10.0.0.1"),
            ("mac", "00:11:22:aa:bb:cc", "00:11:22:aa:bb"),
            ("hostname", "a-1.example", "a_1.example"),
            ("uri", "https://example.com/a", "example"),
            ("email", "a@example.com", "example.com"),
            (
                "uuid4",
                "123e4567-e89b-42d3-a456-426614174000",
                "123e4567-e89b-12d3-a456-426614174000",
            ),
            ("bsonobjectid", "0123456789abcdef01234567", "0123"),
            ("hexcolor", "#abc", "#abcd"),
            ("rgbcolor", "rgb(0, 128,255)", "rgb(0,128,256)"),
            ("ssn", "000-00-0000", "000-000-000"),
            ("creditcard", "4111 1111 1111 1111", "4111 1111 1111 1112"),
            ("isbn", "0-8044-2957-X", "0-8044-2957-1"),
            ("isbn13", "978-0-306-40615-7", "978-0-306-40615-8"),
            ("k8s-short-name", "a-1", "a.1"),
        ] {
            let test = test(format).unwrap();
            assert!(test(good) && !test(bad), "{format}");
        }
        assert!(test("password").is_none());
    }
}
