//! Formats values as text where Kubernetes' `string()` and `%s` differ from the `cel` crate's. `rewrite`
//! inserts the calls to these functions.

use cel::ExecutionError;
use cel::common::types::{CelBytes, CelDouble, CelDuration, CelString, CelTimestamp, CelType, Kind};
use cel::common::value::{CowVal, Val};

use super::{Overload, global};
use crate::cost;
use crate::value::{Outcome, as_list, as_str, elements, get, kind, list, string, to_json};

pub(super) const FUNCTIONS: &[Overload] = &[
    global("@stringArgument", 1, |mut a| match scalar(&*a[0]) {
        Some(text) => string(text),
        None => Ok(a.swap_remove(0)),
    }),
    global("@formatArguments", 2, format_arguments),
];

/// Returns the verb of each clause of a format string; `None` for one that is cut short.
pub(crate) fn verbs(format: &str) -> impl Iterator<Item = Option<char>> {
    let mut rest = format.chars();
    let all = std::iter::from_fn(move || {
        rest.find(|c| *c == '%')?;
        Some(match rest.next() {
            Some('.') => rest.find(|c| !c.is_ascii_digit()),
            verb => verb,
        })
    });
    all.filter(|verb| *verb != Some('%'))
}

/// Replaces the arguments of `%s` clauses by their text.
fn format_arguments<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let mut converted: Vec<Box<dyn Val + 'v>> = Vec::new();
    for (value, verb) in as_list(&*args[1])?.into_iter().zip(verbs(as_str(&*args[0])?)) {
        let text = match (verb, kind(value)) {
            (Some('s'), Kind::List | Kind::Map) => Some(literal(value)?),
            (Some('s'), _) => scalar(value),
            _ => None,
        };
        converted.push(match text {
            Some(text) => Box::new(CelString::from(text)),
            None => value.clone_as_boxed(),
        });
    }
    list(converted)
}

/// Returns the text of a double, a duration or a timestamp.
fn scalar(value: &dyn Val) -> Option<String> {
    if let Some(duration) = value.downcast_ref::<CelDuration>() {
        return Some(format!("{}s", duration.inner().as_seconds_f64()));
    }
    if let Some(time) = value.downcast_ref::<CelTimestamp>() {
        let text = time.inner().to_rfc3339_opts(chrono::SecondsFormat::Nanos, true);
        let (local, zone) = text.split_at(text.rfind(['Z', '+', '-'])?);
        return Some(local.trim_end_matches('0').trim_end_matches('.').to_owned() + zone);
    }
    let number = *value.downcast_ref::<CelDouble>()?.inner();
    let scientific = format!("{number:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else {
        return Some(format!("{number:+}").replace("inf", "Inf"));
    };
    Some(match exponent.parse::<i32>().ok()? {
        -4..6 => number.to_string(),
        exponent => format!("{digits}e{exponent:+03}"),
    })
}

/// Returns a value as it appears inside a list or a map.
fn literal(value: &dyn Val) -> Result<String, ExecutionError> {
    let quoted = || quote(&scalar(value).unwrap_or_default());
    let text = match kind(value) {
        Kind::List => {
            let items: Result<Vec<_>, _> = elements(value)?.into_iter().map(literal).collect();
            format!("[{}]", items?.join(", "))
        }
        Kind::Map => {
            let mut entries = Vec::new();
            for key in elements(value)? {
                entries.push([literal(key)?, literal(get(value, key)?.as_ref())?]);
            }
            entries.sort();
            let entries: Vec<_> = entries.iter().map(|entry| entry.join(":")).collect();
            format!("{{{}}}", entries.join(", "))
        }
        Kind::String => quote(as_str(value)?),
        Kind::Duration => format!("duration({})", quoted()),
        Kind::Timestamp => format!("timestamp({})", quoted()),
        Kind::Double => match value.downcast_ref::<CelDouble>() {
            Some(number) if number.inner().is_finite() => format!("{:.6}", number.inner()),
            _ => quoted(),
        },
        _ => match (value.downcast_ref::<CelBytes>(), value.downcast_ref::<CelType>()) {
            (Some(bytes), _) => format!("b{}", quote(&String::from_utf8_lossy(bytes.inner()))),
            (_, Some(named)) => named.name().to_owned(),
            _ => to_json(value)?.to_string(),
        },
    };
    cost::charge(1)?;
    cost::charge_bytes(text.len())?;
    Ok(text)
}

/// Quotes like Go's `%q`.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\x07'..='\r' => quoted.extend(['\\', char::from(b"abtnvfr"[c as usize - 7])]),
            _ if c.is_ascii_control() => quoted += &format!("\\x{:02x}", u32::from(c)),
            _ if c.is_control() || (c.is_whitespace() && c != ' ') => {
                quoted += &format!("\\u{:04x}", u32::from(c))
            }
            _ => quoted.push(c),
        }
    }
    quoted + "\""
}
