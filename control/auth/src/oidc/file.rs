//! Reads and validates the file of `--authentication-config`. The rules are those of
//! `ValidateAuthenticationConfiguration` in k8s.io/apiserver. An unknown or repeated key is an error, because
//! it may be a rule that its author relies on.

use std::{collections::HashSet, sync::LazyLock};

use regex::Regex;
use serde_json::Value;
use skiff_formats::yaml;

use super::{
    ALGORITHMS, Authenticator, Issuer,
    expression::Expression,
    has_certificate, is_issuer_url,
    mapping::{Mapping, Source},
};

const MAX_ISSUERS: usize = 64;

/// Why the file is refused.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file is not YAML.
    #[error(transparent)]
    Yaml(#[from] yaml::Error),
    /// The file has a repeated key or several documents.
    #[error("{0}")]
    Ambiguous(String),
    /// A field is unknown, missing or wrong.
    #[error("{path}: {why}")]
    Field {
        /// The field, such as `jwt[0].issuer.url`.
        path: String,
        /// The fault.
        why: String,
    },
}

/// The requests that may come without credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AnonymousAccess {
    /// Any request may be anonymous, and is then subject to RBAC.
    #[default]
    Everywhere,
    /// Only requests for exactly these paths may be anonymous.
    Only(Vec<String>),
}

/// A valid AuthenticationConfiguration.
#[derive(Debug, Default)]
pub struct Configuration {
    /// One authenticator for each issuer.
    pub authenticators: Vec<Authenticator>,
    /// The requests that may come without credentials.
    pub anonymous: AnonymousAccess,
}

impl Configuration {
    /// Parses YAML or JSON. `own_issuers` are those of ServiceAccount tokens, which the file may not name.
    ///
    /// # Errors
    /// The first fault in the file.
    pub fn parse(text: &[u8], own_issuers: &[String]) -> Result<Self, FileError> {
        let (document, problems) = yaml::parse::<Value>(text)?;
        if let Some(problem) = problems.into_iter().next() {
            return Err(FileError::Ambiguous(problem));
        }
        let root = Field {
            path: String::new(),
            value: &document,
        };
        let [api_version, kind, jwt, anonymous] = root.members(["apiVersion", "kind", "jwt", "anonymous"])?;
        let version = api_version.text()?.strip_prefix("apiserver.config.k8s.io/");
        api_version.ensure(
            matches!(version, Some("v1" | "v1beta1" | "v1alpha1")),
            "must be apiserver.config.k8s.io/v1",
        )?;
        kind.ensure(
            kind.text()? == "AuthenticationConfiguration",
            "must be AuthenticationConfiguration",
        )?;
        let entries = jwt.items()?;
        jwt.ensure(
            entries.len() <= MAX_ISSUERS,
            &format!("may have at most {MAX_ISSUERS} items"),
        )?;
        jwt.ensure_unique(&["/issuer/url", "/issuer/discoveryURL"])?;
        let authenticators = entries.iter().map(|entry| read_authenticator(entry, own_issuers));
        Ok(Self {
            authenticators: authenticators.collect::<Result<_, _>>()?,
            anonymous: read_anonymous(&anonymous)?,
        })
    }
}

fn read_anonymous(anonymous: &Field<'_>) -> Result<AnonymousAccess, FileError> {
    let [enabled, conditions] = anonymous.members(["enabled", "conditions"])?;
    enabled.ensure(
        enabled.value.is_null() || enabled.value.is_boolean(),
        "must be true or false",
    )?;
    let mut paths = Vec::new();
    for condition in conditions.items()? {
        let [path] = condition.members(["path"])?;
        paths.push(path.text()?.to_owned());
    }
    let is_enabled = anonymous.value.is_null() || *enabled.value == true;
    enabled.ensure(
        is_enabled || paths.is_empty(),
        "must be true if there are conditions",
    )?;
    if is_enabled && paths.is_empty() {
        return Ok(AnonymousAccess::Everywhere);
    }
    Ok(AnonymousAccess::Only(paths))
}

fn read_authenticator(entry: &Field<'_>, own_issuers: &[String]) -> Result<Authenticator, FileError> {
    let [issuer, claim_rules, mappings, user_rules] = entry.members([
        "issuer",
        "claimValidationRules",
        "claimMappings",
        "userValidationRules",
    ])?;
    let (issuer, audiences) = read_issuer(&issuer, own_issuers)?;
    let mut mapping = read_mappings(&mappings)?;
    read_claim_rules(&claim_rules, &mut mapping)?;
    read_user_rules(&user_rules, &mut mapping)?;
    mappings.ensure(
        !trusts_unverified_email(&mapping),
        "the user name comes from claims.email, so it, an extra value or a claim rule must use claims.email_verified",
    )?;
    let signing_algs = ALGORITHMS.map(str::to_owned).into();
    Ok(Authenticator {
        issuer,
        audiences,
        signing_algs,
        mapping,
    })
}

