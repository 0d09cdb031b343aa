//! Finds the overloads in `signatures.txt` that fit the arguments of a call.

use std::{collections::HashMap, sync::LazyLock};

use super::ty::Type;

/// The types of an overload's parameters, followed by the type of its result.
type Signature = Vec<Type<'static>>;

static SIGNATURES: LazyLock<HashMap<&str, Vec<Signature>>> = LazyLock::new(|| {
    let mut table = HashMap::<_, Vec<_>>::new();
    let lines = include_str!("signatures.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    for (names, rest) in lines.filter_map(|line| line.split_once(" : ")) {
        let (types, choices) = rest.split_once(" : ").unwrap_or((rest, ""));
        let signature = |choice| {
            types
                .split(' ')
                .map(|text| parse(text, choice))
                .collect::<Signature>()
        };
        for name in names.split(' ') {
            table
                .entry(name)
                .or_default()
                .extend(choices.split(' ').map(signature));
        }
    }
    table
});

/// Parses a type, with `choice` in place of `T`.
fn parse(text: &'static str, choice: &'static str) -> Type<'static> {
    match text.strip_suffix(')').and_then(|text| text.split_once('(')) {
        Some(("map", both)) => Type::Named(
            "map",
            both.splitn(2, ',').map(|text| parse(text, choice)).collect(),
        ),
        Some((name, inner)) => Type::Named(name, vec![parse(inner, choice)]),
        None if text == "T" => parse(choice, ""),
        None if text == "dyn" => Type::Dyn,
        None => Type::plain(text),
    }
}

pub(super) fn is_declared(name: &str) -> bool {
    SIGNATURES.contains_key(name)
}

/// Returns the result type of a call, or `None` if no overload fits. A method's name has a leading dot, and
/// its target is the first argument.
pub(super) fn resolve<'a>(name: &str, arguments: &[Type<'a>]) -> Option<Type<'a>> {
    let Some(overloads) = SIGNATURES.get(name) else {
        return Some(Type::Unknown);
    };
    let results = overloads.iter().filter_map(|signature| {
        let (result, parameters) = signature.split_last()?;
        let mut bound = TypeBindings {
            a: Type::Unknown,
            b: Type::Unknown,
        };
        bound.bind_all(parameters, arguments)?;
        Some(bound.substitute(result))
    });
    results.reduce(|first, next| match first.same(&next) {
        Some(both) if !first.has_unknown() && !next.has_unknown() => both,
        _ if arguments.iter().any(Type::has_unknown) => Type::Unknown,
        _ => Type::Dyn,
    })
}

/// The types that `A` and `B` stand for in one call.
struct TypeBindings<'a> {
    a: Type<'a>,
    b: Type<'a>,
}

impl<'a> TypeBindings<'a> {
    fn bind_all(&mut self, parameters: &[Type<'a>], arguments: &[Type<'a>]) -> Option<()> {
        if parameters.len() != arguments.len() {
            return None;
        }
        for (parameter, argument) in parameters.iter().zip(arguments) {
            match (parameter.parts(), argument.parts()) {
                (("A", _), _) => self.a = self.a.join(argument)?,
                (("B", _), _) => self.b = self.b.join(argument)?,
                ((name, wanted), (other, given)) if name == other => self.bind_all(wanted, given)?,
                _ if parameter.join(argument).is_none() => return None,
                _ => {}
            }
        }
        Some(())
    }

    fn substitute(&self, result: &Type<'a>) -> Type<'a> {
        match result.parts() {
            ("A", _) => self.a.clone(),
            ("B", _) => self.b.clone(),
            (_, []) => result.clone(),
            (name, inner) => Type::generic(name, inner.iter().map(|each| self.substitute(each)).collect()),
        }
    }
}
