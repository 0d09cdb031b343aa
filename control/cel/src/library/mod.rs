//! The functions of Kubernetes' CEL environment.
//!
//! Those defined here accept any argument types. Some replace functions of the `cel` crate whose work the
//! size of their arguments does not bound, or whose result differs from Kubernetes'. That crate refuses
//! overloads that overlap, so `rewrite` calls all of ours by an [`internal_name`].

pub(crate) mod authorizer;
pub(crate) mod formats;
mod intrinsics;
mod lists;
pub(crate) mod opaque;
mod quantities;
pub(crate) mod regex;
mod strings;
pub(crate) mod text;
mod urls;

use std::sync::{Arc, LazyLock};

use cel::common::functions::Function;
use cel::common::types::DYN_TYPE;
use cel::{DeclarationError, Env};

/// Whether a function is called as `f(x)` or as `x.f()`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    Global,
    Method,
}

/// A function or method with a given number of arguments, not counting a method's target.
struct Overload {
    name: &'static str,
    style: Style,
    arity: usize,
    function: Function,
}

const fn global(name: &'static str, arity: usize, function: Function) -> Overload {
    Overload {
        name,
        style: Style::Global,
        arity,
        function,
    }
}

const fn method(name: &'static str, arity: usize, function: Function) -> Overload {
    Overload {
        name,
        style: Style::Method,
        arity,
        function,
    }
}

fn overloads() -> impl Iterator<Item = &'static Overload> {
    let tables = [
        authorizer::FUNCTIONS,
        formats::FUNCTIONS,
        intrinsics::FUNCTIONS,
        lists::FUNCTIONS,
        quantities::FUNCTIONS,
        regex::FUNCTIONS,
        strings::FUNCTIONS,
        text::FUNCTIONS,
        urls::FUNCTIONS,
    ];
    tables.into_iter().flatten()
}

/// Returns the name under which a function is registered, if it is defined here. It starts with `@`.
pub(crate) fn internal_name(name: &str) -> Option<String> {
    let is_defined = overloads().any(|overload| overload.name == name);
    is_defined.then(|| format!("@{}", name.trim_start_matches('@')))
}

/// The numbers of arguments that a function or method accepts. Empty if there is none of this name.
pub(crate) fn arities(name: &str, style: Style) -> Vec<usize> {
    // This is the only function of the `cel` crate's extensions that Kubernetes lacks.
    if name == "isMask" {
        return Vec::new();
    }
    let is_method = style == Style::Method;
    let environment = environment();
    let function = environment.function(internal_name(name).as_deref().unwrap_or(name));
    let overloads = function.into_iter().flat_map(|function| function.overloads());
    overloads
        .filter(|overload| overload.is_member_function() == is_method)
        .map(|overload| overload.arg_types().len() - usize::from(is_method))
        .collect()
}

/// The interpreter's environment, shared by all evaluations.
pub(crate) fn environment() -> Arc<Env> {
    static ENVIRONMENT: LazyLock<Arc<Env>> =
        LazyLock::new(|| Arc::new(build().expect("no two overloads have the same signature")));
    Arc::clone(&ENVIRONMENT)
}

fn build() -> Result<Env, DeclarationError> {
    let mut env = Env::stdlib();
    for &Overload {
        name,
        style,
        arity,
        function,
    } in overloads()
    {
        let name = &internal_name(name).expect("the function is defined here");
        let is_method = style == Style::Method;
        let id = format!("kubernetes_{name}_{is_method}_{arity}");
        let args: Vec<_> = (0..arity).map(|_| DYN_TYPE).collect();
        if is_method {
            env.add_member_overload(name, &id, DYN_TYPE, args, function)?;
        } else {
            env.add_overload(name, &id, args, function)?;
        }
    }
    env.add_extension(cel::extensions::network)?;
    env.add_extension(cel::extensions::strings)?;
    env.add_extension(cel::extensions::lists)?;
    Ok(env)
}
