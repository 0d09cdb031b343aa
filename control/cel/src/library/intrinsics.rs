//! The functions that `rewrite` and `macros` insert.

use cel::ExecutionError;
use cel::common::ast::operators as op;
use cel::common::types::{CelDuration, CelOptional, Kind};
use cel::common::value::{CowVal, Val};

use super::lists::compare;
use super::opaque::Opaque;
use super::{Overload, global};
use crate::cost;
use crate::value::{
    Outcome, as_int, as_list, as_str, boolean, equal, failure, kind, no_overload, optional, position,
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
    global(op::EQUALS, 2, |a| boolean(equal(&*a[0], &*a[1]))),
    global(op::NOT_EQUALS, 2, |a| boolean(!equal(&*a[0], &*a[1]))),
    // Kubernetes fails to order a NaN, where the `cel` crate answers `false`.
    global(op::LESS, 2, |a| boolean(compare(&*a[0], &*a[1])?.is_lt())),
    global(op::LESS_EQUALS, 2, |a| boolean(compare(&*a[0], &*a[1])?.is_le())),
    global(op::GREATER, 2, |a| boolean(compare(&*a[0], &*a[1])?.is_gt())),
    global(op::GREATER_EQUALS, 2, |a| {
        boolean(compare(&*a[0], &*a[1])?.is_ge())
    }),
    global("@checkDuration", 2, |mut a| {
        check_duration(&*a[0], as_str(&*a[1])?)?;
        Ok(a.swap_remove(0))
    }),
    global("@optionalOperand", 1, none_if_scalar),
    global("@indexOperand", 1, |mut a| {
        if a[0].downcast_ref::<CelOptional>().is_some() {
            return none_if_scalar(a);
        }
        Ok(a.swap_remove(0))
    }),
    global("@contained", 2, |a| {
        if kind(&*a[1]) == Kind::List {
            return boolean(position(&as_list(&*a[1])?, &*a[0])?.is_some());
        }
        cost::charge_copy(&*a[0])?;
        boolean(a[1].as_container().ok_or_else(no_overload)?.contains(&*a[0])?)
    }),
    global("@has", 2, has),
];

/// Fails if `function` has returned a duration beyond Kubernetes' range of 64 bits of nanoseconds. The `cel`
/// crate's range is wider.
pub(super) fn check_duration(value: &dyn Val, function: &str) -> Result<(), ExecutionError> {
    let duration = value.downcast_ref::<CelDuration>();
    if duration.is_some_and(|duration| duration.inner().num_nanoseconds().is_none()) {
        return Err(ExecutionError::function_error(function, "integer overflow"));
    }
    Ok(())
}

/// Returns the value inside an optional, or else the value itself.
fn unwrapped<'b, 'v>(value: &'b (dyn Val + 'v)) -> Option<&'b (dyn Val + 'v)> {
    value
        .downcast_ref::<CelOptional>()
        .map_or(Some(value), CelOptional::option)
}

/// Prepares the operand of an optional access. In Kubernetes, `null.?a` is `optional.none()`, and so is the
/// field of a scalar. The `cel` crate would fail.
fn none_if_scalar<'b, 'v>(mut args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    if unwrapped(&*args[0]).is_some_and(|operand| operand.as_indexer().is_none()) {
        return optional(None);
    }
    Ok(args.swap_remove(0))
}

/// `has()`. As in cel-go, null and scalars have no fields; testing them is not an error.
fn has<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    match unwrapped(&*args[0])
        .filter(|operand| kind(*operand) == Kind::Map)
        .and_then(|map| map.as_container())
    {
        Some(map) => boolean(map.contains(&*args[1])?),
        None => boolean(false),
    }
}
