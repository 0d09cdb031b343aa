//! Finds type errors in a rule of a custom resource without evaluating it.
//!
//! The check is partial: whatever it cannot type is `dyn` and fits everywhere, so it refuses no rule that Kubernetes accepts.

use cel::IdedExpr;
use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators as op};
use serde_json::Value;

use crate::{CompileError, Output, cost, parse, unescape};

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
    /// Checks an expression, and returns the type of its result.
    ///
    /// # Errors
    /// Bad syntax, a field that the schema does not declare, or an operator whose operands clearly do not fit.
    pub fn check(self, source: &str) -> Result<Output, CompileError> {
        let subject = match Type::of(self.schema) {
            Type::Object(schema, _) if self.is_root => Type::Object(schema, true),
            other => other,
        };
        let old = if self.optional_old_self {
            Type::Dyn
        } else {
            subject
        };
        let checked = cost::isolated(parse::nesting(source)?, || {
            let variables = vec![("self".to_owned(), subject), ("oldSelf".to_owned(), old)];
            Checker { source, variables }.infer(&parse::parse(source)?)
        });
        Ok(match checked.unwrap_or(Ok(Type::Dyn))? {
            Type::Dyn => Output::Dynamic,
            Type::Bool => Output::Bool,
            Type::Int | Type::Double => Output::Number,
            Type::String => Output::String,
            Type::List(_) => Output::List,
            Type::Map(_) | Type::Object(..) => Output::Map,
        })
    }
}

