//! The string formats that Kubernetes validates in custom resources.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::LazyLock,
};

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
        "byte" => matching!(r"^([A-Za-z0-9+/]{4})*[A-Za-z0-9+/]{2}(==|[A-Za-z0-9+/][A-Za-z0-9+/=])$"),
        "date" => is_date,
        "datetime" => is_date_time,
        // Go's syntax, or a count and a unit in words.
        "duration" => matching!(
            r"(?i)^[-+]?(0|(([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|µs|ms|s|m|h))+)$|[0-9]+\s*((ns|us|µs|ms|s|m|h|hr|d|w|wk)([^a-zµ]|$)|nano|micro|milli|sec|min|hour|day|week)"
        ),
        "ipv4" => |text| text.contains('.') && lenient_address(text).is_some(),
        "ipv6" => |text| text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => is_cidr,
        "mac" => is_mac,
        "hostname" => is_hostname,
        "uri" => is_uri,
        "email" => is_email,
        "uuid" => |text| uuid_version(text).is_some(),
        "uuid3" => |text| uuid_version(text) == Some(b'3'),
        "uuid4" => |text| uuid_version(text) == Some(b'4') && has_standard_variant(text),
        "uuid5" => |text| uuid_version(text) == Some(b'5') && has_standard_variant(text),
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
        matching!(r"^([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]([.,][0-9]+)?([zZ]|[+-][0-9]{2}:[0-9]{2})$");
    text.split_once(['T', 't'])
        .is_some_and(|(date, time)| is_date(date) && is_time(time))
}

/// Parses an IP address whose numbers may have leading zeros.
fn lenient_address(text: &str) -> Option<IpAddr> {
    static ZEROS: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"(^|[.:])0+([[:xdigit:]])").expect("the pattern is valid"));
    ZEROS.replace_all(text, "$1$2").parse().ok()
}

fn is_cidr(text: &str) -> bool {
    let (address, length) = text.split_once('/').unwrap_or_default();
    let parsed = lenient_address(address).zip(length.parse().ok());
    !length.starts_with('+')
        && parsed.is_some_and(|(address, length)| ipnet::IpNet::new(address, length).is_ok())
}

/// Accepts 6, 8 or 20 bytes, with one kind of separator.
fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4)]
        .into_iter()
        .any(|(separator, width)| {
            let is_group =
                |group: &str| group.len() == width && group.bytes().all(|byte| byte.is_ascii_hexdigit());
            text.split(separator).all(is_group)
                && matches!(text.split(separator).count() * width / 2, 6 | 8 | 20)
        })
}

/// Kubernetes' rule: a name of one label may have a dash only as its second character, and a top-level domain
/// is two or more letters.
fn is_hostname(text: &str) -> bool {
    let is_single = matching!(r"^[0-9\pL\pS]-?[0-9\pL\pS]*$");
    let is_label = matching!(r"^[0-9\pL\pS]([-0-9\pL\pS]*[0-9\pL\pS])?$");
    let has_form = match text.rsplit_once('.') {
        None => is_single(text),
        Some((labels, top)) => labels.split('.').all(is_label) && matching!(r"^\pL{2,}$")(top),
    };
    has_form && text.len() <= 255 && text.split('.').all(|label| label.len() <= 63)
}

/// Accepts what can be the target of an HTTP request: an absolute URI, an absolute path or `*`.
fn is_uri(text: &str) -> bool {
    let is_path = matching!(r"^([^%]|%[[:xdigit:]]{2})*$");
    let is_authority = matching!(
        r#"^([-\w.~!$&'()*+,;=:%@]*@)?(\[[^\]]*\]|([-\w.~!$&'()*+,;=:<>"[:^ascii:]]*:[0-9]*)|[-\w.~!$&'()*+,;=<>"[:^ascii:]]*)(:[0-9]*)?$"#
    );
    let before_query = text.split('?').next().unwrap_or_default();
    let has_form = match before_query.split_once(':') {
        Some((scheme, rest)) if matching!(r"^[A-Za-z][A-Za-z0-9+.-]*$")(scheme) => {
            match rest.strip_prefix("//") {
                Some(rest) => {
                    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
                    is_authority(authority) && is_path(path)
                }
                None => !rest.starts_with('/') || is_path(rest),
            }
        }
        _ => text == "*" || (text.starts_with('/') && is_path(before_query)),
    };
    has_form && !text.contains(|c: char| c.is_ascii_control())
}

