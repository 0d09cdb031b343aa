//! The values of an expression's variables.

use std::collections::BTreeSet;

use cel::Context;
use cel::common::types::CelOptional;
use serde_json::Value;

use crate::library::authorizer;
use crate::library::opaque::Opaque;
use crate::{Authorizer, Budget, Check, EvalError, Program, Schema, cost, json, library};

/// A field of `variables` in an admission policy.
#[derive(Debug)]
pub struct Variable {
    /// The name of the field.
    pub name: String,
    /// The expression, which may use the variables before it.
    pub program: Program,
}

/// The identifier that stands for a field of `variables`.
pub(crate) fn variable_name(index: usize) -> String {
    format!("@variable{index}")
}

/// The values of the names in an [`Environment`](crate::Environment). Binding a value does not copy it.
pub struct Bindings<'a> {
    context: Context<'a, 'a>,
    defined: BTreeSet<usize>,
}

impl Default for Bindings<'_> {
    fn default() -> Self {
        Self::new()
    }
}

impl<'a> Bindings<'a> {
    /// Bindings without any variable.
    pub fn new() -> Self {
        Self {
            context: Context::with_env(library::environment()),
            defined: BTreeSet::new(),
        }
    }

    /// Binds an untyped value: whole numbers are `int`s, other numbers `double`s, and objects are maps.
    pub fn json(&mut self, name: &str, value: &'a Value) {
        self.context.add_variable_as_val(name, json::view(value, None));
    }

    /// Binds a value that is typed by a schema.
    pub fn typed(&mut self, name: &str, value: &'a Value, schema: &'a dyn Schema) {
        self.context
            .add_variable_as_val(name, json::view(value, Some(schema)));
    }

    /// Binds a CEL optional, as `oldSelf` is with `optionalOldSelf`.
    pub fn optional(&mut self, name: &str, value: Option<&'a Value>, schema: &'a dyn Schema) {
        let optional = value.map_or_else(CelOptional::none, |value| {
            CelOptional::of(json::view(value, Some(schema)))
        });
        self.context.add_variable_as_val(name, Box::new(optional));
    }

    /// Binds `authorizer`, and `authorizer.requestResource` to the resource fields of `request`.
    pub fn authorizer(&mut self, authorizer: &'a dyn Authorizer, request: &Check<'_>) {
        self.context
            .add_variable_as_val("authorizer", authorizer::root(authorizer, request));
    }

    /// Evaluates the variables that `program` needs, directly or not, and that have no value yet.
    ///
    /// A variable whose evaluation fails makes an expression fail only when it is read.
    pub fn define(&mut self, variables: &[Variable], program: &Program, budget: &mut Budget) {
        let mut pending = program.variables.clone();
        let mut needed = Vec::new();
        // A variable refers only to earlier ones, so each is visited once.
        while let Some(index) = pending.pop_last() {
            if let Some(variable) = variables.get(index)
                && self.defined.insert(index)
            {
                pending.extend(&variable.program.variables);
                needed.push((index, variable));
            }
        }
        for (index, Variable { name, program }) in needed.into_iter().rev() {
            let result = budget.meter(program.height, || {
                let value = program.resolve(self)?;
                cost::charge_copy(value.as_ref())?;
                Ok(value.into_owned())
            });
            let value = result.unwrap_or_else(|error: EvalError| {
                Box::new(Opaque::Error(format!(
                    "composited variable {name:?} fails to evaluate: {error}"
                )))
            });
            self.context.add_variable_as_val(variable_name(index), value);
        }
    }

    pub(crate) fn context(&self) -> &Context<'a, 'a> {
        &self.context
    }
}
