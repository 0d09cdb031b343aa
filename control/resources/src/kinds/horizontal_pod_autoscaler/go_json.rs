//! Encodes the annotations of `autoscaling/v1` byte for byte as Go does.

use serde_json::Value;

use crate::value::entries;

/// One order of keys that agrees with the field order of every Go struct in the annotations.
const ORDER: &str = "type object pods resource containerResource external \
    kind name apiVersion target metricName metricSelector targetValue currentValue \
    targetAverageUtilization currentAverageUtilization targetAverageValue currentAverageValue \
    container selector averageValue matchLabels matchExpressions key operator values \
    status lastTransitionTime reason message observedGeneration \
    ScaleUp ScaleDown StabilizationWindowSeconds SelectPolicy Policies Tolerance Type Value PeriodSeconds";

pub(super) fn encode(value: &Value) -> String {
    let escape = |text: String, c: char| text.replace(c, &format!("\\u{:04x}", u32::from(c)));
    ['<', '>', '&', '\u{2028}', '\u{2029}']
        .into_iter()
        .fold(ordered(value), escape)
}

fn ordered(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(ordered)).join(",")),
        Value::Object(_) => {
            let mut members = Vec::from_iter(entries(value, ""));
            members.sort_by_cached_key(|(key, _)| ORDER.split(' ').position(|known| known == *key));
            let members = members.into_iter().map(|(key, member)| match key {
                // `matchLabels` is a Go map, so its keys stay sorted.
                "matchLabels" => format!("\"{key}\":{member}"),
                _ => format!("{}:{}", Value::from(key), ordered(member)),
            });
            format!("{{{}}}", Vec::from_iter(members).join(","))
        }
        scalar => scalar.to_string(),
    }
}