/// Accepts a mailbox of RFC 5322: an address alone, in angle brackets after a name, or before a comment.
fn is_email(text: &str) -> bool {
    let is_atoms = |text: &str| {
        text.split('.')
            .all(matching!(r#"^[^\x00-\x20\x7f()<>\[\]:;@\\,"]+$"#))
    };
    let text = text.trim_matches([' ', '\t']);
    let address = match (text.strip_suffix('>'), text.strip_suffix(')')) {
        (Some(rest), _) => rest.rsplit_once('<').unwrap_or_default().1,
        (_, Some(rest)) => rest.split_once('(').unwrap_or_default().0.trim_end(),
        _ => text,
    };
    let (local, domain) = address.rsplit_once('@').unwrap_or_default();
    let literal = domain.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    (is_atoms(local) || matching!(r#"^"([^"\\]|\\.)+"$"#)(local))
        && (is_atoms(domain) || literal.is_some_and(|literal| literal.parse::<IpAddr>().is_ok()))
}

fn has_standard_variant(uuid: &str) -> bool {
    let variant = uuid.bytes().filter(|byte| *byte != b'-').nth(16);
    variant.is_some_and(|digit| b"89abAB".contains(&digit))
}

/// The version digit of a UUID, whose dashes are optional.
fn uuid_version(text: &str) -> Option<u8> {
    let is_uuid = matching!(r"^[[:xdigit:]]{8}(-?[[:xdigit:]]{4}){3}-?[[:xdigit:]]{12}$");
    if !is_uuid(text) {
        return None;
    }
    text.bytes().filter(|byte| *byte != b'-').nth(12)
}

fn is_rgb(text: &str) -> bool {
    let channels = text
        .strip_prefix("rgb(")
        .and_then(|rest| rest.strip_suffix(')'))
        .unwrap_or_default();
    channels.split(',').count() == 3
        && channels.split(',').all(|channel| {
            channel
                .trim()
                .parse::<u8>()
                .is_ok_and(|value| value.to_string() == channel.trim())
        })
}

/// The digits of a number that may have spaces and dashes, last one first. A final `X` counts as ten.
fn digits(text: &str) -> Vec<u32> {
    let characters = text
        .chars()
        .rev()
        .filter(|c| *c != '-' && !c.is_ascii_whitespace())
        .enumerate();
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

/// Checks the issuer, the length and the Luhn sum of the digits in a text.
fn is_card_number(text: &str) -> bool {
    let number: String = text.chars().filter(char::is_ascii_digit).collect();
    let lengths: &[usize] = match number.as_bytes() {
        [b'4', ..] => &[13, 16],
        [b'5', b'1'..=b'5', ..] | [b'6', b'5', ..] | [b'6', b'0', b'1', b'1', ..] | [b'3', b'5', ..] => &[16],
        [b'3', b'4' | b'7', ..] | [b'2', b'1', b'3', b'1', ..] | [b'1', b'8', b'0', b'0', ..] => &[15],
        [b'3', b'6' | b'8', ..] | [b'3', b'0', b'0'..=b'5', ..] => &[14],
        _ => &[],
    };
    let weighted = digits(&number)
        .into_iter()
        .zip([1, 2].iter().cycle())
        .map(|(digit, weight)| digit * weight);
    lengths.contains(&number.len()) && weighted.map(|n| n / 10 + n % 10).sum::<u32>().is_multiple_of(10)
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
            ("byte", "aGl=", ""),
            ("date-time", "2024-02-29T01:02:03,5Z", "2024-02-29T01:02:03"),
            ("duration", "1d5", "1mo"),
            ("ipv4", "010.0.0.100", "256.0.0.1"),
            ("ipv4", "::ffff:10.0.0.1", "::1"),
            ("cidr", "00001::/064", "10.0.0.0/33"),
            ("mac", "0011.22aa.bbcc", "00:11-22:aa:bb:cc"),
            ("hostname", "a-b", "ab-c"),
            ("hostname", "é.example", "10.0.0.1"),
            ("uri", "*", "http://a b/"),
            ("uri", "http://u:p@[::1]:80/a b?%zz", "http://a/%zz"),
            ("uri", "a:b", "http://a:x/"),
            ("email", r#"A <"a b"@c>"#, "a..b@c"),
            ("email", "a@b (c)", "a@b>"),
            (
                "uuid5",
                "123e4567-e89b-52d3-a456-426614174000",
                "123e4567-e89b-52d3-c456-426614174000",
            ),
            ("rgbcolor", "rgb( 1 ,1,1)", "rgb(01,1,1)"),
            ("creditcard", "4111.1111.1111.1111", "0000000000000000"),
            ("k8s-short-name", "a-1", "a.1"),
        ] {
            let test = test(format).unwrap();
            assert!(test(good) && !test(bad), "{format}");
        }
        assert!(test("password").is_none());
    }
}
