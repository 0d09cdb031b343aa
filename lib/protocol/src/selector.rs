//! Decides whether labels match a selector. Every form of selector ends in [`Operator::holds`].
//!
//! [`matches()`] takes the fields of a typed LabelSelector, and [`matches_json`] an untyped one. Neither
//! allocates. Source: Kubernetes' apimachinery, `LabelSelectorAsSelector` and `labels.Requirement`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The labels of an object.
pub type Labels = BTreeMap<String, String>;

/// The comparison of a requirement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// `key`
    Exists,
    /// `!key`
    DoesNotExist,
    /// `key=value`
    Equals,
    /// `key!=value`: also true without the label.
    NotEquals,
    /// `key in (a,b)`
    In,
    /// `key notin (a,b)`: also true without the label.
    NotIn,
    /// `key>1`
    GreaterThan,
    /// `key<1`
    LessThan,
}

impl Operator {
    /// Parses the `operator` of a LabelSelector's expression.
    #[inline]
    pub fn from_label_selector(name: &str) -> Option<Self> {
        match name {
            "In" => Some(Self::In),
            "NotIn" => Some(Self::NotIn),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::DoesNotExist),
            _ => None,
        }
    }

    /// Parses the `operator` of a NodeSelectorRequirement, which may also compare integers.
    #[inline]
    pub fn from_node_selector(name: &str) -> Option<Self> {
        match name {
            "Gt" => Some(Self::GreaterThan),
            "Lt" => Some(Self::LessThan),
            _ => Self::from_label_selector(name),
        }
    }

    /// Whether a requirement with these values holds for a label, which is `None` if the object lacks it.
    pub fn holds(self, values: &(impl Values + ?Sized), label: Option<&str>) -> bool {
        let is_listed = || label.is_some_and(|label| values.lists(label));
        let order = || {
            let bound: i64 = values.first_text()?.parse().ok()?;
            Some(label?.parse::<i64>().ok()?.cmp(&bound))
        };
        match self {
            Self::Exists => label.is_some(),
            Self::DoesNotExist => label.is_none(),
            Self::Equals | Self::In => is_listed(),
            Self::NotEquals | Self::NotIn => !is_listed(),
            Self::GreaterThan => order().is_some_and(|order| order.is_gt()),
            Self::LessThan => order().is_some_and(|order| order.is_lt()),
        }
    }
}

/// The values of a requirement, in the collection that the caller already has.
pub trait Values {
    /// Whether `label` is one of the values.
    fn lists(&self, label: &str) -> bool;
    /// Returns the first value.
    fn first_text(&self) -> Option<&str>;
}

impl Values for [String] {
    #[inline]
    fn lists(&self, label: &str) -> bool {
        self.iter().any(|value| value == label)
    }
    fn first_text(&self) -> Option<&str> {
        self.first().map(String::as_str)
    }
}

impl Values for [Value] {
    fn lists(&self, label: &str) -> bool {
        self.iter().any(|value| value == label)
    }
    fn first_text(&self) -> Option<&str> {
        self.first()?.as_str()
    }
}

impl Values for BTreeSet<String> {
    #[inline]
    fn lists(&self, label: &str) -> bool {
        self.contains(label)
    }
    fn first_text(&self) -> Option<&str> {
        self.first().map(String::as_str)
    }
}

/// Whether `labels` match a LabelSelector, given its `matchLabels` and the key, operator and values of each
/// of its `matchExpressions`. An empty selector matches everything, and an invalid expression nothing.
pub fn matches<'a>(
    match_labels: Option<&Labels>,
    expressions: impl IntoIterator<Item = (&'a str, &'a str, &'a [String])>,
    labels: &Labels,
) -> bool {
    let holds = |(key, operator, values): (&str, &str, &[String])| {
        expression_holds(operator, values, labels.get(key).map(String::as_str))
    };
    match_labels.is_none_or(|wanted| matches_map(wanted, labels)) && expressions.into_iter().all(holds)
}

/// Whether `labels` contain all of `wanted`.
#[inline]
pub fn matches_map(wanted: &Labels, labels: &Labels) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// As [`matches()`], for a LabelSelector and labels in JSON. A selector that is absent matches nothing.
pub fn matches_json(selector: &Value, labels: &Value) -> bool {
    let holds = |expression: &Value| {
        let text = |field| expression[field].as_str().unwrap_or_default();
        let values = expression["values"].as_array().map_or(&[][..], Vec::as_slice);
        expression_holds(text("operator"), values, labels[text("key")].as_str())
    };
    let mut wanted = selector["matchLabels"].as_object().into_iter().flatten();
    let mut expressions = selector["matchExpressions"].as_array().into_iter().flatten();
    selector.is_object()
        && wanted.all(|(key, value)| labels.get(key) == Some(value))
        && expressions.all(holds)
}

/// Evaluates one of `matchExpressions`. No validation has seen the selectors in custom resources, so the
/// operator may be unknown, and may not suit the number of values.
fn expression_holds<T>(operator: &str, values: &[T], label: Option<&str>) -> bool
where
    [T]: Values,
{
    Operator::from_label_selector(operator).is_some_and(|operator| {
        let takes_values = matches!(operator, Operator::In | Operator::NotIn);
        takes_values != values.is_empty() && operator.holds(values, label)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn typed_and_untyped_expressions_match_alike_and_invalid_ones_match_nothing() {
        // Each case says whether an object with the label `a=8` matches, and whether one without labels does.
        let cases: [(&str, &[&str], [bool; 2]); 10] = [
            ("In", &["7", "8"], [true, false]),
            ("In", &[""], [false, false]),
            ("NotIn", &["8"], [false, true]),
            ("NotIn", &["7"], [true, true]),
            ("Exists", &[], [true, false]),
            ("DoesNotExist", &[], [false, true]),
            ("NotIn", &[], [false, false]),
            ("Exists", &["8"], [false, false]),
            ("Gt", &["4"], [false, false]),
            ("Unknown", &[], [false, false]),
        ];
        for (operator, values, expected) in cases {
            let values: Vec<String> = values.iter().map(|value| (*value).to_owned()).collect();
            let selector =
                json!({"matchExpressions": [{"key": "a", "operator": operator, "values": values}]});
            let objects = [Labels::from([("a".into(), "8".into())]), Labels::new()];
            for (labels, expected) in objects.iter().zip(expected) {
                assert_eq!(
                    matches(None, [("a", operator, &values[..])], labels),
                    expected,
                    "{selector}"
                );
                assert_eq!(matches_json(&selector, &json!(labels)), expected, "{selector}");
            }
        }
    }

    #[test]
    fn an_absent_selector_matches_nothing_and_an_empty_one_everything() {
        let labels = json!({"app": "web"});
        assert!(!matches_json(&Value::Null, &labels));
        assert!(matches_json(&json!({}), &Value::Null));
        assert!(matches_json(&json!({"matchLabels": labels}), &labels));
        assert!(!matches_json(&json!({"matchLabels": {"app": "db"}}), &labels));
    }
}
