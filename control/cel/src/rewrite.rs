//! Checks the names in a parsed expression and inserts the calls that charge for its evaluation.
//!
//! Three rules bound the work: a comprehension charges for its body on each iteration; a value charges for
//! its size when it is passed to a function or put into a container; and a function whose work or result can
//! exceed the size of its arguments charges for the excess itself.

use std::collections::BTreeSet;
use std::mem::take;

use cel::IdedExpr;
use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, MapEntryExpr, MapExpr, SelectExpr,
    StructExpr, operators as op,
};

use crate::library::{self, Style};
use crate::macros::{self, RESULT, boolean, call, ident, int, node, string};
use crate::{CompileError, Environment, Output, Program, bindings};

/// The identifiers that name a type, and the first segments of those with qualified names.
const TYPES: [&str; 13] = [
    "bool",
    "bytes",
    "double",
    "int",
    "uint",
    "string",
    "list",
    "map",
    "null_type",
    "type",
    "optional_type",
    "google",
    "net",
];

type RewriteResult = Result<IdedExpr, CompileError>;

pub(crate) fn compile(
    parsed: IdedExpr,
    source: &str,
    environment: &Environment<'_>,
) -> Result<Program, CompileError> {
    let mut rewriter = Rewriter {
        source,
        environment,
        locals: Vec::new(),
        names: BTreeSet::new(),
        selections: BTreeSet::new(),
        variables: BTreeSet::new(),
        nodes: 0,
    };
    let output = output(&parsed);
    let expr = rewriter.rewrite(parsed)?;
    Ok(Program {
        height: height(&expr),
        expr,
        cost: cost(rewriter.nodes),
        output,
        names: rewriter.names,
        selections: rewriter.selections,
        variables: rewriter.variables,
    })
}

/// The cost of a part with this many nodes, of which short-circuiting is assumed to skip half.
fn cost(nodes: u64) -> u64 {
    nodes / 2 + 1
}

/// Returns the operand and the field of `a.b` or `a.?b`.
fn selection(expr: &Expr) -> Option<(&Expr, &str)> {
    match expr {
        Expr::Select(select) => Some((&select.operand.expr, &select.field)),
        Expr::Call(call) if call.func_name == op::OPT_SELECT => match &call.args.get(1)?.expr {
            Expr::Literal(LiteralValue::String(field)) => Some((&call.args[0].expr, field.inner())),
            _ => None,
        },
        _ => None,
    }
}

struct Rewriter<'a> {
    source: &'a str,
    environment: &'a Environment<'a>,
    /// The variables of the enclosing comprehensions.
    locals: Vec<String>,
    names: BTreeSet<String>,
    selections: BTreeSet<(String, String)>,
    variables: BTreeSet<usize>,
    /// The nodes seen in the innermost comprehension, or outside any.
    nodes: u64,
}