/// Returns the issuer and its accepted audiences.
fn read_issuer(issuer: &Field<'_>, own_issuers: &[String]) -> Result<(Issuer, Vec<String>), FileError> {
    const NOT_HTTPS: &str = "must be an https URL without a user, query or fragment";
    let [url, discovery, authority, audiences, policy, egress] = issuer.members([
        "url",
        "discoveryURL",
        "certificateAuthority",
        "audiences",
        "audienceMatchPolicy",
        "egressSelectorType",
    ])?;
    let read = Issuer {
        url: url.required()?.to_owned(),
        discovery_url: discovery.text()?.to_owned(),
        authorities: authority.text()?.into(),
    };
    url.ensure(is_issuer_url(&read.url), NOT_HTTPS)?;
    url.ensure(
        !own_issuers.contains(&read.url),
        "is the issuer of this cluster's ServiceAccount tokens",
    )?;
    discovery.ensure(
        read.discovery_url.is_empty() || is_issuer_url(&read.discovery_url),
        NOT_HTTPS,
    )?;
    discovery.ensure(
        read.discovery_url.trim_end_matches('/') != read.url.trim_end_matches('/'),
        "must differ from url",
    )?;
    authority.ensure(
        read.authorities.is_empty() || has_certificate(&read.authorities),
        "must hold certificates in PEM",
    )?;
    egress.ensure(
        egress.text()?.is_empty(),
        "is not supported: skiff connects to the issuer directly",
    )?;
    let mut accepted = Vec::new();
    for audience in audiences.items()? {
        accepted.push(audience.required()?.to_owned());
    }
    audiences.ensure(!accepted.is_empty(), "needs at least one item")?;
    audiences.ensure_unique(&[""])?;
    policy.ensure(
        matches!((policy.text()?, accepted.len()), ("MatchAny", _) | ("", 1)),
        "must be MatchAny",
    )?;
    Ok((read, accepted))
}

fn read_mappings(mappings: &Field<'_>) -> Result<Mapping, FileError> {
    let [username, groups, uid, extra] = mappings.members(["username", "groups", "uid", "extra"])?;
    let name = read_prefixed(&username)?.ok_or_else(|| username.error("needs a claim or an expression"))?;
    let mut mapping = Mapping::new(name);
    mapping.groups = read_prefixed(&groups)?;
    let [claim, expression] = uid.members(["claim", "expression"])?;
    mapping.uid = read_source(&claim, &expression, "")?;
    extra.ensure_unique(&["/key"])?;
    for item in extra.items()? {
        let [key, value] = item.members(["key", "valueExpression"])?;
        mapping
            .extra
            .push((read_extra_key(&key)?, value.expression("claims")?));
    }
    Ok(mapping)
}

/// Reads the mapping of the user name or of the groups.
fn read_prefixed(mapping: &Field<'_>) -> Result<Option<Source>, FileError> {
    let [claim, prefix, expression] = mapping.members(["claim", "prefix", "expression"])?;
    match (read_source(&claim, &expression, prefix.text()?)?, prefix.value) {
        (Some(Source::Claim { .. }), Value::Null) => {
            Err(prefix.error("is required with claim; write \"\" for none"))
        }
        (Some(Source::Expression(_)), Value::String(_)) => {
            Err(prefix.error("cannot be combined with expression"))
        }
        (source, _) => Ok(source),
    }
}

fn read_source(claim: &Field<'_>, expression: &Field<'_>, prefix: &str) -> Result<Option<Source>, FileError> {
    match (claim.text()?, expression.text()?) {
        ("", "") => Ok(None),
        (name, "") => Ok(Some(Source::Claim {
            name: name.to_owned(),
            prefix: prefix.to_owned(),
        })),
        ("", _) => Ok(Some(Source::Expression(expression.expression("claims")?.into()))),
        _ => Err(claim.error("cannot be combined with expression")),
    }
}

fn read_extra_key(key: &Field<'_>) -> Result<String, FileError> {
    static FORM: LazyLock<Regex> = LazyLock::new(|| {
        let label = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
        Regex::new(&format!(r"^{label}(\.{label})*/[-a-z0-9/._~%!$&'()*+,;=:]+$"))
            .expect("the pattern is valid")
    });
    let text = key.required()?;
    key.ensure(
        FORM.is_match(text),
        "must be a domain and a path in lower case, such as example.com/team",
    )?;
    let domain = format!(".{}", text.split('/').next().unwrap_or_default());
    let is_reserved = domain.ends_with(".k8s.io") || domain.ends_with(".kubernetes.io");
    key.ensure(!is_reserved, "has a domain that is reserved for Kubernetes")?;
    Ok(text.to_owned())
}

