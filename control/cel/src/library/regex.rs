//! Regular expressions in Go's syntax, compiled on first use and cached.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use cel::ExecutionError;
use cel::common::value::CowVal;
use parking_lot::RwLock;

use super::{Overload, global, method};
use crate::cost;
use crate::pattern::Pattern;
use crate::value::{Outcome, as_str, boolean, failure, string, strings};

/// The sizes that a compiled expression is tried at, each with its weight in cost and in the cache.
const SIZES: [(usize, u64); 3] = [(32 << 10, 1), (256 << 10, 8), (4 << 20, 128)];
/// The cost of compiling an expression of weight one.
const COMPILE_COST: u64 = 500;
/// The total weight at which the cache is emptied.
const CACHE_WEIGHT: u64 = 1024;

pub(super) const FUNCTIONS: &[Overload] = &[
    method("matches", 1, matches),
    global("matches", 2, matches),
    method("find", 1, |a| {
        let text = as_str(&*a[0])?;
        string(compiled(as_str(&*a[1])?, text)?.with_matches(text, |found| found.next().unwrap_or_default()))
    }),
    method("findAll", 1, find_all),
    method("findAll", 2, find_all),
];

fn matches<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let text = as_str(&*args[0])?;
    boolean(compiled(as_str(&*args[1])?, text)?.is_match(text))
}

fn find_all<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let text = as_str(&*args[0])?;
    let regex = compiled(as_str(&*args[1])?, text)?;
    let limit = super::strings::limit(args.get(2))?;
    // Each search may scan the rest of the text, which only the timeout can bound.
    regex.with_matches(text, |found| {
        strings(
            found
                .take(limit)
                .take_while(|_| cost::charge_iteration(1).is_ok()),
        )
    })
}

#[derive(Default)]
struct Cache {
    entries: HashMap<String, (Arc<Pattern>, u64)>,
    weight: u64,
}

/// Compiles `pattern` or finds it in the cache, and charges for a search of `text`.
pub(super) fn compiled(pattern: &str, text: &str) -> Result<Arc<Pattern>, ExecutionError> {
    static CACHE: LazyLock<RwLock<Cache>> = LazyLock::new(RwLock::default);
    let cached = CACHE.read().entries.get(pattern).cloned();
    let (regex, weight) = match cached {
        Some(entry) => entry,
        None => {
            let entry = compile(pattern)?;
            let mut cache = CACHE.write();
            if cache.weight > CACHE_WEIGHT {
                *cache = Cache::default();
            }
            cache.weight += entry.1 + pattern.len() as u64 / 1024;
            cache.entries.insert(pattern.to_owned(), entry.clone());
            entry
        }
    };
    cost::charge_bytes((text.len() + 1).saturating_mul((pattern.len() / 4 + 1).max(weight as usize * 4)))?;
    Ok(regex)
}

fn compile(pattern: &str) -> Result<(Arc<Pattern>, u64), ExecutionError> {
    cost::charge(pattern.len() as u64 * 8)?;
    check(pattern).map_err(failure)?;
    for (size, weight) in SIZES {
        cost::charge(COMPILE_COST * weight)?;
        if let Ok(regex) = Pattern::new(pattern, size) {
            return Ok((Arc::new(regex), weight));
        }
    }
    Err(failure("error parsing regexp: expression too large"))
}

/// Checks the syntax of a pattern.
pub(crate) fn check(pattern: &str) -> Result<(), String> {
    crate::pattern::check(pattern).map_err(|why| format!("error parsing regexp: {why}: `{pattern}`"))
}
