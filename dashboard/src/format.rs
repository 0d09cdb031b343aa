//! Formats numbers and times for display.

use jiff::Timestamp;
pub use skiff_diagnosis::format::{count, some_of, span};

/// Formats the time since `time` as kubectl does, or nothing for `None`.
pub fn age(time: Option<Timestamp>) -> String {
    let seconds = time.map(|time| Timestamp::now().as_second() - time.as_second());
    // This machine's clock may be behind the cluster's.
    seconds.map_or(String::new(), |seconds| {
        skiff_resources::age::human(seconds.max(0))
    })
}

/// Rounds to one decimal below 10 and to none above.
fn short(value: f64) -> f64 {
    // Adding zero turns the -0 of an empty sum into 0.
    0.0 + if value < 10.0 {
        (value * 10.0).round() / 10.0
    } else {
        value.round()
    }
}

/// Formats a value without a unit. A small one keeps its digits.
pub fn number(value: f64) -> String {
    if value.abs() < 1.0 {
        format!("{}", (value * 1000.0).round() / 1000.0)
    } else {
        short(value).to_string()
    }
}

pub fn cores(cores: f64) -> String {
    if cores < 1.0 {
        format!("{}m", short(cores * 1000.0))
    } else {
        let cores = short(cores);
        format!("{cores} {}", if cores == 1.0 { "core" } else { "cores" })
    }
}

pub fn bytes(mut value: f64) -> String {
    for unit in ["B", "KiB", "MiB", "GiB"] {
        if value < 1024.0 {
            return format!("{} {unit}", short(value));
        }
        value /= 1024.0;
    }
    format!("{} TiB", short(value))
}

pub fn rate(per_second: f64, unit: &str) -> String {
    if per_second < 1000.0 {
        format!("{} {unit}/s", short(per_second))
    } else {
        format!("{}k {unit}/s", short(per_second / 1000.0))
    }
}

pub fn percent(share: f64) -> String {
    format!("{}%", short(share * 100.0))
}

pub fn micros(micros: u64) -> String {
    match micros {
        ..1000 => format!("{micros} µs"),
        1000..1_000_000 => format!("{} ms", short(micros as f64 / 1e3)),
        _ => format!("{} s", short(micros as f64 / 1e6)),
    }
}
