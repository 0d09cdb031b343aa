//! Infers the type of an expression, from the leaves up. Undeclared names are left to `rewrite`.

use cel::IdedExpr;
use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, LiteralValue, operators as op};

use super::{
    literals, schema, signatures,
    ty::{OPTIONAL, Type, tuple},
};
use crate::{CompileError, parse, unescape};

type InferenceResult<'a> = Result<Type<'a>, CompileError>;

pub(super) struct Checker<'a> {
    source: &'a str,
    /// The innermost comes last.
    variables: Vec<(&'a str, Type<'a>)>,
    /// Whether a literal may mix types, as it may inside a call of `format`.
    allows_mixing: bool,
}

impl<'a> Checker<'a> {
    pub fn new(source: &'a str, variables: Vec<(&'a str, Type<'a>)>) -> Self {
        Self {
            source,
            variables,
            allows_mixing: false,
        }
    }

    pub fn infer(&mut self, expr: &'a IdedExpr) -> InferenceResult<'a> {
        let outer = (self.variables.len(), self.allows_mixing);
        let inferred = match &expr.expr {
            Expr::Literal(literal) => literals::type_of(literal),
            Expr::Ident(name) => match self.variables.iter().rfind(|(known, _)| known == name) {
                Some((_, found)) => found.clone(),
                None => literals::type_name(name),
            },
            Expr::Select(select) => {
                let operand = self.infer(&select.operand)?;
                let field = self.field(&operand, &select.field)?;
                if select.test { Type::plain("bool") } else { field }
            }
            Expr::Call(call) => self.call(call)?,
            Expr::Comprehension(comprehension) => self.comprehension(comprehension)?,
            Expr::List(list) => {
                let mut items = Type::Unknown;
                for (index, element) in list.elements.iter().enumerate() {
                    let is_optional = list.optional_indices.binary_search(&index).is_ok();
                    items = self.element(&items, element, is_optional)?;
                }
                Type::generic("list", vec![items])
            }
            Expr::Map(map) => {
                let mut keys = Type::Unknown;
                let mut values = Type::Unknown;
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        keys = self.element(&keys, &entry.key, false)?;
                        values = self.element(&values, &entry.value, entry.optional)?;
                    }
                }
                Type::generic("map", vec![keys, values])
            }
            _ => Type::Unknown,
        };
        self.variables.truncate(outer.0);
        self.allows_mixing = outer.1;
        Ok(inferred)
    }

    fn error(&self, at: &str, message: &str) -> CompileError {
        parse::error_at(self.source, at, message)
    }

    fn mismatch(&self, expected: &Type<'_>, found: &Type<'_>) -> CompileError {
        self.error(
            self.source,
            &format!("expected type '{expected}' but found '{found}'"),
        )
    }

    /// Returns the type of a literal's elements, given that of the `earlier` ones.
    fn element(&mut self, earlier: &Type<'a>, expr: &'a IdedExpr, is_optional: bool) -> InferenceResult<'a> {
        let found = self.infer(expr)?;
        let found = match found.parts() {
            (OPTIONAL, [inner]) if is_optional => inner,
            (name, _) if is_optional && name != "dyn" => {
                return Err(self.mismatch(&found.clone().optional(), &found));
            }
            _ => &found,
        };
        let mixed = self.allows_mixing.then_some(Type::Dyn);
        earlier
            .same(found)
            .or(mixed)
            .ok_or_else(|| self.mismatch(earlier, found))
    }

    fn field(&self, operand: &Type<'a>, name: &str) -> InferenceResult<'a> {
        match (operand, operand.parts()) {
            (_, (OPTIONAL, [inner])) => self.optional_field(inner, name),
            (_, ("dyn", _)) => Ok(operand.clone()),
            (_, ("map", [_, values])) => Ok(values.clone()),
            (&Type::Object { schema, is_resource }, _) => {
                schema::property(schema, is_resource, &unescape(name))
                    .ok_or_else(|| self.error(name, &format!("undefined field '{name}'")))
            }
            _ => Err(self.error(
                name,
                &format!("type '{operand}' does not support field selection"),
            )),
        }
    }

    /// Returns the type of `operand.?name`, which is optional only once, even if the operand is optional.
    fn optional_field(&self, operand: &Type<'a>, name: &str) -> InferenceResult<'a> {
        match operand.parts() {
            (OPTIONAL, [inner]) => self.optional_field(inner, name),
            _ => Ok(self.field(operand, name)?.optional()),
        }
    }

    /// Returns the types of the indexes or keys, and of the values.
    fn entries(&self, range: &Type<'a>) -> Result<[Type<'a>; 2], CompileError> {
        match range.parts() {
            ("list", [items]) => Ok([Type::plain("int"), items.clone()]),
            ("map", [keys, values]) => Ok([keys.clone(), values.clone()]),
            ("dyn", _) => Ok([range.clone(), range.clone()]),
            _ => {
                let why = "cannot be range of a comprehension (must be list, map, or dynamic)";
                Err(self.error(self.source, &format!("expression of type '{range}' {why}")))
            }
        }
    }

    fn comprehension(&mut self, expr: &'a ComprehensionExpr) -> InferenceResult<'a> {
        let range = self.infer(&expr.iter_range)?;
        let [key, value] = self.entries(&range)?;
        let item = if range.parts().0 == "map" { key } else { value };
        let initial = self.infer(&expr.accu_init)?;
        self.variables.push((&expr.accu_var, initial));
        self.variables.push((&expr.iter_var, item));
        let accumulated = self.infer(&expr.loop_step)?;
        self.variables.push((&expr.accu_var, accumulated));
        self.infer(&expr.result)
    }

    /// Declares the variables of a method that is a macro.
    fn declare(&mut self, call: &'a CallExpr, target: &Type<'a>) -> Result<(), CompileError> {
        let types = match call.func_name.as_str() {
            "all" | "exists" | "existsOne" | "exists_one" | "transformList" | "transformMap"
            | "transformMapEntry" => self.entries(target)?.to_vec(),
            "optMap" | "optFlatMap" | "sortBy" => {
                vec![target.parts().1.first().cloned().unwrap_or(Type::Unknown)]
            }
            _ => Vec::new(),
        };
        for (argument, found) in call.args.iter().zip(types) {
            if let Expr::Ident(name) = &argument.expr {
                self.variables.push((name, found));
            }
        }
        Ok(())
    }

    fn infer_all(&mut self, exprs: &'a [IdedExpr]) -> Result<Vec<Type<'a>>, CompileError> {
        exprs.iter().map(|expr| self.infer(expr)).collect()
    }

    fn call(&mut self, call: &'a CallExpr) -> InferenceResult<'a> {
        let name = call.func_name.as_str();
        self.allows_mixing |= name == "format";
        let target = call.target.as_deref().map(|target| &target.expr);
        match (name, target, call.args.last().map(|last| &last.expr)) {
            (op::LOGICAL_AND | op::LOGICAL_OR, ..) => {
                let expected = Type::plain("bool");
                let operands = self.infer_all(&call.args)?;
                match operands.iter().find(|found| expected.join(found).is_none()) {
                    Some(found) => Err(self.mismatch(&expected, found)),
                    None => Ok(expected),
                }
            }
            (op::OPT_SELECT, _, Some(Expr::Literal(LiteralValue::String(field)))) => {
                let operand = self.infer(&call.args[0])?;
                self.optional_field(&operand, field.inner())
            }
            ("format", Some(Expr::Literal(LiteralValue::String(format))), Some(Expr::List(list))) => {
                literals::check_format(format.inner(), &self.infer_all(&list.elements)?)
                    .map_err(|error| self.error(name, &error.to_string()))?;
                Ok(Type::plain("string"))
            }
            (_, None, Some(Expr::Literal(LiteralValue::String(text))))
                if !literals::is_valid_argument(name, text.inner()) =>
            {
                Err(self.error(name, &format!("invalid {name} argument")))
            }
            _ => self.overloaded(call),
        }
    }

    fn overloaded(&mut self, call: &'a CallExpr) -> InferenceResult<'a> {
        let mut name = call.func_name.clone();
        let mut arguments = Vec::new();
        if let Some(target) = &call.target {
            name.insert(0, '.');
            match &target.expr {
                Expr::Ident(namespace) if signatures::is_declared(&format!("{namespace}{name}")) => {
                    name.insert_str(0, namespace)
                }
                _ => {
                    arguments.push(self.infer(target)?);
                    self.declare(call, &arguments[0])?;
                }
            }
        }
        arguments.extend(self.infer_all(&call.args)?);
        signatures::resolve(&name, &arguments).ok_or_else(|| {
            let (name, types) = match (name.strip_prefix('.'), arguments.split_first()) {
                (Some(method), Some((target, rest))) => (method, format!("{target}.{}", tuple(rest))),
                _ => (name.as_str(), tuple(&arguments)),
            };
            let message = format!("found no matching overload for '{name}' applied to '{types}'");
            self.error(name.trim_matches(['_', '@']), &message)
        })
    }
}
