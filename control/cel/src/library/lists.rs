//! Functions on lists and sets.

use std::cmp::Ordering;

use cel::ExecutionError;
use cel::common::types::{CelInt, CelOptional, Kind};
use cel::common::value::{CowVal, Val};

use super::{Overload, global, method};
use crate::cost;
use crate::value::{
    Outcome, as_int, as_list, boolean, failure, int, kind, list, no_overload, optional, position,
};

pub(super) const FUNCTIONS: &[Overload] = &[
    method("isSorted", 0, |a| {
        for pair in as_list(&*a[0])?.windows(2) {
            if compare(pair[0], pair[1])?.is_gt() {
                return boolean(false);
            }
        }
        boolean(true)
    }),
    method("min", 0, |a| extreme(&*a[0], Ordering::Less, "min")),
    method("max", 0, |a| extreme(&*a[0], Ordering::Greater, "max")),
    method("sum", 0, |a| sum(&*a[0])),
    method("first", 0, |a| {
        optional(as_list(&*a[0])?.first().map(|item| (**item).clone_as_boxed()))
    }),
    method("last", 0, |a| {
        optional(as_list(&*a[0])?.last().map(|item| (**item).clone_as_boxed()))
    }),
    method("distinct", 0, |a| {
        let mut distinct = Vec::new();
        for item in as_list(&*a[0])? {
            if position(&distinct, item)?.is_none() {
                distinct.push(item);
            }
        }
        list(distinct.into_iter().map(|item| item.clone_as_boxed()).collect())
    }),
    method("unwrapOpt", 0, |a| present(&*a[0])),
    global("optional.unwrap", 1, |a| present(&*a[0])),
    global("lists.range", 1, |a| range(as_int(&*a[0])?)),
    global("sets.contains", 2, |a| boolean(contains_all(&*a[0], &*a[1])?)),
    global("sets.equivalent", 2, |a| {
        boolean(contains_all(&*a[0], &*a[1])? && contains_all(&*a[1], &*a[0])?)
    }),
    global("sets.intersects", 2, |a| {
        let others = as_list(&*a[1])?;
        for item in as_list(&*a[0])? {
            if position(&others, item)?.is_some() {
                return boolean(true);
            }
        }
        boolean(false)
    }),
];

pub(super) fn compare(a: &dyn Val, b: &dyn Val) -> Result<Ordering, ExecutionError> {
    a.as_comparer().ok_or_else(no_overload)?.compare(b)
}

fn extreme<'b, 'v>(items: &(dyn Val + 'v), wanted: Ordering, name: &str) -> Outcome<'b, 'v> {
    let items = as_list(items)?;
    let mut best = *items
        .first()
        .ok_or_else(|| failure(format!("{name} called on empty list")))?;
    for item in items {
        if compare(item, best)? == wanted {
            best = item;
        }
    }
    Ok(CowVal::Owned(best.clone_as_boxed()))
}

fn sum<'b, 'v>(items: &(dyn Val + 'v)) -> Outcome<'b, 'v> {
    let mut total: Option<Box<dyn Val + 'v>> = None;
    for item in as_list(items)? {
        if !matches!(kind(item), Kind::Int | Kind::UInt | Kind::Double | Kind::Duration) {
            return Err(no_overload());
        }
        let next = match &total {
            Some(total) => total.as_adder().ok_or_else(no_overload)?.add(item)?.into_owned(),
            None => item.clone_as_boxed(),
        };
        super::intrinsics::check_duration(next.as_ref(), "sum")?;
        total = Some(next);
    }
    total.map_or_else(|| int(0), |total| Ok(CowVal::Owned(total)))
}

/// The values of those optionals that have one.
fn present<'b, 'v>(optionals: &(dyn Val + 'v)) -> Outcome<'b, 'v> {
    let mut values = Vec::new();
    for item in as_list(optionals)? {
        let item = item.downcast_ref::<CelOptional>().ok_or_else(no_overload)?;
        values.extend(item.option().map(|value| value.clone_as_boxed()));
    }
    list(values)
}

fn range<'b, 'v>(count: i64) -> Outcome<'b, 'v> {
    cost::charge(count.max(0).unsigned_abs())?;
    list(
        (0..count)
            .map(|index| Box::new(CelInt::from(index)) as Box<dyn Val + 'v>)
            .collect(),
    )
}

fn contains_all(set: &dyn Val, subset: &dyn Val) -> Result<bool, ExecutionError> {
    let set = as_list(set)?;
    for item in as_list(subset)? {
        if position(&set, item)?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}