#[derive(Clone, Copy)]
enum Type<'a> {
    Dyn,
    Bool,
    Int,
    Double,
    String,
    /// With the schema of its items.
    List(&'a Value),
    /// With the schema of its values.
    Map(&'a Value),
    /// With its schema, and whether it is a resource.
    Object(&'a Value, bool),
}

impl<'a> Type<'a> {
    fn of(schema: &'a Value) -> Self {
        let is_converted = matches!(
            schema["format"].as_str(),
            Some("byte" | "date" | "date-time" | "duration")
        );
        let is_resource = schema["x-kubernetes-embedded-resource"] == true;
        match (schema["type"].as_str(), schema.get("additionalProperties")) {
            _ if schema["x-kubernetes-int-or-string"] == true => Self::Dyn,
            (Some("boolean"), _) => Self::Bool,
            (Some("integer"), _) => Self::Int,
            (Some("number"), _) => Self::Double,
            (Some("string"), _) if !is_converted => Self::String,
            (Some("array"), _) => Self::List(&schema["items"]),
            (Some("object"), None) => Self::Object(schema, is_resource),
            (Some("object"), Some(values)) if !is_resource => Self::Map(values),
            _ => Self::Dyn,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Dyn => "dyn",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Double => "double",
            Self::String => "string",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Object(..) => "object",
        }
    }

    fn is_number(self) -> bool {
        matches!(self, Self::Int | Self::Double)
    }

    /// Whether the two may be the same type.
    fn fits(self, other: Self) -> bool {
        matches!((self, other), (Self::Dyn, _) | (_, Self::Dyn)) || self.name() == other.name()
    }
}

struct Checker<'a> {
    source: &'a str,
    /// The innermost comes last.
    variables: Vec<(String, Type<'a>)>,
}

impl<'a> Checker<'a> {
    fn infer(&mut self, expr: &IdedExpr) -> Result<Type<'a>, CompileError> {
        Ok(match &expr.expr {
            Expr::Literal(LiteralValue::Boolean(_)) => Type::Bool,
            Expr::Literal(LiteralValue::Int(_)) => Type::Int,
            Expr::Literal(LiteralValue::Double(_)) => Type::Double,
            Expr::Literal(LiteralValue::String(_)) => Type::String,
            Expr::Ident(name) => {
                let variable = self.variables.iter().rfind(|(known, _)| known == name);
                variable.map_or(Type::Dyn, |(_, found)| *found)
            }
            Expr::Select(select) => {
                let operand = self.infer(&select.operand)?;
                let field = self.field(operand, &select.field)?;
                if select.test { Type::Bool } else { field }
            }
            Expr::Call(call) => self.call(call)?,
            Expr::Comprehension(comprehension) => {
                let item = match self.infer(&comprehension.iter_range)? {
                    Type::List(items) => Type::of(items),
                    Type::Map(_) => Type::String,
                    _ => Type::Dyn,
                };
                self.infer_with(
                    vec![(comprehension.iter_var.clone(), item)],
                    &comprehension.loop_step,
                )?;
                Type::Dyn
            }
            Expr::List(list) => {
                for element in &list.elements {
                    self.infer(element)?;
                }
                Type::Dyn
            }
            Expr::Map(map) => {
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        self.infer(&entry.key)?;
                        self.infer(&entry.value)?;
                    }
                }
                Type::Dyn
            }
            _ => Type::Dyn,
        })
    }

    fn infer_with(
        &mut self,
        locals: Vec<(String, Type<'a>)>,
        expr: &IdedExpr,
    ) -> Result<Type<'a>, CompileError> {
        let outer = self.variables.len();
        self.variables.extend(locals);
        let inferred = self.infer(expr);
        self.variables.truncate(outer);
        inferred
    }

    fn field(&self, operand: Type<'a>, name: &str) -> Result<Type<'a>, CompileError> {
        let message = match operand {
            Type::Dyn => return Ok(Type::Dyn),
            Type::Map(values) => return Ok(Type::of(values)),
            Type::Object(_, true) if matches!(name, "apiVersion" | "kind" | "metadata") => {
                return Ok(Type::Dyn);
            }
            Type::Object(schema, _) => match schema["properties"].get(&*unescape(name)) {
                Some(property) => return Ok(Type::of(property)),
                None => format!("undefined field '{name}'"),
            },
            other => format!("type '{}' does not support field selection", other.name()),
        };
        Err(parse::error_at(self.source, name, &message))
    }

    fn call(&mut self, call: &CallExpr) -> Result<Type<'a>, CompileError> {
        if let Some(target) = &call.target {
            self.infer(target)?;
        }
        let (mut arguments, mut locals) = (Vec::new(), Vec::new());
        for argument in &call.args {
            arguments.push(self.infer_with(locals.clone(), argument)?);
            // It may be a macro that the parser has not expanded, whose first arguments declare variables.
            if let (Some(_), Expr::Ident(name), ..=2) = (&call.target, &argument.expr, arguments.len()) {
                locals.push((name.clone(), Type::Dyn));
            }
        }
        let name = call.func_name.as_str();
        let (fits, result) = match (name, arguments.as_slice()) {
            (op::LOGICAL_AND | op::LOGICAL_OR | op::LOGICAL_NOT, all) => {
                (all.iter().all(|operand| operand.fits(Type::Bool)), Type::Bool)
            }
            (op::EQUALS | op::NOT_EQUALS, &[left, right]) => (left.fits(right), Type::Bool),
            (op::LESS | op::LESS_EQUALS | op::GREATER | op::GREATER_EQUALS, &[left, right]) => (
                left.fits(right) || (left.is_number() && right.is_number()),
                Type::Bool,
            ),
            (op::ADD | op::SUBSTRACT | op::MULTIPLY | op::DIVIDE | op::MODULO, &[left, right]) => {
                let is_scalar = left.is_number() || matches!(left, Type::String);
                (left.fits(right), if is_scalar { left } else { Type::Dyn })
            }
            (op::CONDITIONAL, &[condition, yes, no]) => {
                (condition.fits(Type::Bool) && yes.fits(no), Type::Dyn)
            }
            (op::INDEX, &[Type::List(inner) | Type::Map(inner), _]) => (true, Type::of(inner)),
            ("size", _) => (true, Type::Int),
            _ => (true, Type::Dyn),
        };
        if fits {
            return Ok(result);
        }
        let types: Vec<_> = arguments.into_iter().map(Type::name).collect();
        let message = format!(
            "found no matching overload for '{name}' applied to '({})'",
            types.join(", ")
        );
        Err(parse::error_at(self.source, name.trim_matches('_'), &message))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(source: &str) -> Result<Output, CompileError> {
        let item = json!({"type": "object", "properties": {"name": {"type": "string"}}});
        let schema = json!({"type": "object", "properties": {
            "count": {"type": "integer"}, "ratio": {"type": "number"}, "x-y": {"type": "string"}, "namespace": {"type": "string"},
            "port": {"x-kubernetes-int-or-string": true}, "ttl": {"type": "string", "format": "duration"},
            "items": {"type": "array", "items": item}, "byName": {"type": "object", "additionalProperties": item},
        }});
        RuleScope {
            schema: &schema,
            is_root: true,
            optional_old_self: false,
        }
        .check(source)
    }

    #[test]
    fn clear_type_errors_are_named() {
        for (source, message) in [
            ("self.absent == 1", "undefined field 'absent'"),
            ("has(oldSelf.absent)", "undefined field 'absent'"),
            ("self.items.all(i, i.nmae != '')", "undefined field 'nmae'"),
            ("self.items[0].nmae != ''", "undefined field 'nmae'"),
            ("self.byName.a.kind != ''", "undefined field 'kind'"),
            ("self.count.a == 1", "type 'int' does not support field selection"),
            ("self.count == '1'", "'_==_' applied to '(int, string)'"),
            ("self.ratio * 2 > 1.0", "'_*_' applied to '(double, int)'"),
            ("size(self.items) > '1'", "'_>_' applied to '(int, string)'"),
            (
                "self.items.exists(i, i.name)",
                "'_||_' applied to '(dyn, string)'",
            ),
        ] {
            let error = check(source).unwrap_err().to_string();
            assert!(error.contains(message), "{source}: {error}");
        }
        assert_eq!(check("self.count + 1"), Ok(Output::Number));
    }

    #[test]
    fn what_kubernetes_accepts_passes() {
        for source in [
            "self.metadata.name == self.kind",
            "self.x__dash__y == self.__namespace__",
            "self.port == 1 || self.port == 'a'",
            "self.ratio > 1 && self.ttl > duration('1s')",
            "self.items.all(self, self.name != '')",
            "self.items.all(i, self.byName.all(i, v, i != v.name))",
            "self.?items.optMap(self, self[0].name).hasValue()",
            "self.byName.all(key, self.byName[key].name == key)",
            "self.items.map(i, i.name).all(i, i.size() > 0)",
            "type(self.count) == int",
        ] {
            assert!(check(source).is_ok(), "{source}: {:?}", check(source));
        }
    }
}