impl Rewriter<'_> {
    fn error(&self, at: &str, message: &str) -> CompileError {
        crate::parse::error_at(self.source, at, message)
    }

    fn undeclared(&self, name: &str) -> CompileError {
        self.error(
            name,
            &format!("undeclared reference to '{name}' (in container '')"),
        )
    }

    fn is_local(&self, name: &str) -> bool {
        self.locals.iter().any(|local| local == name)
    }

    fn rewrite(&mut self, expr: IdedExpr) -> RewriteResult {
        self.nodes += 1;
        if let Some((Expr::Ident(name), field)) = selection(&expr.expr)
            && !self.is_local(name)
        {
            self.selections.insert((name.clone(), field.to_owned()));
        }
        match expr.expr {
            Expr::Ident(name) => self.identifier(name),
            Expr::Select(select) => self.select(select),
            Expr::Call(call) => self.call(call),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
            Expr::Struct(literal) => self.object_literal(literal),
            Expr::List(mut list) => {
                for element in &mut list.elements {
                    *element = self.operand(take(element))?;
                }
                Ok(node(Expr::List(list)))
            }
            Expr::Map(mut map) => {
                for entry in &mut map.entries {
                    if let EntryExpr::MapEntry(entry) = &mut entry.expr {
                        entry.key = self.operand(take(&mut entry.key))?;
                        entry.value = self.operand(take(&mut entry.value))?;
                    }
                }
                Ok(node(Expr::Map(map)))
            }
            other => Ok(node(other)),
        }
    }

    /// Rewrites an expression whose value will be read or copied as a whole, so that it charges for its size.
    fn operand(&mut self, expr: IdedExpr) -> RewriteResult {
        let is_free = match &expr.expr {
            Expr::Literal(LiteralValue::String(text)) => text.inner().len() < 64,
            Expr::Literal(LiteralValue::Bytes(bytes)) => bytes.inner().len() < 64,
            // The elements of these have been charged for.
            Expr::List(_) | Expr::Map(_) | Expr::Struct(_) => true,
            Expr::Ident(name) => name == RESULT,
            _ => matches!(output(&expr), Output::Bool | Output::Number | Output::Null),
        };
        let expr = self.rewrite(expr)?;
        Ok(if is_free { expr } else { call("@copy", vec![expr]) })
    }

    fn identifier(&mut self, name: String) -> RewriteResult {
        if !self.is_local(&name) {
            let global = name.trim_start_matches('.');
            if self.environment.names.contains(&global) {
                self.names.insert(global.to_owned());
            } else if !TYPES.contains(&global) {
                return Err(self.undeclared(&name));
            }
        }
        Ok(node(Expr::Ident(name)))
    }

    fn select(&mut self, mut select: SelectExpr) -> RewriteResult {
        let is_variable = matches!(&select.operand.expr, Expr::Ident(name) if name == "variables");
        if is_variable && !self.is_local("variables") {
            let field = select.field;
            let Some(index) = self.environment.variables.iter().rposition(|name| *name == field) else {
                return Err(self.error(&field, &format!("undefined field '{field}'")));
            };
            if select.test {
                return Ok(boolean(true));
            }
            self.variables.insert(index);
            return Ok(call("@variable", vec![ident(&bindings::variable_name(index))]));
        }
        *select.operand = self.rewrite(take(&mut *select.operand))?;
        Ok(if select.test {
            call("@has", vec![*select.operand, string(select.field)])
        } else {
            node(Expr::Select(select))
        })
    }

    fn call(&mut self, mut expr: CallExpr) -> RewriteResult {
        if let Some(target) = &mut expr.target {
            if let Some(expansion) = macros::expand(&expr.func_name, target, &mut expr.args) {
                return self.rewrite(expansion);
            }
            if let Expr::Ident(namespace) = &target.expr {
                let qualified = format!("{namespace}.{}", expr.func_name);
                if !library::arities(&qualified, Style::Global).is_empty() {
                    expr.func_name = qualified;
                    expr.target = None;
                }
            }
        }
        self.check_function(&expr)?;
        // The leading arguments that are not copied, or that the function charges for itself.
        let free = match expr.func_name.as_str() {
            op::CONDITIONAL | op::LOGICAL_AND | op::LOGICAL_OR | op::LOGICAL_NOT | op::NOT_STRICTLY_FALSE => {
                3
            }
            op::EQUALS | op::NOT_EQUALS | op::IN => 2,
            op::INDEX | op::OPT_INDEX | op::OPT_SELECT => 1,
            _ => 0,
        };
        let has_dynamic_args = expr.args.iter().all(|arg| output(arg) == Output::Dynamic);
        if let Some(target) = &mut expr.target {
            **target = self.operand(take(&mut **target))?;
        }
        for (index, arg) in expr.args.iter_mut().enumerate() {
            *arg = if index < free {
                self.rewrite(take(arg))?
            } else {
                self.operand(take(arg))?
            };
        }
        let name = expr.func_name.clone();
        match name.as_str() {
            op::IN => return Ok(call("@contained", expr.args)),
            op::INDEX => expr.args[0] = call("@indexOperand", vec![take(&mut expr.args[0])]),
            op::OPT_INDEX | op::OPT_SELECT => {
                expr.args[0] = call("@optionalOperand", vec![take(&mut expr.args[0])]);
            }
            _ => {}
        }
        if name == "duration" || (has_dynamic_args && matches!(name.as_str(), op::ADD | op::SUBSTRACT)) {
            return Ok(call("@checkDuration", vec![node(Expr::Call(expr)), string(name)]));
        }
        expr.func_name = library::internal_name(&name).unwrap_or(name);
        Ok(macros::convert_text_arguments(expr))
    }

    fn check_function(&self, expr: &CallExpr) -> Result<(), CompileError> {
        let name = expr.func_name.as_str();
        let is_operator = name.contains(|c: char| !c.is_alphanumeric() && c != '_' && c != '.');
        if is_operator {
            return Ok(());
        }
        let (style, other_style) = match expr.target {
            Some(_) => (Style::Method, Style::Global),
            None => (Style::Global, Style::Method),
        };
        let arities = library::arities(name, style);
        if !arities.contains(&expr.args.len()) {
            if arities.is_empty() && library::arities(name, other_style).is_empty() {
                return Err(self.undeclared(name));
            }
            let count = expr.args.len();
            return Err(self.error(
                name,
                &format!("found no matching overload for '{name}' with {count} arguments"),
            ));
        }
        let pattern = expr
            .args
            .get(usize::from(style == Style::Global))
            .map(|arg| &arg.expr);
        if let ("matches" | "find" | "findAll", Some(Expr::Literal(LiteralValue::String(pattern)))) =
            (name, pattern)
        {
            library::regex::check(pattern.inner()).map_err(|message| self.error(name, &message))?;
        }
        Ok(())
    }

    fn comprehension(&mut self, mut expr: Box<ComprehensionExpr>) -> RewriteResult {
        let range = self.operand(take(&mut expr.iter_range))?;
        expr.accu_init = self.operand(take(&mut expr.accu_init))?;
        let outer_locals = self.locals.len();
        self.locals.push(expr.accu_var.clone());
        expr.result = self.operand(take(&mut expr.result))?;

        let outer_nodes = take(&mut self.nodes);
        self.locals.push(expr.iter_var.clone());
        self.locals.extend(expr.iter_var2.clone());
        expr.loop_step = self.rewrite(take(&mut expr.loop_step))?;
        self.locals.truncate(outer_locals);
        let body = int(cost(std::mem::replace(&mut self.nodes, outer_nodes)) as i64);

        // A constant condition must stay, or `map` and `filter` copy their result on each iteration. They
        // visit every element, so they are charged in advance.
        expr.iter_range = match &expr.loop_cond.expr {
            _ if expr.accu_var != RESULT => range,
            Expr::Literal(_) => call("@iterateAll", vec![range, body]),
            _ => {
                expr.loop_cond = call("@iterate", vec![take(&mut expr.loop_cond), body]);
                range
            }
        };
        Ok(node(Expr::Comprehension(expr)))
    }

    /// Turns `Object{a: 1}` into `{'a': 1}`.
    fn object_literal(&mut self, mut literal: StructExpr) -> RewriteResult {
        let name = literal.type_name.as_str();
        let is_patch = name == "JSONPatch";
        if !self.environment.object_literals || !(is_patch || name == "Object" || name.starts_with("Object."))
        {
            return Err(self.undeclared(name));
        }
        for entry in &mut literal.entries {
            if let EntryExpr::StructField(field) = &mut entry.expr {
                if is_patch && !["op", "path", "from", "value"].contains(&field.field.as_str()) {
                    return Err(self.error(&field.field, &format!("undefined field '{}'", field.field)));
                }
                let key = string(crate::unescape(&field.field).into_owned());
                let value = take(&mut field.value);
                let optional = field.optional;
                entry.expr = EntryExpr::MapEntry(MapEntryExpr { key, value, optional });
            }
        }
        self.rewrite(node(Expr::Map(MapExpr {
            entries: literal.entries,
        })))
    }
}

