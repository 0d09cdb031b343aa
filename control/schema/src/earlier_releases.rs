//! Quantities that releases up to 0.2.0 rounded up to whole units: they stored `1.1Gi` as `1181116007`. They
//! also kept `16Ei`, which is now capped.

use std::collections::HashMap;

use serde_json::Value;
use skiff_formats::quantity::Quantity;

use crate::{Type, facts::Shape};

/// The amount above which those releases rounded a quantity.
const ROUNDED_FROM: i64 = 1024;

/// Keeps each stored quantity that equals the new one rounded up. Otherwise an unchanged manifest would start
/// a rollout, shrink a claim or change an immutable field.
pub fn keep_rounded_quantities(new: &mut Value, old: &Value, ty: Type) {
    keep(new, old, Shape::Object(ty.0));
}

fn keep(new: &mut Value, old: &Value, shape: Shape) {
    match (shape, new) {
        (_, new) if new == old => {}
        (Shape::Quantity, new) => {
            if let (Ok(exact), Ok(stored)) = (Quantity::from_value(new), Quantity::from_value(old))
                && (!exact.is_whole() || exact.to_units() == i64::MAX)
                && exact.to_units() > ROUNDED_FROM
                && stored == Quantity::units(exact.to_units())
            {
                new.clone_from(old);
            }
        }
        (Shape::List(list), Value::Array(items)) => {
            // An item may have moved, as when a sidecar is inserted before it.
            let stored = old.as_array().into_iter().flatten();
            let named: HashMap<_, _> = stored
                .filter_map(|item| Some((item["name"].as_str()?, item)))
                .collect();
            for (index, item) in items.iter_mut().enumerate() {
                let same_name = item["name"].as_str().and_then(|name| named.get(name).copied());
                keep(item, same_name.unwrap_or(&old[index]), list.items);
            }
        }
        (_, Value::Object(members)) => {
            for (name, member) in members {
                if let (Some(shape), Some(old)) = (shape.member(name), old.get(name)) {
                    keep(member, old, shape);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_rounded_form_of_the_same_quantity_is_kept() {
        let ty = crate::lookup("v1", "Pod").unwrap();
        let pod =
            |amount: &str| json!({"spec": {"containers": [{"resources": {"limits": {"memory": amount}}}]}});
        for (sent, stored, expected) in [
            ("1.1Gi", "1181116007", "1181116007"),
            ("1.1Gi", "1Gi", "1181116006400m"),
            ("1500m", "2", "1500m"),
        ] {
            let mut new = pod(sent);
            crate::prune(&mut new, ty).unwrap();
            keep_rounded_quantities(&mut new, &pod(stored), ty);
            assert_eq!(new, pod(expected));
        }
    }

    #[test]
    fn a_container_that_moves_keeps_its_quantities() {
        let container = |amount: &str| json!({"name": "app", "resources": {"limits": {"memory": amount}}});
        let old = json!({"spec": {"containers": [container("1181116007")]}});
        let mut new = json!({"spec": {"containers": [{"name": "sidecar"}, container("1.1Gi")]}});
        keep_rounded_quantities(&mut new, &old, crate::lookup("v1", "Pod").unwrap());
        assert_eq!(new["spec"]["containers"][1], container("1181116007"));
    }
}
