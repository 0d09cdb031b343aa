//! Estimates the cost of a custom resource's rule from its schema, before there is any object.
//!
//! The estimate is a lower bound of that of Kubernetes, so a rule that Kubernetes accepts is never refused.
//! It has the terms that make rules expensive: comprehensions, and searches in strings and lists. What it
//! does not know costs nothing. Sources: `checker/cost.go` of cel-go, and `cel/common/schemas.go` of
//! Kubernetes' API server.

use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, LiteralValue, operators as op};
use serde_json::Value;

use crate::{RuleScope, cost, parse, unescape};

/// The size of the largest request, which limits every value that the schema does not limit.
const MAX_REQUEST_BYTES: u64 = 3 << 20;
/// The most schemas that are visited to find the smallest size of a value.
const MAX_VISITS: usize = 256;

impl RuleScope<'_> {
    /// Returns the estimated cost of evaluating an expression once, or 0 if it cannot be parsed.
    pub fn estimate(self, source: &str) -> u64 {
        let Ok(nesting) = parse::nesting(source) else {
            return 0;
        };
        let estimated = cost::isolated(nesting, || {
            let parsed = parse::parse(source).ok()?;
            let old = (!self.optional_old_self).then_some(self.schema);
            let variables = vec![("self", Some(self.schema)), ("oldSelf", old)];
            Some(Estimator { variables }.estimate(&parsed).cost)
        });
        estimated.flatten().unwrap_or(0)
    }

    /// Returns how many values of the schema fit into one request.
    pub fn most_in_request(self) -> u64 {
        MAX_REQUEST_BYTES / (least_bytes(self.schema) + 1)
    }
}

#[derive(Clone, Copy, Default)]
struct Estimate<'a> {
    cost: u64,
    /// The most characters, items or entries of the result. It is 0 for an unknown result.
    size: u64,
    schema: Option<&'a Value>,
}

impl<'a> Estimate<'a> {
    fn new(cost: u64, schema: Option<&'a Value>) -> Self {
        let size = schema.map_or(0, most_size);
        Self { cost, size, schema }
    }
}

struct Estimator<'a> {
    /// The variables with their schemas. The innermost comes last.
    variables: Vec<(&'a str, Option<&'a Value>)>,
}

