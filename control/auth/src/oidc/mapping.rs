//! Maps the claims of a token with a valid signature to a user, and checks the rules for both.

use serde_json::{Value, json};
use skiff_cel::Budget;

use super::{OidcError, expression::Expression, strings, wrong};
use crate::User;

/// The beginnings of the names of the cluster's own users and groups, which have rights without any binding
/// by an administrator.
const RESERVED: [&str; 2] = ["system:", "skiff:member"];
/// The reserved names that anybody can have.
const PUBLIC: [&str; 3] = [
    "system:anonymous",
    "system:authenticated",
    "system:unauthenticated",
];

/// The origin of a user's name, groups or UID.
#[derive(Debug)]
pub(super) enum Source {
    Claim { name: String, prefix: String },
    Expression(Box<Expression>),
}

impl Source {
    /// Refuses a reserved name, unless the administrator has spelled its beginning in this source. Otherwise
    /// whoever names a group at the issuer could join `system:masters`.
    fn check_reserved(&self, name: &str) -> Result<(), OidcError> {
        let Some(reserved) = RESERVED.into_iter().find(|start| name.starts_with(start)) else {
            return Ok(());
        };
        let is_spelled = match self {
            Self::Claim { prefix, .. } => prefix.starts_with(reserved),
            Self::Expression(expression) => expression.mentions(reserved),
        };
        if is_spelled || PUBLIC.contains(&name) {
            return Ok(());
        }
        Err(OidcError::ReservedName(name.to_owned()))
    }
}

/// The rules and mappings of one issuer.
#[derive(Debug)]
pub(super) struct Mapping {
    /// Claims that must have these string values.
    pub(super) required_claims: Vec<(String, String)>,
    /// Conditions on the claims, each with its message.
    pub(super) claim_rules: Vec<(Expression, String)>,
    pub(super) username: Source,
    pub(super) groups: Option<Source>,
    pub(super) uid: Option<Source>,
    /// The user's extra values, by key.
    pub(super) extra: Vec<(String, Expression)>,
    /// Conditions on the user, each with its message.
    pub(super) user_rules: Vec<(Expression, String)>,
}

impl Mapping {
    /// Returns a mapping that has no rules, and gives the user only a name.
    pub(super) fn new(username: Source) -> Self {
        Self {
            required_claims: Vec::new(),
            claim_rules: Vec::new(),
            username,
            groups: None,
            uid: None,
            extra: Vec::new(),
            user_rules: Vec::new(),
        }
    }

    pub(super) fn user(&self, claims: &Value) -> Result<User, OidcError> {
        // The expressions of one token share a budget, because they run before flow control.
        let budget = &mut Budget::new(Budget::EXPRESSION);
        for (claim, value) in &self.required_claims {
            if claims[claim] != **value {
                return Err(wrong(claim, "does not have the required value"));
            }
        }
        for (rule, message) in &self.claim_rules {
            rule.require(claims, message, budget)?;
        }
        let mut user = User {
            name: self.username(claims, budget)?,
            uid: self.uid(claims, budget)?,
            groups: self.groups(claims, budget)?,
            ..User::default()
        };
        self.username.check_reserved(&user.name)?;
        if let Some(source) = &self.groups {
            for group in &user.groups {
                source.check_reserved(group)?;
            }
        }
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            let key = "authentication.kubernetes.io/credential-id";
            user.extra.insert(key.into(), vec![format!("JTI={id}")]);
        }
        for (key, expression) in &self.extra {
            let values = expression.strings(claims, budget)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        // The rules see the user without `system:authenticated`, so that one of them can forbid every group
        // of the system.
        let shown =
            json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        for (rule, message) in &self.user_rules {
            rule.require(&shown, message, budget)?;
        }
        let is_anonymous = user.name == "system:anonymous" || user.is_in("system:unauthenticated");
        if !is_anonymous && !user.is_in("system:authenticated") {
            user.groups.push("system:authenticated".into());
        }
        Ok(user)
    }

    fn username(&self, claims: &Value, budget: &mut Budget) -> Result<String, OidcError> {
        match &self.username {
            Source::Expression(expression) => match expression.string(claims, budget)? {
                name if name.is_empty() => Err(expression.failure("the user name is empty")),
                name => Ok(name),
            },
            Source::Claim { name, prefix } => {
                let value = claims[name].as_str().filter(|value| !value.is_empty());
                let value = value.ok_or_else(|| wrong(name, "is missing, empty or not a string"))?;
                if name == "email"
                    && claims
                        .get("email_verified")
                        .is_some_and(|verified| *verified != true)
                {
                    return Err(wrong("email_verified", "is not true"));
                }
                Ok(format!("{prefix}{value}"))
            }
        }
    }

    fn uid(&self, claims: &Value, budget: &mut Budget) -> Result<String, OidcError> {
        match &self.uid {
            None => Ok(String::new()),
            Some(Source::Expression(expression)) => expression.string(claims, budget),
            Some(Source::Claim { name, .. }) => {
                let uid = claims[name].as_str().map(str::to_owned);
                uid.ok_or_else(|| wrong(name, "is missing or not a string"))
            }
        }
    }

    fn groups(&self, claims: &Value, budget: &mut Budget) -> Result<Vec<String>, OidcError> {
        match &self.groups {
            None => Ok(Vec::new()),
            Some(Source::Expression(expression)) => expression.strings(claims, budget),
            Some(Source::Claim { name, prefix }) => {
                let groups = strings(&claims[name])
                    .ok_or_else(|| wrong(name, "is not a string or a list of strings"))?;
                Ok(groups.iter().map(|group| format!("{prefix}{group}")).collect())
            }
        }
    }
}
