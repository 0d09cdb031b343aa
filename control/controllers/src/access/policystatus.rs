//! ValidatingAdmissionPolicy: `status.typeChecking` lists the expressions that do not fit the schemas of the
//! kinds that the policy names. The API server clears the field when the spec changes.

use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::{
    ExpressionWarning, TypeChecking, ValidatingAdmissionPolicy, ValidatingAdmissionPolicySpec,
};
use serde_json::Value;
use skiff_cel::PolicyScope;
use skiff_resources::value::list;
use skiff_schema::openapi;

use crate::{
    lifecycle::crd::Definition,
    machinery::{
        Client, Context, Error, Object, ObjectController, Outcome, client::api_error, listen, resource_of,
    },
};

/// The most kinds that one policy is checked against, as in Kubernetes.
const MAX_KINDS: usize = 10;
/// The most combinations of a group, a version and a resource that are looked up for one policy.
const MAX_NAMES: usize = 1000;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    group: String,
    version: String,
    name: String,
}

pub fn controller(client: Client) -> ObjectController<ValidatingAdmissionPolicy> {
    let queue = listen::queue::<ValidatingAdmissionPolicy>(&client.caches);
    ObjectController::new(client, queue, 1, reconcile)
}

async fn reconcile(context: Arc<Context>, policy: Arc<ValidatingAdmissionPolicy>) -> Outcome {
    let client = &context.client;
    if policy.status.iter().any(|status| status.type_checking.is_some()) {
        return Ok(None);
    }
    let Some(spec) = &policy.spec else {
        return Ok(None);
    };
    let params = match params_kind(spec) {
        Some(kind) => schema(client, &kind).await?,
        None => Value::Null,
    };
    let mut objects = Vec::new();
    for kind in kinds(client, spec) {
        let schema = schema(client, &kind).await?;
        objects.push((kind, schema));
    }
    let warnings = warnings(spec, &objects, &params).await;
    let mut new = (*policy).clone();
    new.status.get_or_insert_default().type_checking = Some(TypeChecking {
        expression_warnings: Some(warnings).filter(|warnings| !warnings.is_empty()),
    });
    client.patch_if_exists(&*policy, &new, "status").await?;
    Ok(None)
}

/// Returns the first kinds that the policy's rules name. A wildcard or a subresource names none.
fn kinds(client: &Client, spec: &ValidatingAdmissionPolicySpec) -> Vec<Kind> {
    let rules = spec
        .match_constraints
        .iter()
        .flat_map(|matched| matched.resource_rules.iter().flatten());
    let named = rules.flat_map(|rule| {
        let [groups, versions, plurals] =
            [&rule.api_groups, &rule.api_versions, &rule.resources].map(|names| names.iter().flatten());
        groups.flat_map(move |group| {
            let plurals = plurals.clone();
            versions
                .clone()
                .flat_map(move |version| plurals.clone().map(move |plural| (group, version, plural)))
        })
    });
    let known = named.take(MAX_NAMES).filter_map(|(group, version, plural)| {
        let name = match skiff_resources::find(group, version, plural) {
            Some(resource) => resource.kind.to_string(),
            None => {
                let definition = client.caches.definitions.get("", &format!("{plural}.{group}"))?;
                definition.spec.names.kind.clone()
            }
        };
        Some(Kind {
            group: group.clone(),
            version: version.clone(),
            name,
        })
    });
    let mut kinds = Vec::from_iter(known.take(MAX_KINDS));
    kinds.sort();
    kinds.dedup();
    kinds
}

/// Returns the schema of a kind, or null if there is no such kind.
async fn schema(client: &Client, kind: &Kind) -> Result<Value, Error> {
    let api_version = format!("{}/{}", kind.group, kind.version);
    if let Some(schema) = openapi::inline_schema(api_version.trim_start_matches('/'), &kind.name) {
        return Ok(schema);
    }
    let definitions = client.caches.definitions.all();
    let mut definitions = definitions.iter();
    let Some(definition) =
        definitions.find(|one| one.spec.group == kind.group && one.spec.names.kind == kind.name)
    else {
        return Ok(Value::Null);
    };
    // The cache has no schemas.
    let resource = resource_of::<Definition>();
    let whole = client.api.get(resource, "", definition.name()).await;
    let whole = whole.map_err(api_error("get", resource, "", definition.name()))?;
    let version = list(&whole, "spec.versions")
        .iter()
        .find(|version| version["name"] == kind.version);
    Ok(version.map_or(Value::Null, |version| {
        openapi::with_object_fields(version["schema"]["openAPIV3Schema"].clone())
    }))
}

fn params_kind(spec: &ValidatingAdmissionPolicySpec) -> Option<Kind> {
    let named = spec.param_kind.as_ref()?;
    let api_version = named.api_version.as_deref()?;
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    Some(Kind {
        group: group.to_owned(),
        version: version.to_owned(),
        name: named.kind.clone()?,
    })
}

async fn warnings(
    spec: &ValidatingAdmissionPolicySpec,
    objects: &[(Kind, Value)],
    params: &Value,
) -> Vec<ExpressionWarning> {
    let mut warnings = Vec::new();
    for (index, validation) in spec.validations.iter().flatten().enumerate() {
        let expressions = [
            ("expression", Some(&validation.expression)),
            ("messageExpression", validation.message_expression.as_ref()),
        ];
        for (field, source) in expressions {
            let Some(source) = source.filter(|source| !source.is_empty()) else {
                continue;
            };
            let errors = objects.iter().filter_map(|(kind, object)| {
                let error = PolicyScope { object, params }.check(source).err()?;
                Some(format!(
                    "{}/{}, Kind={}: {error}\n",
                    kind.group, kind.version, kind.name
                ))
            });
            let warning = Vec::from_iter(errors).join("\n");
            if !warning.is_empty() {
                warnings.push(ExpressionWarning {
                    field_ref: format!("spec.validations[{index}].{field}"),
                    warning,
                });
            }
            // A long policy must not keep the other controllers from this thread.
            tokio::task::yield_now().await;
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::testing::Cluster;

    #[tokio::test(start_paused = true)]
    async fn the_status_names_each_expression_that_does_not_fit_its_kind() {
        let mut cluster = Cluster::new();
        cluster.start();
        let rule = json!({"apiGroups": ["apps", "*"], "apiVersions": ["v1"], "resources": ["deployments"]});
        let validations = json!([
            {"expression": "object.spec.replicas > 1 && oldObject.metadata.labels.team == params.data.team"},
            {"expression": "object.spec.template.spec.containers.all(c, c.image != variables.image)"},
            {"expression": "object.spec.replicas > '1'", "messageExpression": "params.spec"},
        ]);
        let spec = json!({
            "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
            "matchConstraints": {"resourceRules": [rule]},
            "validations": validations,
        });
        cluster
            .api
            .put::<ValidatingAdmissionPolicy>(json!({"metadata": {"name": "p"}, "spec": spec}));
        cluster.settle(Duration::from_secs(10)).await;
        let policy = json!(cluster.api.one::<ValidatingAdmissionPolicy>("", "p"));
        let warnings = list(&policy, "status.typeChecking.expressionWarnings");
        let [first, second] = warnings else {
            panic!("{policy}")
        };
        assert_eq!(first["fieldRef"], "spec.validations[2].expression");
        let text = first["warning"].as_str().unwrap();
        assert!(
            text.starts_with("apps/v1, Kind=Deployment: ERROR") && text.contains("(int, string)"),
            "{text}"
        );
        assert_eq!(second["fieldRef"], "spec.validations[2].messageExpression");
        cluster.stop().await;
    }
}
