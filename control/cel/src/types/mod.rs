//! Checks the types in a custom resource's rule or in a policy without evaluating it. The main path is in
//! `checker.rs`.

mod checker;
mod literals;
mod schema;
mod signatures;
#[cfg(test)]
mod tests;
mod ty;

use serde_json::Value;

use self::{checker::Checker, ty::Type};
use crate::{CompileError, Output, cost, parse};

/// The variables of a rule.
#[derive(Clone, Copy, Debug)]
pub struct RuleScope<'a> {
    /// The OpenAPI schema of `self` and `oldSelf`.
    pub schema: &'a Value,
    /// `self` is the whole object, which has `apiVersion`, `kind` and `metadata` without declaring them.
    pub is_root: bool,
    /// `oldSelf` is an optional.
    pub optional_old_self: bool,
}

impl RuleScope<'_> {
    /// Checks an expression, and returns the type of its result. That is [`Output::Other`] for `dyn`, which
    /// no rule may return.
    ///
    /// # Errors
    /// Bad syntax, a schema without a type, a field that the schema does not declare, arguments that fit no
    /// overload, or an invalid literal.
    pub fn check(self, source: &str) -> Result<Output, CompileError> {
        let mut subject = schema::type_of(self.schema).ok_or_else(|| {
            CompileError("rule declared on schema that does not support validation rules".into())
        })?;
        if let Type::Object { is_resource, .. } = &mut subject {
            *is_resource |= self.is_root;
        }
        let old = if self.optional_old_self {
            subject.clone().optional()
        } else {
            subject.clone()
        };
        check(source, vec![("self", subject), ("oldSelf", old)])
    }
}

/// The variables of a policy's expression that have a schema. All others fit any use.
#[derive(Clone, Copy, Debug)]
pub struct PolicyScope<'a> {
    /// The OpenAPI schema of `object` and `oldObject`.
    pub object: &'a Value,
    /// The OpenAPI schema of `params`, or null.
    pub params: &'a Value,
}

impl PolicyScope<'_> {
    /// Checks an expression.
    ///
    /// # Errors
    /// As [`RuleScope::check`].
    pub fn check(self, source: &str) -> Result<Output, CompileError> {
        let schemas = [
            ("object", self.object),
            ("oldObject", self.object),
            ("params", self.params),
        ];
        let typed = schemas.map(|(name, schema)| (name, schema::type_of(schema).unwrap_or(Type::Unknown)));
        check(source, typed.to_vec())
    }
}

fn check(source: &str, variables: Vec<(&'static str, Type<'_>)>) -> Result<Output, CompileError> {
    let checked = cost::isolated(parse::nesting(source)?, || {
        let parsed = parse::parse(source)?;
        Ok(match Checker::new(source, variables).infer(&parsed)? {
            Type::Unknown => Output::Dynamic,
            Type::Named("bool", _) => Output::Bool,
            Type::Named("string", _) => Output::String,
            _ => Output::Other,
        })
    });
    // If the checker has panicked, the type is left to the evaluation, which fails on a wrong one.
    checked.unwrap_or(Ok(Output::Dynamic))
}