fn read_claim_rules(rules: &Field<'_>, mapping: &mut Mapping) -> Result<(), FileError> {
    rules.ensure_unique(&["/claim", "/expression"])?;
    for rule in rules.items()? {
        let [claim, value, expression, message] =
            rule.members(["claim", "requiredValue", "expression", "message"])?;
        match [claim.text()?, value.text()?, expression.text()?, message.text()?] {
            ["", "", _, message] => mapping
                .claim_rules
                .push((expression.condition("claims")?, message.to_owned())),
            [_, value, "", ""] => mapping
                .required_claims
                .push((claim.required()?.to_owned(), value.to_owned())),
            _ => {
                return Err(rule.error("must have either claim and requiredValue, or expression and message"));
            }
        }
    }
    Ok(())
}

fn read_user_rules(rules: &Field<'_>, mapping: &mut Mapping) -> Result<(), FileError> {
    rules.ensure_unique(&["/expression"])?;
    for rule in rules.items()? {
        let [expression, message] = rule.members(["expression", "message"])?;
        let condition = expression.condition("user")?;
        let is_known = |field| matches!(field, "username" | "uid" | "groups" | "extra");
        expression.ensure(
            condition.fields().all(is_known),
            "a user has only the fields username, uid, groups and extra",
        )?;
        mapping.user_rules.push((condition, message.text()?.to_owned()));
    }
    Ok(())
}

/// Whether an expression makes the user name from an e-mail address whose verification no expression looks
/// at.
fn trusts_unverified_email(mapping: &Mapping) -> bool {
    let Source::Expression(username) = &mapping.username else {
        return false;
    };
    let rules = mapping.claim_rules.iter().map(|(rule, _)| rule);
    let extra = mapping.extra.iter().map(|(_, value)| value);
    let mut used = rules
        .chain(extra)
        .chain([&**username])
        .flat_map(Expression::fields);
    username.fields().any(|field| field == "email") && !used.any(|field| field == "email_verified")
}

/// A value of the file with its path, which every error names. As in Go, an absent or null value is empty.
struct Field<'a> {
    path: String,
    value: &'a Value,
}

impl<'a> Field<'a> {
    fn error(&self, why: &str) -> FileError {
        let path = self.path.strip_prefix('.').unwrap_or("the document");
        FileError::Field {
            path: path.to_owned(),
            why: why.to_owned(),
        }
    }

    fn ensure(&self, holds: bool, otherwise: &str) -> Result<(), FileError> {
        if holds { Ok(()) } else { Err(self.error(otherwise)) }
    }

    /// Returns the named members of a mapping, which may have no others.
    fn members<const N: usize>(&self, names: [&str; N]) -> Result<[Self; N], FileError> {
        self.ensure(
            self.value.is_null() || self.value.is_object(),
            "must be a mapping",
        )?;
        let member = |name: &str| Self {
            path: format!("{}.{name}", self.path),
            value: &self.value[name],
        };
        let mut keys = self
            .value
            .as_object()
            .into_iter()
            .flat_map(|members| members.keys());
        match keys.find(|key| !names.contains(&key.as_str())) {
            Some(key) => Err(member(key).error(&format!("is unknown; the fields are {}", names.join(", ")))),
            None => Ok(names.map(member)),
        }
    }

    fn items(&self) -> Result<Vec<Self>, FileError> {
        self.ensure(self.value.is_null() || self.value.is_array(), "must be a list")?;
        let item = |(index, value)| Self {
            path: format!("{}[{index}]", self.path),
            value,
        };
        Ok(self
            .value
            .as_array()
            .into_iter()
            .flatten()
            .enumerate()
            .map(item)
            .collect())
    }

    /// Refuses a list in which two items have the same text at one of these JSON pointers.
    fn ensure_unique(&self, pointers: &[&str]) -> Result<(), FileError> {
        let mut seen = HashSet::new();
        for item in self.items()? {
            for pointer in pointers {
                let text = item
                    .value
                    .pointer(pointer)
                    .and_then(Value::as_str)
                    .unwrap_or_default();
                item.ensure(
                    text.is_empty() || seen.insert((pointer, text)),
                    &format!("repeats {text:?}"),
                )?;
            }
        }
        Ok(())
    }

    fn text(&self) -> Result<&'a str, FileError> {
        self.ensure(
            self.value.is_null() || self.value.is_string(),
            "must be a string; put it in quotes",
        )?;
        Ok(self.value.as_str().unwrap_or_default())
    }

    fn required(&self) -> Result<&'a str, FileError> {
        self.ensure(!self.text()?.is_empty(), "is required")?;
        self.text()
    }

    fn expression(&self, variable: &'static str) -> Result<Expression, FileError> {
        Expression::compile(self.required()?, variable).map_err(|error| self.error(&error.to_string()))
    }

    fn condition(&self, variable: &'static str) -> Result<Expression, FileError> {
        let expression = self.expression(variable)?;
        self.ensure(expression.may_be_bool(), "must evaluate to bool")?;
        Ok(expression)
    }
}
