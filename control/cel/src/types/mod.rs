//! Checks the types in a rule of a custom resource without evaluating it. The main path is in `checker.rs`.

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
        let checked = cost::isolated(parse::nesting(source)?, || {
            let parsed = parse::parse(source)?;
            let mut checker = Checker::new(source, vec![("self", subject), ("oldSelf", old)]);
            Ok(match checker.infer(&parsed)? {
                Type::Unknown => Output::Dynamic,
                Type::Named("bool", _) => Output::Bool,
                Type::Named("string", _) => Output::String,
                _ => Output::Other,
            })
        });
        // If the checker has panicked, the type is left to the evaluation, which fails on a wrong one.
        checked.unwrap_or(Ok(Output::Dynamic))
    }
}
