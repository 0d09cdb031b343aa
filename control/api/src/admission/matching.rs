//! Which requests a webhook or an admission policy applies to: its rules, match policy and selectors.

use std::{borrow::Cow, sync::Arc};

use serde_json::Value;
use skiff_resources::{
    Resource,
    selector::LabelSelector,
    value::{list, text},
};

use super::attributes::{Attributes, Operation};
use crate::{status::Status, storage::meta};

/// The match criteria of a webhook, or of a policy's `matchConstraints`.
pub(super) struct Matcher {
    /// `None` matches every request.
    rules: Option<Vec<Value>>,
    excluded: Vec<Value>,
    /// Rules also match other versions of their resources.
    equivalent: bool,
    namespaces: LabelSelector,
    objects: LabelSelector,
}

impl Matcher {
    /// Reads `matchPolicy`, both selectors, and the rules under the given key.
    pub(super) fn new(config: &Value, rules: &str) -> Self {
        // Validation has refused a malformed selector.
        let selector = |field| match config
            .get(field)
            .map(|given| LabelSelector::from_object(Some(given)))
        {
            Some(Ok(selector)) => selector,
            None | Some(Err(_)) => LabelSelector::everything(),
        };
        Self {
            rules: Some(list(config, rules).to_vec()),
            excluded: list(config, "excludeResourceRules").to_vec(),
            equivalent: config["matchPolicy"] != "Exact",
            namespaces: selector("namespaceSelector"),
            objects: selector("objectSelector"),
        }
    }

    /// Reads a policy's `matchConstraints` or a binding's `matchResources`. Without rules, it matches every
    /// resource.
    pub(super) fn for_policy(config: &Value) -> Self {
        let mut matcher = Self::new(config, "resourceRules");
        matcher.rules.take_if(|rules| rules.is_empty());
        matcher
    }

    /// The version of the resource in which the request matches, if it does.
    pub(super) fn matched<'a>(
        &self,
        attributes: &Attributes<'a>,
        object: &Value,
    ) -> Result<Option<Cow<'a, Resource>>, Status> {
        let name = attributes
            .payload
            .map_or_else(|| meta::name(object), |payload| payload.name);
        let resource = match &self.rules {
            Some(rules) => self.resource(rules, attributes, name),
            None => Some(Cow::Borrowed(attributes.resource)),
        };
        let resource = match resource {
            Some(resource) if self.resource(&self.excluded, attributes, name).is_none() => resource,
            _ => return Ok(None),
        };
        let mut objects = [Some(object), attributes.old].into_iter().flatten();
        let is_selected = objects.any(|object| self.objects.matches(object))
            && self.selects_namespace(attributes, object)?;
        Ok(is_selected.then_some(resource))
    }

    fn resource<'a>(
        &self,
        rules: &[Value],
        attributes: &Attributes<'a>,
        name: &str,
    ) -> Option<Cow<'a, Resource>> {
        if rules.is_empty() {
            return None;
        }
        let covers_name = |rule: &&Value| {
            let names = list(rule, "resourceNames");
            names.is_empty() || names.iter().any(|listed| listed == name)
        };
        let is_named = |resource: &Resource| {
            rules
                .iter()
                .filter(covers_name)
                .any(|rule| rule_matches(rule, attributes, resource))
        };
        let requested = attributes.resource;
        if is_named(requested) {
            return Some(Cow::Borrowed(requested));
        }
        if !self.equivalent {
            return None;
        }
        let catalog = attributes.storage.catalog();
        let mut versions = catalog.versions_of(requested).map(Arc::as_ref);
        versions
            .find(|version| is_named(version))
            .cloned()
            .map(Cow::Owned)
    }

    fn selects_namespace(&self, attributes: &Attributes<'_>, object: &Value) -> Result<bool, Status> {
        if self.namespaces.is_everything() {
            return Ok(true);
        }
        if attributes.resource.is("", "namespaces") {
            let is_relabelled = matches!(
                attributes.operation,
                Operation::Create | Operation::Update(skiff_resources::Part::Main)
            );
            let labelled = if is_relabelled {
                object
            } else {
                attributes.old.unwrap_or(object)
            };
            return Ok(self.namespaces.matches(labelled));
        }
        if !attributes.resource.namespaced {
            return Ok(true);
        }
        let name = attributes.namespace;
        let namespace = attributes.storage.try_peek("", "namespaces", "", name)?;
        let namespace = namespace
            .ok_or_else(|| Status::new(404, "NotFound", format!("namespaces \"{name}\" not found")))?;
        Ok(self.namespaces.matches(&namespace))
    }
}

/// Whether a `RuleWithOperations` names a request, taken as one for `resource`.
pub(super) fn rule_matches(rule: &Value, attributes: &Attributes<'_>, resource: &Resource) -> bool {
    let names = |field, wanted: &str| list(rule, field).iter().any(|name| name == "*" || name == wanted);
    let in_scope = match text(rule, "scope") {
        "Namespaced" => resource.namespaced,
        "Cluster" => !resource.namespaced,
        _ => true,
    };
    let mut patterns = list(rule, "resources").iter().filter_map(Value::as_str);
    names("apiGroups", &resource.group)
        && names("apiVersions", &resource.version)
        && names("operations", attributes.operation.name())
        && in_scope
        && patterns.any(|pattern| resource_matches(pattern, &resource.plural, attributes.subresource()))
}

fn resource_matches(pattern: &str, plural: &str, subresource: &str) -> bool {
    let (resources, subresources) = pattern.split_once('/').unwrap_or((pattern, ""));
    (resources == "*" || resources == plural) && (subresources == "*" || subresources == subresource)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_wildcard_does_not_cover_subresources() {
        let matching = |subresource| {
            let patterns = ["*", "*/*", "*/status", "pods", "pods/*", "pods/exec", "nodes/*"];
            patterns
                .into_iter()
                .filter(|pattern| resource_matches(pattern, "pods", subresource))
                .collect::<Vec<_>>()
        };
        assert_eq!(matching(""), ["*", "*/*", "pods", "pods/*"]);
        assert_eq!(matching("status"), ["*/*", "*/status", "pods/*"]);
    }
}
