//! The CEL expressions of an authenticator, each over a token's claims or over the user that they map to.

use serde_json::Value;
use skiff_cel::{Bindings, Budget, CompileError, Environment, ListType, Output, Program, Scalar, Schema};

use super::OidcError;

/// A compiled expression with one variable.
#[derive(Debug)]
pub(super) struct Expression {
    source: String,
    variable: &'static str,
    program: Program,
}

impl Expression {
    pub(super) fn compile(source: &str, variable: &'static str) -> Result<Self, CompileError> {
        Ok(Self {
            source: source.to_owned(),
            variable,
            program: Program::compile(source, &Environment::new(&[variable]))?,
        })
    }

    /// Returns the fields that the expression selects from its variable.
    pub(super) fn fields(&self) -> impl Iterator<Item = &str> {
        self.program.fields_of(self.variable)
    }

    /// Returns whether the expression's source contains `text`.
    pub(super) fn mentions(&self, text: &str) -> bool {
        self.source.contains(text)
    }

    pub(super) fn may_be_bool(&self) -> bool {
        matches!(self.program.output(), Output::Bool | Output::Dynamic)
    }

    /// Fails with `message` unless the result is true.
    pub(super) fn require(&self, input: &Value, message: &str, budget: &mut Budget) -> Result<(), OidcError> {
        match self.evaluate(input, budget)? {
            Value::Bool(true) => Ok(()),
            Value::Bool(false) if message.is_empty() => Err(self.failure("it is false")),
            Value::Bool(false) => Err(self.failure(message)),
            _ => Err(self.failure("it must return a bool")),
        }
    }

    pub(super) fn string(&self, input: &Value, budget: &mut Budget) -> Result<String, OidcError> {
        match self.evaluate(input, budget)? {
            Value::String(text) => Ok(text),
            _ => Err(self.failure("it must return a string")),
        }
    }

    /// Returns the strings that are not empty, of a result that is null, a string or a list of strings.
    pub(super) fn strings(&self, input: &Value, budget: &mut Budget) -> Result<Vec<String>, OidcError> {
        let items = match self.evaluate(input, budget)? {
            Value::Null => Vec::new(),
            Value::Array(items) => items,
            one => vec![one],
        };
        let text = |item| match item {
            Value::String(text) => Ok(text),
            _ => Err(self.failure("it must return a string or a list of strings")),
        };
        items.into_iter().filter(|item| item != "").map(text).collect()
    }

    pub(super) fn failure(&self, why: &str) -> OidcError {
        OidcError::Expression {
            expression: self.source.clone(),
            why: why.to_owned(),
        }
    }

    fn evaluate(&self, input: &Value, budget: &mut Budget) -> Result<Value, OidcError> {
        let mut bindings = Bindings::new();
        bindings.typed(self.variable, input, &ClaimSchema);
        let result = self.program.evaluate(&bindings, budget);
        result.map_err(|error| self.failure(&error.to_string()))
    }
}

/// Types claims as kube-apiserver does: every number is a `double`, and every object a map whose keys may be
/// escaped.
struct ClaimSchema;

impl Schema for ClaimSchema {
    fn scalar(&self) -> Scalar {
        Scalar::Double
    }

    fn list_type(&self) -> ListType<'_> {
        ListType::Atomic
    }

    fn items(&self) -> Option<&dyn Schema> {
        Some(self)
    }

    fn property(&self, _: &str) -> Option<&dyn Schema> {
        None
    }

    fn values(&self) -> Option<&dyn Schema> {
        Some(self)
    }

    fn has_escaped_keys(&self) -> bool {
        true
    }
}
