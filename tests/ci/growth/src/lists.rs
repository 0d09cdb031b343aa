//! Finds the lists and maps of a kind in its schema.

use serde_json::{Value, json};
use skiff_schema::{Container, Type};

use crate::rules::{Rule, rule};

/// One field on the way from an object to a list.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Step {
    /// The name of the type that has the field.
    pub(crate) owner: &'static str,
    pub(crate) field: &'static str,
    pub(crate) container: Container,
    /// The name of the type of the field's values, if they are objects.
    pub(crate) of: &'static str,
}

/// The quantity that grows.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Dimension {
    /// The number of items.
    Items,
    /// The length of one item.
    Length,
    /// The number of objects.
    Copies,
}

/// Something that can grow: a list, a map, a value in one of them, or the number of objects of a kind.
#[derive(Clone, Debug)]
pub(crate) struct List {
    /// The kind and the path, as in `Pod.spec.containers.env`.
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) steps: Vec<Step>,
    pub(crate) dimension: Dimension,
    /// A template that replaces both the rule's, and the copies of the items that the object has.
    pub(crate) item: Option<Value>,
    /// The limit of a custom resource's schema.
    pub(crate) max_items: Option<usize>,
}

impl List {
    pub(crate) fn new(kind: &str, steps: Vec<Step>, dimension: Dimension) -> Self {
        let suffix = match dimension {
            Dimension::Items => "",
            Dimension::Length => ":length",
            Dimension::Copies => ":copies",
        };
        let path: String = steps.iter().flat_map(|step| [".", step.field]).collect();
        Self {
            name: format!("{kind}{path}{suffix}"),
            kind: kind.to_owned(),
            steps,
            dimension,
            item: None,
            max_items: None,
        }
    }

    /// Whether this is the list `prefix`, or lies within it.
    pub(crate) fn is_within(&self, prefix: &str) -> bool {
        let rest = self.name.strip_prefix(prefix);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', ':']))
    }

    /// Whether an object can have only one of the two lists.
    pub(crate) fn excludes(&self, other: &Self) -> bool {
        let fork = self.steps.iter().zip(&other.steps).find(|(a, b)| a != b);
        self.kind == other.kind && fork.is_some_and(|(step, _)| rule(step.owner).is_some_and(|r| r.exclusive))
    }

    /// Returns the list that this one's items refer to, which must grow with it.
    pub(crate) fn referenced(&self, all: &[Self]) -> Option<Self> {
        if self.dimension != Dimension::Items || self.item.is_some() {
            return None;
        }
        let reference = rules(&self.steps).find_map(|rule| rule.refers.as_ref())?;
        let (owner, path) = reference.list.split_once('.').expect("a reference has a path");
        let depth = self.steps.iter().rposition(|step| step.owner == owner)?;
        let start = Self::new(&self.kind, self.steps[..depth].to_vec(), Dimension::Items);
        let name = format!("{}.{path}", start.name);
        let mut list = all.iter().find(|list| list.name == name)?.clone();
        if reference.item.is_some() {
            list.item.clone_from(&reference.item);
        }
        Some(list)
    }
}

/// Returns the rule whose key is the owner of the first step and the fields of all steps.
pub(crate) fn rule_at(steps: &[Step]) -> Option<&'static Rule> {
    let path: String = steps.iter().flat_map(|step| [".", step.field]).collect();
    rule(&format!("{}{path}", steps.first()?.owner))
}

/// Yields the rules for the last step, the most specific first.
pub(crate) fn rules(steps: &[Step]) -> impl Iterator<Item = &'static Rule> {
    let of_paths = (0..steps.len()).filter_map(|start| rule_at(&steps[start..]));
    of_paths.chain(steps.last().and_then(|step| rule(step.of)))
}

/// Returns the template of an item of the list at the last step.
pub(crate) fn template(steps: &[Step]) -> Value {
    match rules(steps).find_map(|rule| rule.item.as_ref()) {
        Some(item) => item.clone(),
        None if steps.last().is_some_and(|step| step.container == Container::Map) => json!({"$name": "v"}),
        None => {
            let of = steps.last().map_or("", |step| step.of);
            assert!(of.is_empty(), "rules.json has no item for {of}");
            json!("$name")
        }
    }
}

/// Returns the lists of a built-in kind that a client can write. A custom resource has none.
pub(crate) fn for_kind(api_version: &str, kind: &str) -> Vec<List> {
    let mut found = Vec::new();
    if let Some(ty) = skiff_schema::lookup(api_version, kind) {
        walk(kind, ty, &mut Vec::new(), &mut found);
    }
    found
}

fn walk(kind: &str, ty: Type, steps: &mut Vec<Step>, found: &mut Vec<List>) {
    let short_name = |ty: Type| ty.name().rsplit('.').next().unwrap_or_default();
    for member in ty.members().filter(|member| member.name != "status") {
        steps.push(Step {
            owner: short_name(ty),
            field: member.name,
            container: member.container,
            of: member.of.map_or("", short_name),
        });
        if rules(steps).all(|rule| rule.skip.is_none()) {
            if member.container != Container::Single {
                found.push(List::new(kind, steps.clone(), Dimension::Items));
            }
            if let Some(long) = rules(steps).find_map(|rule| rule.long.as_ref()) {
                let mut list = List::new(kind, steps.clone(), Dimension::Length);
                list.item = Some(long.clone());
                found.push(list);
            }
            if let Some(inner) = member.of {
                walk(kind, inner, steps, found);
            }
        }
        steps.pop();
    }
}

/// Parses a path such as `spec.rules[].matches[]`, in which `[]` marks a list and `{}` a map.
pub(crate) fn parse_steps(path: &'static str) -> Vec<Step> {
    let step = |part: &'static str| {
        let field = part.trim_end_matches(['[', ']', '{', '}']);
        let container = match &part[field.len()..] {
            "[]" => Container::List,
            "{}" => Container::Map,
            _ => Container::Single,
        };
        Step {
            owner: "",
            field,
            container,
            of: "",
        }
    };
    path.split('.').map(step).collect()
}
