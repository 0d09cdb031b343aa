//! The functions of Kubernetes' CEL environment.
//!
//! Those defined here accept any argument types. Some replace functions of the `cel` crate whose work the
//! size of their arguments does not bound, or whose result differs from Kubernetes'. That crate refuses
//! overloads that overlap, so `rewrite` calls all of ours by an [`internal_name`].

pub(crate) mod authorizer;
pub(crate) mod formats;
mod intrinsics;
mod lists;
mod network;
pub(crate) mod opaque;
mod quantities;
pub(crate) mod regex;
mod strings;
pub(crate) mod text;

use std::collections::HashMap;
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
        network::FUNCTIONS,
        quantities::FUNCTIONS,
        regex::FUNCTIONS,
        strings::FUNCTIONS,
        text::FUNCTIONS,
    ];
    tables.into_iter().flatten()
}

/// Returns the name under which a function is registered, if it is defined here. It starts with `@`.
pub(crate) fn internal_name(name: &str) -> Option<String> {
    let is_defined = overloads().any(|overload| overload.name == name);
    is_defined.then(|| format!("@{}", name.trim_start_matches('@')))
}

/// The `cel` crate's functions, which it does not list: names, call styles, and numbers of arguments.
const PROVIDED: [(&str, Style, &[usize]); 8] = [
    (
        "bool bytes double duration dyn int size string timestamp type uint",
        Style::Global,
        &[1],
    ),
    (
        "optional.of optional.ofNonZeroValue strings.quote",
        Style::Global,
        &[1],
    ),
    ("optional.none", Style::Global, &[0]),
    (
        "size hasValue value lowerAscii upperAscii trim reverse sort",
        Style::Method,
        &[0],
    ),
    (
        "contains startsWith endsWith charAt format orValue",
        Style::Method,
        &[1],
    ),
    ("substring", Style::Method, &[1, 2]),
    ("slice", Style::Method, &[2]),
    (
        "flatten getFullYear getMonth getDayOfYear getDayOfMonth getDate getDayOfWeek getHours getMinutes getSeconds \
         getMilliseconds",
        Style::Method,
        &[0, 1],
    ),
];

/// The numbers of arguments that a function or method accepts. Empty if there is none of this name.
pub(crate) fn arities(name: &str, style: Style) -> &'static [usize] {
    static ARITIES: LazyLock<HashMap<&str, [Vec<usize>; 2]>> = LazyLock::new(|| {
        let mut arities = HashMap::<_, [Vec<usize>; 2]>::new();
        for overload in overloads() {
            arities.entry(overload.name).or_default()[overload.style as usize].push(overload.arity);
        }
        for (names, style, counts) in PROVIDED {
            for name in names.split(' ') {
                arities.entry(name).or_default()[style as usize].extend(counts);
            }
        }
        arities
    });
    ARITIES
        .get(name)
        .map_or(&[][..], |styles| styles[style as usize].as_slice())
}

/// The interpreter's environment, shared by all evaluations.
pub(crate) fn environment() -> Arc<Env> {
    static ENVIRONMENT: LazyLock<Arc<Env>> =
        LazyLock::new(|| Arc::new(build().expect("no two overloads have the same signature")));
    Arc::clone(&ENVIRONMENT)
}

fn build() -> Result<Env, DeclarationError> {
    let mut env = Env::default();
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
    env.add_overload(
        "string",
        "ip_to_string",
        vec![opaque::IP.to_owned()],
        network::to_string,
    )?;
    env.add_overload(
        "string",
        "cidr_to_string",
        vec![opaque::CIDR.to_owned()],
        network::to_string,
    )?;
    let mut env = env.with_stdlib();
    env.add_type(opaque::IP.to_owned())?;
    env.add_type(opaque::CIDR.to_owned())?;
    env.add_extension(cel::extensions::strings)?;
    env.add_extension(cel::extensions::lists)?;
    Ok(env)
}
