//! The `update` command, which changes the limits of an existing container.

use std::{
    fs,
    io::{self, Read},
};

use oci_spec::runtime::LinuxResources;
use serde_json::{Map, Value, json};

use super::{
    args::{self, Args},
    config, pause, spelling,
    store::Store,
};
use crate::error::{Context, invalid};

pub(super) fn update(store: &Store, args: &args::Update, all: &Args) -> io::Result<i32> {
    let (entry, saved) = store.get(&args.id)?;
    if entry.status(&saved) == "stopped" {
        return Err(super::not_running());
    }
    if args.l3_cache_schema.is_some() {
        return Err(invalid("Intel RDT/CAT: l3 cache schema is not enabled"));
    }
    if args.mem_bw_schema.is_some() {
        return Err(invalid("Intel RDT/MBA: memory bandwidth schema is not enabled"));
    }
    let mut warnings = Vec::new();
    let change = match &args.resources {
        Some(path) if path.as_os_str() == "-" => {
            let mut text = Vec::new();
            io::stdin().read_to_end(&mut text)?;
            spelling::parse(&text, &mut warnings).context(|| "read the resources from stdin".into())?
        }
        Some(path) => fs::read(path)
            .and_then(|text| spelling::parse(&text, &mut warnings))
            .context(|| format!("read {path:?}"))?,
        None => from_flags(args)?,
    };
    super::warn(all, &warnings);
    let mut change = compact(change);
    if let Some(change) = change.as_object_mut() {
        // As in runc, device rules are left unchanged: all access would be denied while they were being
        // rewritten.
        change.remove("devices");
    }
    let mut resources: LinuxResources =
        spelling::typed(change.clone(), b"").context(|| "read the resources".into())?;
    let spec = entry.spec()?;
    config::resolve_zero_pids(&mut resources, spec.version());
    let notes = pause::cgroup(&saved)?.apply(&resources, None)?;
    super::notes(all, &notes);
    // Persist the new limits for later readers of the configuration.
    let mut spec = serde_json::to_value(spec)?;
    merge(&mut spec["linux"]["resources"], change);
    entry.save_config(&serde_json::from_value(spec).context(|| "change the configuration".into())?)?;
    Ok(0)
}

fn from_flags(args: &args::Update) -> io::Result<Value> {
    let bytes = |text: &Option<String>| text.as_deref().map(bytes).transpose();
    let limit = args.pids_limit.map(|limit| json!({"limit": limit}));
    Ok(json!({
        "blockIO": {"weight": args.blkio_weight},
        "cpu": args.cpu,
        "memory": {
            "limit": bytes(&args.memory)?,
            "reservation": bytes(&args.memory_reservation)?,
            "swap": bytes(&args.memory_swap)?,
        },
        "pids": limit,
    }))
}

/// Removes nulls and empty objects, so that unspecified limits stay unchanged.
fn compact(value: Value) -> Value {
    let Value::Object(map) = value else { return value };
    let says = |v: &Value| !v.is_null() && !v.as_object().is_some_and(Map::is_empty);
    Value::Object(
        map.into_iter()
            .map(|(key, value)| (key, compact(value)))
            .filter(|(_, value)| says(value))
            .collect(),
    )
}

fn merge(into: &mut Value, change: Value) {
    match (into, change) {
        (Value::Object(into), Value::Object(change)) => {
            for (key, value) in change {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, change) => *into = change,
    }
}

/// Parses `512m`, `1.5g`, `1073741824`, `-1`; units are powers of 1024.
fn bytes(text: &str) -> io::Result<i64> {
    let lower = text.trim().to_lowercase();
    if lower == "-1" {
        return Ok(-1);
    }
    let number = lower.trim_end_matches('b').trim_end_matches('i');
    let (number, unit) = match number.char_indices().last() {
        Some((at, unit)) if unit.is_ascii_alphabetic() => (&number[..at], Some(unit)),
        _ => (number, None),
    };
    let invalid_size = || invalid(format!("invalid size: {text:?}"));
    let factor = match unit {
        Some(unit) => 1024_f64.powi(1 + "kmgtp".find(unit).ok_or_else(invalid_size)? as i32),
        None => 1.0,
    };
    match number.trim().parse::<f64>() {
        Ok(number) if number >= 0.0 && number.is_finite() => Ok((number * factor) as i64),
        _ => Err(invalid_size()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units() {
        for (text, size) in [
            ("0", 0),
            ("512m", 512 << 20),
            ("1.5G", 3 << 29),
            ("2kb", 2048),
            ("1GiB", 1 << 30),
            ("-1", -1),
        ] {
            assert_eq!(bytes(text).unwrap(), size, "{text}");
        }
        for bad in ["", "m", "-2", "1x", "1 2"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn what_is_not_given_stays() {
        let mut now = json!({"memory": {"limit": 1, "swap": 2}, "pids": {"limit": 3}});
        let change = compact(json!({"memory": {"limit": 9, "swap": null}, "cpu": {"quota": null}}));
        assert_eq!(change, json!({"memory": {"limit": 9}}));
        merge(&mut now, change);
        assert_eq!(
            now,
            json!({"memory": {"limit": 9, "swap": 2}, "pids": {"limit": 3}})
        );
    }
}
