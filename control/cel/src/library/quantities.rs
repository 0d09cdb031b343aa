//! Resource quantities and semantic versions, which share their comparison methods.

use std::cmp::Ordering;

use cel::ExecutionError;
use cel::common::types::{CelBool, CelDouble};
use cel::common::value::{CowVal, Val};
use semver::{BuildMetadata, Version};
use skiff_formats::quantity::Quantity;

use super::opaque::Opaque;
use super::{Overload, global, method};
use crate::value::{Outcome, as_int, as_str, boolean, failure, int, no_overload};

pub(super) const FUNCTIONS: &[Overload] = &[
    global("quantity", 1, |a| {
        Opaque::Quantity(as_str(&*a[0])?.parse().map_err(failure)?).into_value()
    }),
    global("isQuantity", 1, |a| {
        boolean(as_str(&*a[0])?.parse::<Quantity>().is_ok())
    }),
    global("sign", 1, sign),
    method("sign", 0, sign),
    method("isInteger", 0, |a| boolean(whole(quantity(&*a[0])?).is_some())),
    method("asInteger", 0, |a| {
        int(whole(quantity(&*a[0])?).ok_or_else(|| failure("cannot convert value to integer"))?)
    }),
    method("asApproximateFloat", 0, |a| {
        Ok(CowVal::owned(CelDouble::from(
            quantity(&*a[0])?.ratio(Quantity::units(1)),
        )))
    }),
    method("add", 1, |a| {
        Opaque::Quantity(quantity(&*a[0])? + amount(&*a[1])?).into_value()
    }),
    method("sub", 1, |a| {
        Opaque::Quantity(quantity(&*a[0])?.minus(amount(&*a[1])?)).into_value()
    }),
    global("semver", 1, |a| Opaque::Semver(parse_version(&a)?).into_value()),
    global("semver", 2, |a| Opaque::Semver(parse_version(&a)?).into_value()),
    global("isSemver", 1, |a| boolean(parse_version(&a).is_ok())),
    global("isSemver", 2, |a| boolean(parse_version(&a).is_ok())),
    method("major", 0, |a| int(version(&*a[0])?.major)),
    method("minor", 0, |a| int(version(&*a[0])?.minor)),
    method("patch", 0, |a| int(version(&*a[0])?.patch)),
    method("isLessThan", 1, |a| boolean(compare(&*a[0], &*a[1])?.is_lt())),
    method("isGreaterThan", 1, |a| boolean(compare(&*a[0], &*a[1])?.is_gt())),
    method("compareTo", 1, |a| int(compare(&*a[0], &*a[1])? as i8)),
];

fn quantity(value: &dyn Val) -> Result<Quantity, ExecutionError> {
    if let Opaque::Quantity(quantity) = Opaque::downcast(value)? {
        Ok(*quantity)
    } else {
        Err(no_overload())
    }
}

/// A quantity or an `int`.
fn amount(value: &dyn Val) -> Result<Quantity, ExecutionError> {
    as_int(value).map(Quantity::units).or_else(|_| quantity(value))
}

fn whole(quantity: Quantity) -> Option<i64> {
    Some(quantity.to_units()).filter(|units| Quantity::units(*units) == quantity)
}

fn sign<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> Outcome<'b, 'v> {
    int(quantity(&*args[0])?.cmp(&Quantity::ZERO) as i8)
}

fn version<'b>(value: &'b (dyn Val + '_)) -> Result<&'b Version, ExecutionError> {
    if let Opaque::Semver(version) = Opaque::downcast(value)? {
        Ok(version)
    } else {
        Err(no_overload())
    }
}

/// Parses a version. A second argument of `true` allows a leading `v`, leading zeros and missing parts.
fn parse_version(args: &[CowVal<'_, '_>]) -> Result<Version, ExecutionError> {
    let mut text = as_str(&*args[0])?.to_owned();
    if args
        .get(1)
        .is_some_and(|normalize| normalize.equals(&CelBool::from(true)))
    {
        let bare = text.strip_prefix('v').unwrap_or(&text);
        let (numbers, suffix) = bare.split_at(bare.find(['-', '+']).unwrap_or(bare.len()));
        let parts: Result<Vec<u64>, _> = numbers.splitn(3, '.').map(str::parse).collect();
        text = match (parts.map_err(failure)?.as_slice(), suffix) {
            ([major], "") => format!("{major}.0.0"),
            ([major, minor], "") => format!("{major}.{minor}.0"),
            ([major, minor, patch], _) => format!("{major}.{minor}.{patch}{suffix}"),
            _ => return Err(failure("short version cannot contain PreRelease/Build meta data")),
        };
    }
    Ok(Version {
        build: BuildMetadata::EMPTY,
        ..Version::parse(&text).map_err(failure)?
    })
}

fn compare(a: &dyn Val, b: &dyn Val) -> Result<Ordering, ExecutionError> {
    match (Opaque::downcast(a)?, Opaque::downcast(b)?) {
        (Opaque::Quantity(a), Opaque::Quantity(b)) => Ok(a.cmp(b)),
        (Opaque::Semver(a), Opaque::Semver(b)) => Ok(a.cmp(b)),
        _ => Err(no_overload()),
    }
}
