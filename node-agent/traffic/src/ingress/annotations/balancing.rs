//! Cookie affinity and canaries.

use skiff_ingress::{Affinity, Field, Override, Pattern, ValueMatch};

use super::reader::{Invalid, Reader, cookie_name, header_name, number};
use crate::ingress::patterns::{Patterns, Syntax};

/// The affinity cookie.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::ingress) struct Cookie {
    name: String,
    path: Option<String>,
    attributes: String,
}

impl Cookie {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        reader.word("affinity", &["cookie"])?;
        // The mode is only validated, because a client stays with its endpoint in both modes.
        reader.word("affinity-mode", &["balanced", "persistent"]);
        let age = reader
            .get("session-cookie-max-age", number)
            .or_else(|| reader.get("session-cookie-expires", number));
        let attributes = [
            age.map(|age| format!("; Max-Age={age}")),
            reader
                .get("session-cookie-domain", attribute)
                .map(|domain| format!("; Domain={domain}")),
            reader
                .word("session-cookie-samesite", &["None", "Lax", "Strict"])
                .map(|mode| format!("; SameSite={mode}")),
            reader
                .is_on("session-cookie-secure")
                .then(|| "; Secure".to_owned()),
        ];
        Some(Self {
            name: reader
                .get("session-cookie-name", cookie_name)
                .unwrap_or_else(|| "INGRESSCOOKIE".to_owned()),
            path: reader.get("session-cookie-path", attribute).map(str::to_owned),
            attributes: attributes.into_iter().flatten().collect(),
        })
    }

    /// Returns the affinity of a route below `prefix`.
    pub fn affinity(&self, prefix: &str) -> Affinity {
        let path = self.path.as_deref().or(attribute(prefix).ok()).unwrap_or("/");
        Affinity {
            cookie: self.name.clone(),
            attributes: format!("; Path={path}; HttpOnly{}", self.attributes),
            pins_backend: true,
        }
    }
}

fn attribute(value: &str) -> Result<&str, Invalid> {
    let is_one = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b';');
    if !is_one {
        return Err(Invalid::Expected("text without spaces or semicolons"));
    }
    Ok(value)
}

/// The rules by which a canary Ingress takes requests from the Ingress with the same host and path.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::ingress) struct Canary {
    /// The weights of the main backend and of the canary's backend.
    pub weights: [u32; 2],
    /// The header and the expression of `canary-by-header-pattern`. It is kept compiled only while the
    /// Ingress is served.
    pub pattern: Option<(Field, String)>,
    overrides: Vec<Override>,
    pub is_sticky: bool,
}

impl Canary {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        if !reader.is_on("canary") {
            return None;
        }
        let words = |field: Field| {
            [("never", 0), ("always", 1)].map(|(word, backend)| Override {
                field: field.clone(),
                value: ValueMatch::Exact(word.to_owned()),
                backend,
            })
        };
        let mut overrides = Vec::new();
        let mut pattern = None;
        if let Some(field) = reader.get("canary-by-header", header_name).map(Field::Header) {
            let exact = reader.get("canary-by-header-value", |value| {
                Ok(ValueMatch::Exact(value.to_owned()))
            });
            let checked = |text| Ok(Pattern::anywhere(text)?.as_str().to_owned());
            if let Some(value) = exact {
                overrides.push(Override {
                    field,
                    value,
                    backend: 1,
                });
            } else if let Some(text) = reader.get("canary-by-header-pattern", checked) {
                pattern = Some((field, text));
            } else {
                overrides.extend(words(field));
            }
        }
        if let Some(name) = reader.get("canary-by-cookie", cookie_name) {
            overrides.extend(words(Field::Cookie(name)));
        }
        // The total is at least 100, as in ingress-nginx.
        let total = reader.get("canary-weight-total", number).unwrap_or(0).max(100);
        let weight = reader.get("canary-weight", number).unwrap_or(0).min(total);
        Some(Self {
            weights: [total - weight, weight],
            pattern,
            overrides,
            is_sticky: reader.word("affinity-canary-behavior", &["sticky", "legacy"]) != Some("legacy"),
        })
    }

    /// Returns the conditions that choose a backend, in order.
    pub fn overrides(&self, patterns: &Patterns) -> Vec<Override> {
        let by_pattern = self.pattern.iter().filter_map(|(field, text)| {
            Some(Override {
                field: field.clone(),
                value: ValueMatch::Pattern(patterns.compile(text, Syntax::Anywhere).ok()?),
                backend: 1,
            })
        });
        by_pattern.chain(self.overrides.iter().cloned()).collect()
    }
}
