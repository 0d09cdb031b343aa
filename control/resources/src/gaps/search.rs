//! Finds the gaps that an object uses. The search follows the schema, so a gap of a type is found wherever an
//! object holds that type: in a pod, in a workload's template or in a CronJob's.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, LazyLock},
};

use serde_json::Value;
use skiff_schema::{Container, Member, Type};

use super::{Gap, Handling, Subject};
use crate::{
    Resource,
    validate::Path,
    value::{entries, get, list},
    warn::MAX_WARNINGS,
};

/// One use of a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Whether the write gets a warning or fails.
    pub handling: Handling,
    /// The path of the field. It is empty if the whole object has no effect.
    pub field: String,
    /// The effect and the remedy.
    pub message: String,
    /// Whether it holds only while the cluster runs the built-in load balancer.
    pub is_of_load_balancer: bool,
}

/// Returns the gaps that `object` uses, and that `old`, its stored version, does not use in the same way. An
/// object that an earlier release accepted can therefore still be updated and deleted.
pub fn find(resource: &Resource, object: &Value, old: Option<&Value>) -> Vec<Finding> {
    let Some(plan) = resource.schema.ty().and_then(|of| PLANS.get(of.name())) else {
        return Vec::new();
    };
    let mut stored = HashSet::new();
    let mut found = Vec::new();
    if let Some(old) = old {
        plan.visit(&Path::root(""), old, &mut |gap, path, value| {
            stored.insert(identity(gap, path, value));
        });
    }
    let mut warnings = 0;
    let mut refusals = 0;
    plan.visit(&Path::root(""), object, &mut |gap, path, value| {
        // The two verdicts are counted apart, so that many warnings cannot hide a refusal.
        let count = match gap.handling {
            Handling::Warned => &mut warnings,
            Handling::Refused => &mut refusals,
        };
        if *count == MAX_WARNINGS || stored.contains(&identity(gap, path, value)) {
            return;
        }
        *count += 1;
        let kind = if path.is_empty() {
            format!("this {} is stored but has no effect: ", resource.kind)
        } else {
            String::new()
        };
        found.push(Finding {
            handling: gap.handling,
            field: path.to_string(),
            message: format!("{kind}{}; {}", gap.effect, gap.remedy),
            is_of_load_balancer: gap.is_of_load_balancer,
        });
    });
    found
}

/// Identifies the use of a gap across an update.
fn identity<'a>(gap: &'static Gap, path: &Path<'_>, value: &'a Value) -> (&'static str, String, &'a Value) {
    (gap.effect, path.to_string(), value)
}

/// The part of a type in which gaps can be.
struct Plan {
    /// The subjects that belong to the type itself.
    subjects: Vec<(&'static Gap, Subject)>,
    /// The fields below which there are further subjects.
    below: Vec<(Member, Arc<Plan>)>,
}

/// The plans of the types that have gaps, by the name of the type.
static PLANS: LazyLock<HashMap<&'static str, Arc<Plan>>> = LazyLock::new(|| {
    let mut plans = HashMap::new();
    for kind in crate::table().iter().filter_map(|resource| resource.schema.ty()) {
        Plan::for_type(kind, &mut plans);
    }
    let with_gaps = plans.into_iter().filter_map(|(name, plan)| Some((name, plan?)));
    with_gaps.collect()
});

impl Plan {
    /// Returns the plan of a type, or `None` if it has no gaps. `known` collects the results.
    fn for_type(of: Type, known: &mut HashMap<&'static str, Option<Arc<Self>>>) -> Option<Arc<Self>> {
        let name = of.name();
        if let Some(plan) = known.get(name) {
            return plan.clone();
        }
        // The schema of a CRD contains its own type, and this entry ends that recursion.
        known.insert(name, None);
        let subjects: Vec<_> = super::all()
            .flat_map(|gap| gap.subjects.iter().map(move |subject| (gap, *subject)))
            .filter(|(_, subject)| subject.type_name() == name)
            .collect();
        let below: Vec<_> = of
            .members()
            .filter_map(|member| Some((member, Self::for_type(member.of?, known)?)))
            .collect();
        if subjects.is_empty() && below.is_empty() {
            return None;
        }
        let plan = Arc::new(Self { subjects, below });
        known.insert(name, Some(plan.clone()));
        Some(plan)
    }

    /// Calls `report` with each gap that `owner`, an object of the plan's type, uses.
    fn visit<'a>(
        &self,
        path: &Path<'_>,
        owner: &'a Value,
        report: &mut dyn FnMut(&'static Gap, &Path<'_>, &'a Value),
    ) {
        for &(gap, subject) in &self.subjects {
            let applies = |value: &Value| match &gap.condition {
                Some(condition) => (condition.holds)(value, owner),
                None => !is_empty(value),
            };
            match subject {
                // The value is left out, so that an update of such an object repeats no warning.
                Subject::Kind(_) if applies(owner) => report(gap, path, &Value::Null),
                Subject::Kind(_) => {}
                Subject::Fields(_, fields) => {
                    for field in fields {
                        if let Some(value) = get(owner, field).filter(|value| applies(value)) {
                            report(gap, &path.field(field), value);
                        }
                    }
                }
                Subject::Keys(_, map, patterns) => {
                    for (key, value) in entries(owner, map) {
                        if patterns.iter().any(|pattern| is_match(pattern, key)) && applies(value) {
                            report(gap, &path.field(map).key(key), value);
                        }
                    }
                }
            }
        }
        for (member, plan) in &self.below {
            let Some(value) = get(owner, member.name) else {
                continue;
            };
            let path = path.field(member.name);
            match member.container {
                Container::Single => plan.visit(&path, value, report),
                Container::List => {
                    for (index, item) in list(value, "").iter().enumerate() {
                        plan.visit(&path.index(index), item, report);
                    }
                }
                Container::Map => {
                    for (key, item) in entries(value, "") {
                        plan.visit(&path.key(key), item, report);
                    }
                }
            }
        }
    }
}

/// Returns whether a value asks for nothing. Charts often set a field to `{}` or `[]`.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => false,
    }
}

fn is_match(pattern: &str, key: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => key.starts_with(prefix),
        None => key == pattern,
    }
}
