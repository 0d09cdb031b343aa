//! The Pod Security Standards, which namespace labels apply to pods. Sources: Kubernetes, "Pod Security
//! Standards" and "Pod Security Admission"; the messages are those of `k8s.io/pod-security-admission`.

mod checks;
#[cfg(test)]
mod tests;

use std::fmt;

use serde_json::Value;

use crate::{
    FieldError,
    validate::{Errors, Path},
    value::get,
};

/// The strictness of a standard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Unrestricted.
    #[default]
    Privileged,
    /// Prevents known container escapes.
    Baseline,
    /// The least privilege that most programs can run with.
    Restricted,
}

/// A level with the rules that it has in one version of Kubernetes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standard {
    /// The strictness of the standard.
    pub level: Level,
    /// The minor version of Kubernetes; `None` for the latest.
    minor: Option<u32>,
}

/// The Pod Security labels of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Pods that violate this standard are refused.
    pub enforce: Standard,
    /// Pods and pod templates that violate this standard cause a warning.
    pub warn: Standard,
    /// Pods and pod templates that violate this standard get an annotation in the audit log.
    pub audit: Standard,
}

const LATEST: &str = "latest";

impl Policy {
    /// Reads the labels of a namespace, and returns their errors too. An unknown level is enforced as the
    /// strictest one.
    pub fn from_namespace(namespace: &Value) -> (Self, Vec<FieldError>) {
        let mut errors = Errors::new();
        let mut standard = |mode, otherwise| {
            let level = read(&mut errors, namespace, mode, level, otherwise);
            let minor = read(&mut errors, namespace, &format!("{mode}-version"), version, None);
            Standard {
                level: level.unwrap_or_default(),
                minor: minor.flatten(),
            }
        };
        let mut policy = Self {
            enforce: standard("enforce", Level::Restricted),
            warn: standard("warn", Level::Privileged),
            audit: standard("audit", Level::Privileged),
        };
        // Without a warn level, the author of a workload whose pods would be refused is warned.
        let has = |name| label(namespace, name).1.is_some();
        if !has("warn")
            && label(namespace, "enforce")
                .1
                .is_some_and(|text| level(text).is_ok())
        {
            policy.warn.level = policy.enforce.level;
            if !has("warn-version") {
                policy.warn.minor = policy.enforce.minor;
            }
        }
        (policy, errors.into_vec())
    }
}

/// Parses a Pod Security label, if it is present. Returns `otherwise` if its value is invalid.
fn read<T>(
    errors: &mut Errors,
    namespace: &Value,
    name: &str,
    parse: fn(&str) -> Result<T, &'static str>,
    otherwise: T,
) -> Option<T> {
    let (label, text) = label(namespace, name);
    let text = text?;
    let parsed = parse(text).unwrap_or_else(|why| {
        errors.invalid(&Path::root("metadata.labels").key(&label), text, why);
        otherwise
    });
    Some(parsed)
}

/// The key and the value of a Pod Security label.
fn label<'a>(namespace: &'a Value, name: &str) -> (String, Option<&'a str>) {
    let key = format!("pod-security.kubernetes.io/{name}");
    let value = get(namespace, "metadata.labels").and_then(|labels| labels.get(&key)?.as_str());
    (key, value)
}

fn level(text: &str) -> Result<Level, &'static str> {
    let levels = [Level::Privileged, Level::Baseline, Level::Restricted];
    let found = levels.into_iter().find(|level| level.to_string() == text);
    found.ok_or("must be one of privileged, baseline, restricted")
}

/// Returns the minor version that a label names, or `None` for the latest.
fn version(text: &str) -> Result<Option<u32>, &'static str> {
    if text == LATEST {
        return Ok(None);
    }
    let digits = text.strip_prefix("v1.").unwrap_or_default();
    match digits.parse::<u32>() {
        Ok(minor) if minor.to_string() == digits => Ok(Some(minor)),
        _ => Err("must be \"latest\" or \"v1.x\""),
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        })
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.minor {
            Some(minor) => write!(f, "{}:v1.{minor}", self.level),
            None => write!(f, "{}:{LATEST}", self.level),
        }
    }
}

impl Standard {
    /// Whether a pod that meets the standard `before` may violate this one.
    pub fn may_be_stricter_than(&self, before: &Self) -> bool {
        self.level > before.level || (self.level > Level::Privileged && self.minor != before.minor)
    }

    fn check(&self, pod: &Value) -> Vec<checks::Violation> {
        checks::violations(self.level, self.minor.unwrap_or(u32::MAX), pod)
    }

    /// Describes the violations of a pod or pod template: `PodSecurity "baseline:latest": host namespaces
    /// (hostPID=true), …`.
    pub fn violations(&self, pod: &Value) -> Option<String> {
        let found = self.check(pod);
        let shown: Vec<String> = found
            .iter()
            .map(|violation| format!("{} ({})", violation.reason, violation.detail))
            .collect();
        (!shown.is_empty()).then(|| format!("PodSecurity \"{self}\": {}", shown.join(", ")))
    }

    /// Describes the violations of existing pods when enforcement begins: a heading, then a line for each
    /// group of similar pods.
    pub fn violations_of_all<'a>(
        &self,
        namespace: &str,
        pods: impl Iterator<Item = &'a Value>,
    ) -> Vec<String> {
        let mut sorts = std::collections::BTreeMap::<String, Vec<&str>>::new();
        for pod in pods {
            let reasons: Vec<&str> = self.check(pod).iter().map(|v| v.reason).collect();
            if !reasons.is_empty() {
                let name = crate::value::text(pod, "metadata.name");
                sorts.entry(reasons.join(", ")).or_default().push(name);
            }
        }
        let mut lines: Vec<String> = sorts
            .into_iter()
            .filter_map(|(reasons, names)| {
                let first = names.iter().min()?;
                Some(match names.len() {
                    1 => format!("{first}: {reasons}"),
                    2 => format!("{first} (and 1 other pod): {reasons}"),
                    many => format!("{first} (and {} other pods): {reasons}", many - 1),
                })
            })
            .collect();
        if !lines.is_empty() {
            lines.sort_unstable();
            let what = "violate the new PodSecurity enforce level";
            lines.insert(
                0,
                format!("existing pods in namespace {namespace:?} {what} \"{self}\""),
            );
        }
        lines
    }
}