/// The type of a parsed expression, where the syntax alone decides it.
fn output(expr: &IdedExpr) -> Output {
    match &expr.expr {
        Expr::Literal(LiteralValue::Boolean(_)) => Output::Bool,
        Expr::Literal(LiteralValue::String(_)) => Output::String,
        Expr::Literal(LiteralValue::Null) => Output::Null,
        Expr::Literal(LiteralValue::Int(_) | LiteralValue::UInt(_) | LiteralValue::Double(_)) => {
            Output::Number
        }
        Expr::List(_) => Output::List,
        Expr::Map(_) | Expr::Struct(_) => Output::Map,
        Expr::Select(select) if select.test => Output::Bool,
        Expr::Comprehension(comprehension) => match &comprehension.result.expr {
            Expr::Ident(name) if name == RESULT => output(&comprehension.accu_init),
            _ => output(&comprehension.result),
        },
        Expr::Call(call) => match (call.func_name.as_str(), call.args.as_slice()) {
            (
                op::LOGICAL_AND | op::LOGICAL_OR | op::LOGICAL_NOT | op::EQUALS | op::NOT_EQUALS | op::IN,
                _,
            )
            | (op::LESS | op::LESS_EQUALS | op::GREATER | op::GREATER_EQUALS, _)
            | ("matches" | "contains" | "startsWith" | "endsWith" | "hasValue", _) => Output::Bool,
            ("size" | "int" | "uint" | "double", _) => Output::Number,
            ("string" | "format" | "join", _) => Output::String,
            (op::ADD, [left, _]) => output(left),
            (op::CONDITIONAL, [_, yes, no]) => Some(output(yes))
                .filter(|yes| *yes == output(no))
                .unwrap_or(Output::Dynamic),
            _ => Output::Dynamic,
        },
        _ => Output::Dynamic,
    }
}

/// The height of a rewritten expression.
fn height(expr: &IdedExpr) -> usize {
    let children: Vec<&IdedExpr> = match &expr.expr {
        Expr::Call(call) => call.args.iter().chain(call.target.as_deref()).collect(),
        Expr::Select(select) => vec![&select.operand],
        Expr::List(list) => list.elements.iter().collect(),
        Expr::Comprehension(c) => vec![&c.iter_range, &c.accu_init, &c.loop_cond, &c.loop_step, &c.result],
        Expr::Map(map) => {
            let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
                EntryExpr::MapEntry(entry) => Some([&entry.key, &entry.value]),
                EntryExpr::StructField(_) => None,
            });
            entries.flatten().collect()
        }
        _ => Vec::new(),
    };
    1 + children.into_iter().map(height).max().unwrap_or(0)
}
