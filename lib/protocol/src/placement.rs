//! The placement rules that the scheduler and the agent must apply alike: [`requirement_matches`] for node
//! affinity, and [`Toleration::tolerates`] for taints.
//!
//! Source: Kubernetes, "Assigning Pods to Nodes" and "Taints and Tolerations".

use crate::selector::Operator;

/// Whether a node satisfies a NodeSelectorRequirement. `actual` is the node's value of the requirement's
/// label or field, if it has one.
///
/// `Gt` and `Lt` compare `actual` with the first of `values` as integers. An unknown operator matches
/// nothing.
pub fn requirement_matches(operator: &str, values: &[String], actual: Option<&str>) -> bool {
    Operator::from_node_selector(operator).is_some_and(|operator| operator.holds(values, actual))
}

/// A taint of a node.
#[derive(Clone, Copy, Debug)]
pub struct Taint<'a> {
    /// The key.
    pub key: &'a str,
    /// The value, empty if unset.
    pub value: &'a str,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: &'a str,
}

/// A toleration of a pod. A field that is unset is empty.
#[derive(Clone, Copy, Debug)]
pub struct Toleration<'a> {
    /// The taint's key. Empty matches every key, except with `Equal`.
    pub key: &'a str,
    /// `Equal` (also if empty), `Exists`, `Gt` or `Lt`. Any other operator tolerates nothing.
    pub operator: &'a str,
    /// The value that the taint's is compared with.
    pub value: &'a str,
    /// The taint's effect. Empty matches every effect.
    pub effect: &'a str,
}

impl Toleration<'_> {
    /// Whether this toleration covers `taint`.
    pub fn tolerates(self, taint: Taint<'_>) -> bool {
        (self.effect.is_empty() || self.effect == taint.effect)
            && (self.key.is_empty() || self.key == taint.key)
            && match self.operator {
                "Exists" => true,
                "" | "Equal" => !self.key.is_empty() && self.value == taint.value,
                operator => compares(taint.value, operator, self.value),
            }
    }
}

/// Evaluates `Gt` and `Lt` on integers; false for anything else.
fn compares(left: &str, operator: &str, right: &str) -> bool {
    match (left.parse::<i64>(), operator, right.parse::<i64>()) {
        (Ok(left), "Gt", Ok(right)) => left > right,
        (Ok(left), "Lt", Ok(right)) => left < right,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirements_match_as_documented() {
        // Each case says whether three nodes match: one whose label is `8`, one whose label is `ssd`, and one
        // without the label.
        let cases: [(&str, &[&str], [bool; 3]); 10] = [
            ("In", &["hdd", "ssd"], [false, true, false]),
            ("In", &[""], [false; 3]),
            ("NotIn", &["ssd"], [true, false, true]),
            ("Exists", &[], [true, true, false]),
            ("DoesNotExist", &[], [false, false, true]),
            ("Gt", &["4"], [true, false, false]),
            ("Gt", &["8"], [false; 3]),
            ("Lt", &["10"], [true, false, false]),
            ("Lt", &[], [false; 3]),
            ("Equal", &["8"], [false; 3]),
        ];
        for (operator, values, expected) in cases {
            let values: Vec<String> = values.iter().map(|value| (*value).to_owned()).collect();
            let found =
                [Some("8"), Some("ssd"), None].map(|actual| requirement_matches(operator, &values, actual));
            assert_eq!(found, expected, "{operator} {values:?}");
        }
    }

    #[test]
    fn a_toleration_matches_key_value_and_effect() {
        let taint = Taint {
            key: "k",
            value: "5",
            effect: "NoExecute",
        };
        for ([key, operator, value, effect], expected) in [
            (["", "Exists", "", ""], true),
            (["k", "Exists", "", "NoExecute"], true),
            (["k", "Exists", "", "NoSchedule"], false),
            (["other", "Exists", "", ""], false),
            (["k", "", "5", ""], true),
            (["k", "Equal", "5", ""], true),
            (["k", "Equal", "6", ""], false),
            (["", "Equal", "5", ""], false),
            (["k", "Gt", "4", ""], true),
            (["k", "Lt", "5", ""], false),
            (["k", "Lt", "x", ""], false),
            (["k", "In", "5", ""], false),
        ] {
            let toleration = Toleration {
                key,
                operator,
                value,
                effect,
            };
            assert_eq!(toleration.tolerates(taint), expected, "{toleration:?}");
        }
    }
}
