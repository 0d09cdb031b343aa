//! Named string formats: `format.dns1123Label().validate(name)`.

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use cel::ExecutionError;
use cel::common::value::{CowVal, Val};

use super::opaque::Opaque;
use super::urls::Url;
use super::{Overload, global, method, regex};
use crate::value::{Outcome, as_str, no_overload, optional, strings};

macro_rules! functions {
    ($($name:literal),*) => {
        const NAMES: &[&str] = &[$($name),*];
        pub(super) const FUNCTIONS: &[Overload] = &[
            global("format.named", 1, named),
            method("validate", 1, validate),
            $(global(concat!("format.", $name), 0, |_| Opaque::Format($name).into_value())),*
        ];
    };
}

functions!(
    "dns1123Label",
    "dns1123Subdomain",
    "dns1035Label",
    "qualifiedName",
    "dns1123LabelPrefix",
    "dns1123SubdomainPrefix",
    "dns1035LabelPrefix",
    "labelValue",
    "uri",
    "uuid",
    "byte",
    "date",
    "datetime"
);

const LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const NAME: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
const UUID: &str = "(?i)[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}";

fn named<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let wanted = as_str(&*args[0])?;
    let name = NAMES.iter().find(|name| **name == wanted);
    optional(name.map(|name| Box::new(Opaque::Format(name)) as Box<dyn Val + 'v>))
}

/// The faults of a string, or `optional.none()` if it has none.
fn validate<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let Opaque::Format(name) = Opaque::downcast(&*args[0])? else {
        return Err(no_overload());
    };
    let faults = faults(name, as_str(&*args[1])?)?;
    optional(if faults.is_empty() {
        None
    } else {
        Some(strings(faults)?.into_owned())
    })
}

fn faults(format: &str, text: &str) -> Result<Vec<String>, ExecutionError> {
    let unless = |is_valid: bool, message: &str| Ok(Vec::from_iter((!is_valid).then(|| message.to_owned())));
    let is_time = |text: &str| chrono::DateTime::parse_from_rfc3339(text).is_ok();
    if let Some(complete) = format.strip_suffix("Prefix") {
        // A generated suffix follows a prefix, so it may end with a dash.
        let stem = text.strip_suffix('-').filter(|stem| !stem.is_empty());
        return faults(
            complete,
            &stem.map_or_else(|| text.to_owned(), |stem| format!("{stem}a")),
        );
    }
    match format {
        "dns1123Label" => check(text, 63, LABEL, "a lowercase RFC 1123 label"),
        "dns1123Subdomain" => check(
            text,
            253,
            &format!(r"{LABEL}(\.{LABEL})*"),
            "a lowercase RFC 1123 subdomain",
        ),
        "dns1035Label" => check(text, 63, "[a-z]([-a-z0-9]*[a-z0-9])?", "a DNS-1035 label"),
        "labelValue" => check(text, 63, &format!("({NAME})?"), "a valid label"),
        "qualifiedName" => match text.split_once('/') {
            Some((prefix, name)) => Ok([
                faults("dns1123Subdomain", prefix)?,
                check(name, 63, NAME, "name part")?,
            ]
            .concat()),
            None => check(text, 63, NAME, "name part"),
        },
        "uuid" => unless(is_match(UUID, text)?, "does not match the UUID format"),
        "uri" => unless(Url::parse(text).is_some(), "invalid URI"),
        "byte" => unless(decode_base64(text).is_some(), "invalid base64"),
        "date" => unless(is_time(&format!("{text}T00:00:00Z")), "invalid date"),
        _ => unless(is_time(text), "invalid datetime"),
    }
}

fn is_match(pattern: &str, text: &str) -> Result<bool, ExecutionError> {
    Ok(regex::compiled(&format!("^{pattern}$"), text)?.is_match(text))
}

fn check(text: &str, max_length: usize, pattern: &str, what: &str) -> Result<Vec<String>, ExecutionError> {
    let too_long = (text.len() > max_length).then(|| format!("must be no more than {max_length} characters"));
    let malformed = (!is_match(pattern, text)?).then(|| format!("{what} must match the regex '{pattern}'"));
    Ok(too_long.into_iter().chain(malformed).collect())
}

/// Decodes OpenAPI's `byte` format, in either alphabet.
pub(crate) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    const ENGINES: [GeneralPurpose; 2] = {
        let config = PAD.with_decode_allow_trailing_bits(true);
        [
            GeneralPurpose::new(&STANDARD, config),
            GeneralPurpose::new(&URL_SAFE, config),
        ]
    };
    ENGINES.iter().find_map(|engine| engine.decode(text).ok())
}