impl<'a> Estimator<'a> {
    fn estimate(&mut self, expr: &'a IdedExpr) -> Estimate<'a> {
        match &expr.expr {
            Expr::Literal(literal) => {
                let size = match literal {
                    LiteralValue::String(text) => text.inner().chars().count() as u64,
                    LiteralValue::Bytes(_) => 0,
                    _ => 1,
                };
                Estimate {
                    size,
                    ..Estimate::default()
                }
            }
            Expr::Ident(name) => match self.variables.iter().rfind(|(known, _)| known == name) {
                Some((_, schema)) => Estimate::new(1, *schema),
                None => Estimate::default(),
            },
            Expr::Select(select) => {
                let operand = self.estimate(&select.operand);
                if select.test {
                    return Estimate::new(operand.cost, None);
                }
                let field = operand
                    .schema
                    .and_then(|schema| field(schema, &unescape(&select.field)));
                Estimate::new(operand.cost.saturating_add(field.is_some().into()), field)
            }
            Expr::List(list) => Estimate {
                cost: total(&self.estimate_all(&list.elements)),
                size: list.elements.len() as u64,
                schema: None,
            },
            Expr::Call(call) => Estimate::new(self.call(call), None),
            Expr::Comprehension(comprehension) => Estimate::new(self.comprehension(comprehension), None),
            _ => Estimate::default(),
        }
    }

    fn estimate_all(&mut self, exprs: impl IntoIterator<Item = &'a IdedExpr>) -> Vec<Estimate<'a>> {
        exprs.into_iter().map(|expr| self.estimate(expr)).collect()
    }

    fn comprehension(&mut self, expr: &'a ComprehensionExpr) -> u64 {
        let range = self.estimate(&expr.iter_range);
        let outer = self.variables.len();
        self.variables.push((&expr.accu_var, None));
        let items = range.schema.and_then(|schema| schema.get("items"));
        self.variables.push((&expr.iter_var, items));
        let step = total(&self.estimate_all([&expr.loop_cond, &expr.loop_step]));
        self.variables.truncate(outer);
        range.size.saturating_mul(step).saturating_add(range.cost)
    }

    fn call(&mut self, call: &'a CallExpr) -> u64 {
        let outer = self.variables.len();
        let mut operands = self.estimate_all(call.target.as_deref());
        // The first arguments of a macro that the parser has not expanded are variables, which hide others.
        if call.target.is_some() && call.args.len() > 1 {
            for argument in call.args.iter().take(2) {
                if let Expr::Ident(name) = &argument.expr {
                    self.variables.push((name, None));
                }
            }
        }
        operands.extend(self.estimate_all(&call.args));
        self.variables.truncate(outer);
        let traversal = |size: u64| size.div_ceil(10);
        let is_list = |of: &Estimate<'_>| of.schema.is_none_or(|schema| schema["type"] == "array");
        let own = match (call.func_name.as_str(), &operands[..]) {
            (op::CONDITIONAL, [condition, one, other]) => {
                return condition.cost.saturating_add(one.cost.max(other.cost));
            }
            (op::EQUALS | op::NOT_EQUALS, [one, other]) => traversal(one.size.min(other.size)),
            (op::IN, [_, list]) if is_list(list) => list.size,
            ("matches" | "find" | "findAll", [text, pattern, ..]) => {
                traversal(text.size).saturating_mul(pattern.size.div_ceil(4))
            }
            ("contains", [text, part]) => traversal(text.size).saturating_mul(traversal(part.size)),
            (op::LOGICAL_NOT | op::NOT_STRICTLY_FALSE | "size", _) => 1,
            _ => 0,
        };
        total(&operands).saturating_add(own)
    }
}

fn total(estimates: &[Estimate<'_>]) -> u64 {
    estimates
        .iter()
        .map(|estimate| estimate.cost)
        .fold(0, u64::saturating_add)
}

/// Returns the schema of a field. Kubernetes has its own limits for the fields that every resource has.
fn field<'a>(schema: &'a Value, name: &str) -> Option<&'a Value> {
    if matches!(name, "apiVersion" | "kind" | "metadata") {
        return None;
    }
    let values = schema
        .get("additionalProperties")
        .filter(|values| values.is_object());
    values.or_else(|| schema["properties"].get(name))
}

/// Returns the most characters, items or entries that a value can have.
fn most_size(schema: &Value) -> u64 {
    let room = MAX_REQUEST_BYTES - 2;
    let values = &schema["additionalProperties"];
    match schema["type"].as_str() {
        Some("string") if has_own_type(schema) => 0,
        Some("string") => match (schema["maxLength"].as_u64(), schema["enum"].is_array()) {
            // A character has up to four bytes.
            (Some(length), _) => length.saturating_mul(4),
            (None, true) => 0,
            (None, false) => room,
        },
        Some("array") => {
            let fitting = || room / (least_bytes(&schema["items"]) + 1);
            schema["maxItems"].as_u64().unwrap_or_else(fitting)
        }
        Some("object") if values.is_object() => {
            let fitting = || room / (least_bytes(values) + 6);
            schema["maxProperties"].as_u64().unwrap_or_else(fitting)
        }
        _ => 0,
    }
}

/// Whether the strings of a schema are bytes, times or durations to a rule.
fn has_own_type(schema: &Value) -> bool {
    matches!(
        schema["format"].as_str(),
        Some("byte" | "date" | "date-time" | "duration")
    )
}

/// Returns the length of the shortest JSON of a value, or that of a whole request if that is hard to tell.
fn least_bytes(schema: &Value) -> u64 {
    let mut bytes = 0;
    let mut pending = vec![schema];
    let mut visits = 0;
    while let Some(schema) = pending.pop() {
        bytes += match (schema["type"].as_str(), schema["format"].as_str()) {
            (Some("string"), Some("date-time")) => 21,
            (Some("string"), Some("date")) => 12,
            (Some("string"), Some("duration")) => 3,
            (Some("boolean"), _) => 4,
            (Some("integer" | "number"), _) => 1,
            _ => 2,
        };
        for name in schema["required"].as_array().into_iter().flatten() {
            visits += 1;
            if visits > MAX_VISITS {
                return MAX_REQUEST_BYTES;
            }
            let name = name.as_str().unwrap_or_default();
            if let Some(property) = schema["properties"].get(name)
                && property["default"].is_null()
            {
                bytes += name.len() as u64 + 4;
                pending.push(property);
            } else if schema["x-kubernetes-embedded-resource"] == true {
                // Such an object has `apiVersion`, `kind` and `metadata` without declaring them.
                bytes += name.len() as u64 + 6;
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn estimate(schema: &Value, source: &str) -> u64 {
        RuleScope {
            schema,
            is_root: false,
            optional_old_self: false,
        }
        .estimate(source)
    }

    #[test]
    fn the_limits_of_the_schema_bound_a_comprehension() {
        let mut list = json!({"type": "array", "items": {"type": "string"}});
        let unique = "self.all(a, self.exists_one(b, a == b))";
        assert!(estimate(&list, unique) > 1 << 50);
        list["maxItems"] = json!(10);
        assert!(estimate(&list, unique) > 10_000_000);
        list["items"]["maxLength"] = json!(10);
        assert!((100..2000).contains(&estimate(&list, unique)));
    }

    #[test]
    fn required_fields_leave_room_for_fewer_items() {
        let mut item = json!({"type": "object", "properties": {"name": {"type": "string"}}});
        assert_eq!(least_bytes(&item), 2);
        item["required"] = json!(["name"]);
        assert_eq!(least_bytes(&item), 12);
        assert_eq!(most_size(&json!({"type": "array", "items": item})), 241_978);
    }

    #[test]
    fn a_variable_of_a_macro_hides_an_outer_one() {
        let text = json!({"type": "string"});
        assert!(estimate(&text, "self.contains(self)") > 1 << 30);
        assert!(estimate(&text, "['a'].all(i, self, self.contains(self))") < 10);
    }
}
