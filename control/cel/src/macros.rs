//! Builds syntax trees, and expands the macros of Kubernetes' environment that the parser does not know.

use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, ListExpr, LiteralValue, MapExpr, operators};

/// The accumulator of a comprehension. Names that start with `@` cannot be written in an expression.
pub(crate) const RESULT: &str = "@result";

pub(crate) fn node(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}

pub(crate) fn ident(name: &str) -> IdedExpr {
    node(Expr::Ident(name.to_owned()))
}

pub(crate) fn int(value: i64) -> IdedExpr {
    node(Expr::Literal(LiteralValue::Int(value.into())))
}

pub(crate) fn boolean(value: bool) -> IdedExpr {
    node(Expr::Literal(LiteralValue::Boolean(value.into())))
}

pub(crate) fn string(value: String) -> IdedExpr {
    node(Expr::Literal(LiteralValue::String(value.into())))
}

pub(crate) fn call(name: &str, args: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::Call(CallExpr {
        func_name: name.to_owned(),
        target: None,
        args,
    }))
}

fn method(target: IdedExpr, name: &str, args: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::Call(CallExpr {
        func_name: name.to_owned(),
        target: Some(Box::new(target)),
        args,
    }))
}

fn list(elements: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::List(ListExpr::new(elements)))
}

/// Evaluates `body` with `name` bound to `value`: a comprehension that does not iterate.
fn bind(name: &str, value: IdedExpr, body: IdedExpr) -> IdedExpr {
    node(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: list(Vec::new()),
        iter_var: "@unused".to_owned(),
        iter_var2: None,
        accu_var: name.to_owned(),
        accu_init: value,
        loop_cond: boolean(false),
        loop_step: boolean(false),
        result: body,
    })))
}

/// The variables of a comprehension: an element or a key, or else an index or a key and its value.
type Variables = (String, Option<String>);

/// A comprehension over `range` that yields its accumulator.
fn fold(
    range: IdedExpr,
    variables: Variables,
    init: IdedExpr,
    condition: IdedExpr,
    step: IdedExpr,
) -> IdedExpr {
    node(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: range,
        iter_var: variables.0,
        iter_var2: variables.1,
        accu_var: RESULT.to_owned(),
        accu_init: init,
        loop_cond: condition,
        loop_step: step,
        result: ident(RESULT),
    })))
}

/// A comprehension that adds to an empty list or map, in the shape that the interpreter runs in place.
fn accumulate(
    range: IdedExpr,
    variables: Variables,
    filter: Option<IdedExpr>,
    empty: IdedExpr,
    mut step: IdedExpr,
) -> IdedExpr {
    if let Some(filter) = filter {
        step = call(operators::CONDITIONAL, vec![filter, step, ident(RESULT)]);
    }
    fold(range, variables, empty, boolean(true), step)
}

fn append(value: IdedExpr) -> IdedExpr {
    call(operators::ADD, vec![ident(RESULT), list(vec![value])])
}

/// Passes the arguments of `string` and `format` through `library::text`. Other calls stay as they are.
pub(crate) fn convert_text_arguments(mut expr: CallExpr) -> IdedExpr {
    const FORMAT: &str = "@format";
    match (expr.func_name.as_str(), &mut expr.target) {
        ("string", None) => call("string", vec![call("@stringArgument", expr.args)]),
        ("format", Some(target)) => {
            expr.args.insert(0, ident(FORMAT));
            let body = method(ident(FORMAT), "format", vec![call("@formatArguments", expr.args)]);
            bind(FORMAT, std::mem::take(&mut **target), body)
        }
        _ => node(Expr::Call(expr)),
    }
}

fn name_of(expr: &IdedExpr) -> Option<String> {
    match &expr.expr {
        Expr::Ident(name) => Some(name.clone()),
        _ => None,
    }
}

/// Expands a method call that is a macro. Takes the target and arguments only if it returns the expansion.
pub(crate) fn expand(name: &str, target: &mut IdedExpr, args: &mut Vec<IdedExpr>) -> Option<IdedExpr> {
    const TARGET: &str = "@target";
    let if_present = |present, absent| {
        let has_value = method(ident(TARGET), "hasValue", Vec::new());
        call(operators::CONDITIONAL, vec![has_value, present, absent])
    };
    let value = || method(ident(TARGET), "value", Vec::new());
    let body = match (name, args.len()) {
        ("all" | "exists" | "exists_one" | "existsOne", 3)
        | ("transformList" | "transformMap" | "transformMapEntry", 3 | 4) => {
            return two_variables(name, target, args);
        }
        // The alternative is evaluated only if it is needed.
        ("orValue", 1) if !matches!(args[0].expr, Expr::Literal(_)) => if_present(value(), args.pop()?),
        ("or", 1) => if_present(ident(TARGET), args.pop()?),
        ("optMap" | "optFlatMap", 2) => {
            let item = name_of(&args[0])?;
            let mut mapped = bind(&item, value(), args.pop()?);
            if name == "optMap" {
                mapped = call("optional.of", vec![mapped]);
            }
            if_present(mapped, call("optional.none", Vec::new()))
        }
        ("sortBy", 2) => {
            let item = name_of(&args[0])?;
            let keys = accumulate(
                ident(TARGET),
                (item, None),
                None,
                list(Vec::new()),
                append(args.pop()?),
            );
            method(ident(TARGET), "@sortByAssociatedKeys", vec![keys])
        }
        _ => return None,
    };
    Some(bind(TARGET, std::mem::take(target), body))
}

/// Expands a comprehension with two variables. The `cel` crate's parser could do that, but the type checker
/// needs the call as it was written.
fn two_variables(name: &str, target: &mut IdedExpr, args: &mut Vec<IdedExpr>) -> Option<IdedExpr> {
    const INSERT: &str = "cel.@mapInsert";
    let first = name_of(&args[0])?;
    let second = name_of(&args[1])?;
    if first == second {
        return None;
    }
    let key = ident(&first);
    let variables = (first, Some(second));
    let body = args.pop()?;
    let filter = args.drain(2..).next();
    let range = std::mem::take(target);
    let undecided = |result| call(operators::NOT_STRICTLY_FALSE, vec![result]);
    let empty_map = node(Expr::Map(MapExpr::default()));
    let (empty, step) = match name {
        "all" => {
            let step = call(operators::LOGICAL_AND, vec![ident(RESULT), body]);
            return Some(fold(
                range,
                variables,
                boolean(true),
                undecided(ident(RESULT)),
                step,
            ));
        }
        "exists" => {
            let step = call(operators::LOGICAL_OR, vec![ident(RESULT), body]);
            let condition = undecided(call(operators::LOGICAL_NOT, vec![ident(RESULT)]));
            return Some(fold(range, variables, boolean(false), condition, step));
        }
        "transformList" => (list(Vec::new()), append(body)),
        "transformMap" => (empty_map, call(INSERT, vec![ident(RESULT), key, body])),
        "transformMapEntry" => (empty_map, call(INSERT, vec![ident(RESULT), body])),
        _ => {
            let matches = accumulate(
                range,
                variables,
                Some(body),
                list(Vec::new()),
                append(boolean(true)),
            );
            return Some(call(operators::EQUALS, vec![call("size", vec![matches]), int(1)]));
        }
    };
    Some(accumulate(range, variables, filter, empty, step))
}
