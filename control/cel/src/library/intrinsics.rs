//! The functions that `rewrite` and `macros` insert.

use std::collections::HashMap;

use cel::ExecutionError;
use cel::common::types::{CelInt, CelList, CelMap, CelMapKey, CelOptional, Kind};
use cel::common::value::{CowVal, Val};

use super::opaque::Opaque;
use super::{Overload, global};
use crate::cost;
use crate::value::{
    Outcome, as_int, as_list, boolean, elements, equal, failure, get, kind, list, no_overload, position,
};

pub(super) const FUNCTIONS: &[Overload] = &[
    global("@copy", 1, |mut a| {
        cost::charge_copy(&*a[0])?;
        Ok(a.swap_remove(0))
    }),
    global("@iterate", 2, |mut a| {
        cost::charge_iteration(as_int(&*a[1])?.unsigned_abs())?;
        Ok(a.swap_remove(0))
    }),
    global("@iterateAll", 2, |mut a| {
        let count = *a[0].as_sizer().ok_or_else(no_overload)?.size().inner();
        cost::charge_iteration(count.saturating_mul(as_int(&*a[1])?).unsigned_abs())?;
        Ok(a.swap_remove(0))
    }),
    global("@variable", 1, |mut a| match a[0].downcast_ref::<Opaque>() {
        Some(Opaque::Error(message)) => Err(failure(message)),
        _ => Ok(a.swap_remove(0)),
    }),
    global("@equal", 2, |a| boolean(equal(&*a[0], &*a[1]))),
    global("@notEqual", 2, |a| boolean(!equal(&*a[0], &*a[1]))),
    global("@contained", 2, |a| {
        if kind(&*a[1]) == Kind::List {
            return boolean(position(&as_list(&*a[1])?, &*a[0])?.is_some());
        }
        cost::charge_copy(&*a[0])?;
        boolean(a[1].as_container().ok_or_else(no_overload)?.contains(&*a[0])?)
    }),
    global("@has", 2, has),
    global("@pairs", 1, pairs),
    global("@fromPairs", 1, from_pairs),
];

/// `has()`. As in cel-go, null and scalars have no fields; testing them is not an error.
fn has<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let operand = args[0]
        .downcast_ref::<CelOptional>()
        .map_or(Some(&*args[0]), CelOptional::option);
    match operand
        .filter(|operand| kind(*operand) == Kind::Map)
        .and_then(|map| map.as_container())
    {
        Some(map) => boolean(map.contains(&*args[1])?),
        None => boolean(false),
    }
}

/// The `[index, element]` pairs of a list, or the `[key, value]` pairs of a map.
fn pairs<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let mut pairs: Vec<Box<dyn Val + 'v>> = Vec::new();
    for (index, element) in elements(&*args[0])?.into_iter().enumerate() {
        cost::charge(1)?;
        let pair: Vec<Box<dyn Val + 'v>> = if kind(&*args[0]) == Kind::Map {
            vec![element.clone_as_boxed(), get(&*args[0], element)?.into_owned()]
        } else {
            vec![Box::new(CelInt::from(index as i64)), element.clone_as_boxed()]
        };
        pairs.push(Box::new(CelList::from(pair)));
    }
    list(pairs)
}

fn from_pairs<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    let mut map: HashMap<CelMapKey<'v>, Box<dyn Val + 'v>> = HashMap::new();
    for pair in as_list(&*args[0])? {
        let [key, value] = as_list(pair)?[..] else {
            return Err(no_overload());
        };
        let key: Result<CelMapKey<'v>, ExecutionError> = CowVal::Borrowed(key).try_into();
        if map.insert(key?, value.clone_as_boxed()).is_some() {
            return Err(failure("insert failed: key already exists"));
        }
    }
    Ok(CowVal::owned(CelMap::from(map)))
}
