//! The taints that a node registers with.

use std::{fmt, str::FromStr};

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// A taint, written as `kubectl taint` takes it: `KEY[=VALUE]:EFFECT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taint {
    key: String,
    value: String,
    effect: String,
}

impl Taint {
    pub(super) fn to_api(&self) -> k8s_openapi::api::core::v1::Taint {
        k8s_openapi::api::core::v1::Taint {
            key: self.key.clone(),
            value: Some(self.value.clone()).filter(|value| !value.is_empty()),
            effect: self.effect.clone(),
            time_added: None,
        }
    }
}

impl FromStr for Taint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (pair, effect) = text
            .rsplit_once(':')
            .filter(|(_, effect)| EFFECTS.contains(effect))
            .ok_or_else(|| format!("expected KEY[=VALUE]:EFFECT, with one of {}", EFFECTS.join(", ")))?;
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (prefix, name) = key.split_once('/').unwrap_or(("a", key));
        let is_domain = prefix.split('.').all(|part| is_name(part) && !part.contains('_'));
        if !is_domain
            || prefix != prefix.to_lowercase()
            || !is_name(name)
            || !(value.is_empty() || is_name(value))
        {
            return Err("the key and the value must be valid for a label".into());
        }
        Ok(Self {
            key: key.into(),
            value: value.into(),
            effect: effect.into(),
        })
    }
}

impl fmt::Display for Taint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}:{}", self.key, self.value, self.effect)
    }
}

/// Source: Kubernetes, "Labels and Selectors", syntax and character set.
fn is_name(text: &str) -> bool {
    let is_end = |c: char| c.is_ascii_alphanumeric();
    text.len() <= 63
        && text.starts_with(is_end)
        && text.ends_with(is_end)
        && text.chars().all(|c| is_end(c) || "-_.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taint_is_written_as_for_kubectl() {
        for text in ["gpu:NoSchedule", "example.com/team=a_b:NoExecute"] {
            let taint: Taint = text.parse().unwrap();
            assert_eq!(taint.to_string().parse(), Ok(taint));
        }
        for text in [
            "gpu",
            "gpu:noschedule",
            ":NoSchedule",
            "a b:NoSchedule",
            "a=b=c:NoExecute",
            "A/b:NoExecute",
        ] {
            assert!(text.parse::<Taint>().is_err(), "{text}");
        }
    }
}
