//! The CEL environments of admission expressions, shared by their validation and their evaluation.

use serde_json::Value;
use skiff_cel::{CompileError, Environment, Program};

use crate::value::{has, list, text};

/// The variables that the expressions of a webhook or policy may use.
#[derive(Clone, Debug, Default)]
pub struct Scope<'a> {
    has_params: bool,
    variables: Vec<&'a str>,
    is_mutating: bool,
}

/// The place of an expression in its policy or webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// A match condition, which has no `variables`.
    Condition,
    /// The variable at this index, which may use those before it.
    Variable(usize),
    /// A `messageExpression`, which has no `authorizer`.
    Message,
    /// A validation, audit annotation or mutation.
    Rule,
}

impl<'a> Scope<'a> {
    /// The scope of a policy's `spec`. That of a webhook is the default one.
    pub fn for_policy(spec: &'a Value) -> Self {
        Self {
            has_params: has(spec, "paramKind"),
            variables: list(spec, "variables")
                .iter()
                .map(|variable| text(variable, "name"))
                .collect(),
            is_mutating: has(spec, "mutations"),
        }
    }

    /// Compiles an expression.
    ///
    /// # Errors
    /// As [`Program::compile`].
    pub fn compile(&self, source: &str, usage: Usage) -> Result<Program, CompileError> {
        let mut names = vec!["object", "oldObject", "request", "namespaceObject"];
        names.extend(self.has_params.then_some("params"));
        names.extend((usage != Usage::Message).then_some("authorizer"));
        let visible = match usage {
            Usage::Condition => 0,
            Usage::Variable(index) => index,
            Usage::Message | Usage::Rule => self.variables.len(),
        };
        let environment = Environment {
            names: &names,
            variables: &self.variables[..visible],
            object_literals: self.is_mutating,
        };
        Program::compile(source, &environment)
    }
}
