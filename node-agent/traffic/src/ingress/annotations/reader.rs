//! Reads the values of annotations, and collects their faults.

use std::{collections::BTreeMap, fmt::Display, net::IpAddr, str::FromStr, time::Duration};

use http::{HeaderName, HeaderValue};
use ipnet::IpNet;
use skiff_ingress::{PatternError, TemplateError};
use skiff_protocol::ingress::nginx;
use skiff_support::boolean;

/// The limit on an annotation's value, except for lists of addresses. Each route of the Ingress may hold a
/// copy of a value.
pub(in crate::ingress) const MAX_VALUE_BYTES: usize = 4096;

/// The reason why a value cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Invalid {
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("it is longer than {MAX_VALUE_BYTES} bytes")]
    TooLong,
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error(transparent)]
    Pattern(#[from] PatternError),
}

pub(super) struct Reader<'a> {
    all: &'a BTreeMap<String, String>,
    pub namespace: &'a str,
    /// The descriptions of invalid values, for events.
    faults: Vec<String>,
}

impl<'a> Reader<'a> {
    pub fn new(all: &'a BTreeMap<String, String>, namespace: &'a str) -> Self {
        Self {
            all,
            namespace,
            faults: Vec::new(),
        }
    }

    fn raw(&self, name: &str) -> Option<&'a str> {
        #[cfg(test)]
        assert!(nginx::names().any(|known| known == name), "{name}");
        let mut all = self.all.iter();
        let (_, value) = all.find(|(key, _)| key.strip_prefix(nginx::PREFIX) == Some(name))?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }

    pub fn has(&self, name: &str) -> bool {
        self.raw(name).is_some()
    }

    /// Parses an annotation. Returns `None` if its value is absent, empty or invalid, and records a fault for
    /// an invalid one.
    pub fn get<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Result<T, Invalid>) -> Option<T> {
        let value = self.raw(name)?;
        let parsed = if value.len() <= MAX_VALUE_BYTES {
            parse(value)
        } else {
            Err(Invalid::TooLong)
        };
        if let Err(error) = &parsed {
            self.fault(name, error);
        }
        parsed.ok()
    }

    pub fn is_on(&mut self, name: &str) -> bool {
        self.get(name, switch) == Some(true)
    }

    /// Reads an annotation whose value is one of `words`, ignoring case.
    pub fn word(&mut self, name: &str, words: &[&'static str]) -> Option<&'static str> {
        let value = self.raw(name)?;
        let word = words
            .iter()
            .copied()
            .find(|word| word.eq_ignore_ascii_case(value));
        if word.is_none() {
            self.fault(name, format_args!("expected {}", words.join(" or ")));
        }
        word
    }

    pub fn ranges(&mut self, name: &str) -> Option<Vec<IpNet>> {
        let ranges = list(self.raw(name)?)
            .map(|item| item.parse().ok().or(item.parse::<IpAddr>().ok().map(IpNet::from)));
        let ranges: Option<_> = ranges.collect();
        if ranges.is_none() {
            self.fault(name, "expected addresses or CIDRs, separated by commas");
        }
        ranges
    }

    /// Reads the name of a Secret.
    pub fn secret(&mut self, name: &str) -> Option<String> {
        let namespace = self.namespace;
        let secret = self.get(name, |value| {
            nginx::secret_name(value, namespace)
                .ok_or(Invalid::Expected("a Secret of the Ingress's namespace"))
        });
        secret.map(str::to_owned)
    }

    pub fn fault(&mut self, name: &str, reason: impl Display) {
        self.faults.push(format!("\"{}{name}\": {reason}", nginx::PREFIX));
    }

    /// Returns the faults since the last call.
    pub fn take_faults(&mut self) -> Vec<String> {
        std::mem::take(&mut self.faults)
    }
}

pub(super) fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Parses a boolean as Go's `ParseBool` does.
pub(super) fn switch(value: &str) -> Result<bool, Invalid> {
    boolean::parse(value).ok_or(Invalid::Expected("true or false"))
}

pub(super) fn parsed<T: FromStr>(expected: &'static str) -> impl Fn(&str) -> Result<T, Invalid> {
    move |value| value.parse().map_err(|_| Invalid::Expected(expected))
}

pub(super) fn number(value: &str) -> Result<u32, Invalid> {
    parsed("a whole number")(value)
}

/// Parses seconds. It also accepts `600s`, which ingress-nginx ignores although its meaning is plain.
pub(super) fn seconds(value: &str) -> Result<Duration, Invalid> {
    let seconds: u32 = parsed("a number of seconds")(value.strip_suffix('s').unwrap_or(value))?;
    Ok(Duration::from_secs(seconds.into()))
}

pub(super) fn size(value: &str) -> Result<u64, Invalid> {
    let lower = value.to_ascii_lowercase();
    let mut units = [('k', 10), ('m', 20), ('g', 30)].into_iter();
    let (digits, shift) = units
        .find_map(|(unit, shift)| Some((lower.strip_suffix(unit)?, shift)))
        .unwrap_or((&lower, 0));
    Ok(parsed::<u64>("a size such as 512k, 8m or 1g")(digits)?.saturating_mul(1 << shift))
}

pub(super) fn header_name(value: &str) -> Result<HeaderName, Invalid> {
    parsed("a name without spaces or separators")(value)
}

/// Parses a cookie name, which has the syntax of a header name but keeps its case.
pub(super) fn cookie_name(value: &str) -> Result<String, Invalid> {
    header_name(value).map(|_| value.to_owned())
}

pub(super) fn header_value(value: &str) -> Result<HeaderValue, Invalid> {
    match HeaderValue::from_bytes(value.as_bytes()) {
        Ok(header) if !value.contains('$') => Ok(header),
        _ => Err(Invalid::Expected("one line without variables")),
    }
}
