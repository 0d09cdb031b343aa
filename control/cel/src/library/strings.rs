//! The string functions whose work or result can exceed the size of their arguments. Indexes count code
//! points.

use cel::ExecutionError;
use cel::common::types::Kind;
use cel::common::value::CowVal;

use super::{Overload, global, method};
use crate::cost;
use crate::value::{Outcome, as_int, as_list, as_str, failure, int, kind, position, string, strings};

pub(super) const FUNCTIONS: &[Overload] = &[
    method("indexOf", 1, |a| index_of(&a, Occurrence::First)),
    method("indexOf", 2, |a| index_of(&a, Occurrence::First)),
    method("lastIndexOf", 1, |a| index_of(&a, Occurrence::Last)),
    method("lastIndexOf", 2, |a| index_of(&a, Occurrence::Last)),
    method("replace", 2, replace),
    method("replace", 3, replace),
    method("split", 1, split),
    method("split", 2, split),
    method("join", 0, join),
    method("join", 1, join),
    global("jsonpatch.escapeKey", 1, |a| {
        string(as_str(&*a[0])?.replace('~', "~0").replace('/', "~1"))
    }),
];

/// An optional last argument that limits a number of results. A negative one sets no limit.
pub(super) fn limit(arg: Option<&CowVal<'_, '_>>) -> Result<usize, ExecutionError> {
    let count = arg.map_or(Ok(-1), |count| as_int(&**count))?;
    Ok(usize::try_from(count).unwrap_or(usize::MAX))
}

enum Occurrence {
    First,
    Last,
}

/// `indexOf` and `lastIndexOf`, of a string or a list.
fn index_of<'b, 'v>(args: &[CowVal<'b, 'v>], occurrence: Occurrence) -> Outcome<'b, 'v> {
    let last = matches!(occurrence, Occurrence::Last);
    let index = |found: Option<usize>| found.map_or_else(|| int(-1), int);
    if kind(&*args[0]) == Kind::List && args.len() == 2 {
        let mut items = as_list(&*args[0])?;
        if last {
            items.reverse();
        }
        let found = position(&items, &*args[1])?;
        return index(found.map(|found| if last { items.len() - 1 - found } else { found }));
    }
    let text = as_str(&*args[0])?;
    let wanted = as_str(&*args[1])?;
    let start = match args.get(2) {
        Some(offset) => {
            let offset = as_int(&**offset)?;
            if wanted.is_empty() {
                return int(offset);
            }
            let offset =
                usize::try_from(offset).map_err(|_| failure(format!("index out of range: {offset}")))?;
            let Some((start, _)) = text.char_indices().nth(offset) else {
                return index(None);
            };
            start
        }
        None if last => text.len(),
        None => 0,
    };
    let found = if last {
        text[..text.floor_char_boundary(start + wanted.len())].rfind(wanted)
    } else {
        text[start..].find(wanted).map(|at| start + at)
    };
    index(found.map(|at| text[..at].chars().count()))
}

fn replace<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let text = as_str(&*args[0])?;
    let from = as_str(&*args[1])?;
    let to = as_str(&*args[2])?;
    let count = text.matches(from).take(limit(args.get(3))?).count();
    cost::charge_bytes(count.saturating_mul(to.len() + 1))?;
    string(text.replacen(from, to, count))
}

fn split<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let text = as_str(&*args[0])?;
    let separator = as_str(&*args[1])?;
    let limit = limit(args.get(2))?;
    if !separator.is_empty() {
        return strings(text.splitn(limit, separator));
    }
    let characters = text.char_indices().take(limit).enumerate();
    strings(characters.map(|(index, (at, c))| {
        if index + 1 == limit {
            &text[at..]
        } else {
            &text[at..at + c.len_utf8()]
        }
    }))
}

fn join<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let separator = args.get(1).map_or(Ok(""), |separator| as_str(&**separator))?;
    let parts = as_list(&*args[0])?
        .into_iter()
        .map(as_str)
        .collect::<Result<Vec<_>, _>>()?;
    cost::charge_bytes(parts.len().saturating_mul(separator.len()))?;
    string(parts.join(separator))
}
