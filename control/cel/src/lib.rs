//! Kubernetes' CEL environment over JSON values, with bounded evaluation cost. The main path is
//! [`Program::compile`], then [`Program::evaluate`].
//!
//! The `cel` crate parses and interprets. This crate adds the rest of what an API server needs:
//!
//! | module | job |
//! | --- | --- |
//! | `parse` | limits on length and nesting |
//! | `rewrite` | checks names, expands the macros that `cel` lacks and inserts the calls that charge for work |
//! | `types` | checks the types in the rules of custom resources, and in policies |
//! | `estimate` | estimates the cost of a rule from its schema |
//! | `cost` | the meter, and the stack and thread that an evaluation runs on |
//! | `bindings`, `json` | variables: JSON values read in place, typed by a [`Schema`] |
//! | `library` | Kubernetes' functions |
//! | [`pattern`] | Go's regular expressions, which schemas use too |
//!
//! ```
//! use serde_json::json;
//! use skiff_cel::{Bindings, Budget, Environment, Program};
//!
//! let program = Program::compile("self.min <= self.max", &Environment::new(&["self"])).unwrap();
//! let object = json!({"min": 1, "max": 2});
//! let mut bindings = Bindings::new();
//! bindings.json("self", &object);
//! assert_eq!(program.evaluate(&bindings, &mut Budget::new(Budget::REQUEST)), Ok(json!(true)));
//! ```

mod bindings;
mod cost;
mod estimate;
mod json;
mod library;
mod macros;
mod parse;
pub mod pattern;
mod rewrite;
#[cfg(test)]
mod tests;
mod types;
mod value;

use std::collections::BTreeSet;

use cel::common::value::CowVal;
use cel::{ExecutionError, IdedExpr};

pub use crate::bindings::{Bindings, Variable};
pub use crate::cost::Budget;
pub use crate::json::{ListType, Scalar, Schema, is_reserved, unescape};
pub use crate::library::authorizer::{Authorizer, Check, Decision};
pub use crate::types::{PolicyScope, RuleScope};

/// The names that an expression may use.
#[derive(Clone, Copy, Debug, Default)]
pub struct Environment<'a> {
    /// The top-level variables.
    pub names: &'a [&'a str],
    /// The fields of `variables`, in the order in which they are given to [`Bindings::define`].
    pub variables: &'a [&'a str],
    /// Whether `Object{..}`, `Object.path{..}` and `JSONPatch{..}` are allowed. They evaluate to maps.
    pub object_literals: bool,
}

impl<'a> Environment<'a> {
    /// An environment with these top-level variables.
    pub fn new(names: &'a [&'a str]) -> Self {
        Self {
            names,
            ..Self::default()
        }
    }
}

/// An expression is not valid. The text has CEL's form, `ERROR: <input>:1:5: ...`, with the source line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CompileError(String);

/// An evaluation has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// The expression cost more than [`Budget::EXPRESSION`].
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The [`Budget`] is spent. No further expression can be evaluated with it.
    #[error("validation failed due to running out of cost budget, no further validation rules will be run")]
    BudgetSpent,
    /// An error of the language, such as `no such key: x`. Operands of the wrong type give
    /// `no such overload`.
    #[error("{0}")]
    Failed(String),
}

impl From<ExecutionError> for EvalError {
    fn from(error: ExecutionError) -> Self {
        use ExecutionError as E;
        Self::Failed(match error {
            E::NoSuchKey(key) => format!("no such key: {key}"),
            E::FunctionError { function, .. } if function == "duration" => {
                "type conversion error from 'string' to 'google.protobuf.Duration'".to_owned()
            }
            E::FunctionError { message, .. } => message,
            E::DuplicateKey(_) => "insert failed: key already exists".to_owned(),
            E::DivisionByZero(_) => "division by zero".to_owned(),
            E::RemainderByZero(_) => "modulus by zero".to_owned(),
            E::Overflow(..) => "integer overflow".to_owned(),
            E::IndexOutOfBounds(cel::Value::Int(index)) => format!("index out of bounds: {index}"),
            E::UndeclaredReference(name) => format!("no such attribute(s): {name}"),
            E::NoSuchOverload(_)
            | E::UnexpectedType { .. }
            | E::ValuesNotComparable(..)
            | E::UnsupportedIndex(..)
            | E::UnsupportedBinaryOperator(..) => "no such overload".to_owned(),
            other => other.to_string(),
        })
    }
}

/// The type of an expression's result, as far as its syntax shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// `bool`.
    Bool,
    /// `string`.
    String,
    /// `null`.
    Null,
    /// An `int`, `uint` or `double`.
    Number,
    /// A list.
    List,
    /// A map or an object literal.
    Map,
    /// Any other type.
    Other,
    /// Known only at evaluation.
    Dynamic,
}

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    expr: IdedExpr,
    /// The height of `expr`, which determines the stack that evaluation needs.
    height: usize,
    /// The cost of the parts outside comprehensions.
    cost: u64,
    output: Output,
    names: BTreeSet<String>,
    /// The fields that are selected from top-level variables, each after its variable.
    selections: BTreeSet<(String, String)>,
    /// Indexes into [`Environment::variables`].
    variables: BTreeSet<usize>,
}

impl Program {
    /// Compiles an expression. Operand types are checked at evaluation, not here.
    ///
    /// # Errors
    /// Bad syntax, an undeclared variable or function, a wrong number of arguments, an invalid constant
    /// regular expression, or an expression that is too long or too deeply nested.
    pub fn compile(source: &str, environment: &Environment<'_>) -> Result<Self, CompileError> {
        let nesting = parse::nesting(source)?;
        cost::isolated(nesting, || {
            rewrite::compile(parse::parse(source)?, source, environment)
        })
        .unwrap_or_else(|| {
            Err(CompileError(
                "ERROR: <input>:1:1: the expression cannot be parsed".to_owned(),
            ))
        })
    }

    /// Whether the expression reads a top-level variable.
    pub fn references(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Returns the fields that the expression selects from a top-level variable, with `.` or `.?`.
    pub fn fields_of(&self, name: &str) -> impl Iterator<Item = &str> {
        let selections = self
            .selections
            .iter()
            .filter(move |(variable, _)| variable == name);
        selections.map(|(_, field)| field.as_str())
    }

    /// The type of the result.
    pub fn output(&self) -> Output {
        self.output
    }

    /// Evaluates the expression and charges the budget. In the result, timestamps, durations and bytes are
    /// strings.
    ///
    /// May be called from async code: expensive work first hands the worker's other tasks to another thread.
    pub fn evaluate(
        &self,
        bindings: &Bindings<'_>,
        budget: &mut Budget,
    ) -> Result<serde_json::Value, EvalError> {
        budget.meter(self.height, || value::to_json(self.resolve(bindings)?.as_ref()))
    }

    fn resolve<'e, 'v>(&'e self, bindings: &'e Bindings<'v>) -> Result<CowVal<'e, 'v>, ExecutionError> {
        cost::charge(self.cost)?;
        cel::Value::resolve_val(&self.expr, bindings.context())
    }
}
