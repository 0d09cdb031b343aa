//! The table of skiff's annotations, labels and conditions: it is complete, and no tenant's write gets past
//! it.

use std::{collections::BTreeSet, fs, path::Path};

use anyhow::Result;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use regex::Regex;
use serde_json::{Value, json};
use skiff_api::keys::{KEYS, Writer};

use super::{DEFAULT, MERGE, RBAC, cluster, create, grant};
use crate::support::{Answer, Client, Cluster, eventually};

/// Adds the names with skiff's prefix that are whole string literals in the product code below `path`.
fn collect(path: &Path, literal: &Regex, names: &mut BTreeSet<String>) -> Result<()> {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    if stem.ends_with("tests") || stem == "testing" || path.ends_with("admission/keys.rs") {
        return Ok(());
    }
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            collect(&entry?.path(), literal, names)?;
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path)?;
        let product = text.split("mod tests {").next().unwrap_or_default();
        let found = literal
            .captures_iter(product)
            .filter(|groups| groups.get(1).is_none());
        names.extend(found.map(|groups| groups[2].to_owned()));
    }
    Ok(())
}

/// Searches the source text, because keys are plain strings in JSON objects. No type can make a crate declare
/// a new one, and no lint looks at the content of a literal.
#[test]
fn every_key_in_the_source_code_has_one_rule() -> Result<()> {
    // A literal that is tested as a prefix is not a key.
    let literal = Regex::new(
        r#"(starts_with\()?"((?:skiff\.dev|skiff)/[A-Za-z][\w.-]*|[a-z.]+\.skiff\.dev/[\w.-]*)""#,
    )?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut named = BTreeSet::new();
    for folder in [
        "control",
        "dashboard",
        "lib",
        "netns-proxy",
        "node-agent",
        "runtime",
        "src",
    ] {
        collect(&root.join(folder), &literal, &mut named)?;
    }
    for key in KEYS.iter().flat_map(|(_, keys)| *keys) {
        assert!(
            named.remove(*key),
            "{key} has two rules, or the source code no longer names it"
        );
    }
    assert!(
        named.is_empty(),
        "admission/keys.rs must say who may write {named:?}"
    );
    Ok(())
}

/// Returns a user with the role `admin` in the namespace `default`.
pub(super) async fn tenant(cluster: &Cluster, admin: &Client) -> Result<Client> {
    // No controller aggregates the roles here.
    for role in ["admin", "edit", "view"] {
        let binding = json!({"metadata": {"name": role}, "subjects": [{"kind": "User", "name": "tenant"}],
            "roleRef": {"kind": "ClusterRole", "name": format!("system:aggregate-to-{role}")}});
        create(admin, &format!("{RBAC}/namespaces/default/rolebindings"), binding).await?;
    }
    let tenant = cluster.client(Some(&cluster.identity("tenant", &[])?))?;
    let services = format!("{DEFAULT}/services");
    eventually("the tenant has its roles", async || {
        Ok(tenant.get(&services).await?.code == 200)
    })
    .await?;
    Ok(tenant)
}

fn sample(plural: &str, name: &str) -> Value {
    let (kind, spec) = match plural {
        "services" => ("Service", json!({"ports": [{"port": 80}]})),
        "persistentvolumeclaims" => (
            "PersistentVolumeClaim",
            json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}),
        ),
        "pods" => ("Pod", json!({"containers": [{"name": "c", "image": "c"}]})),
        _ => panic!("add a sample of {plural}"),
    };
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Sets or removes an annotation of a stored object, by a random kind of request.
async fn write(
    rng: &mut StdRng,
    client: &Client,
    path: &str,
    key: &str,
    value: Option<String>,
) -> Result<Answer> {
    let mut object = client.get(path).await?.json();
    let mut annotations = object["metadata"]["annotations"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    annotations.remove(key);
    annotations.extend(value.clone().map(|value| (key.to_owned(), value.into())));
    object["metadata"]["annotations"] = json!(annotations);
    let patch = json!({"metadata": {"annotations": {key: value}}});
    match rng.random_range(0..5) {
        0 => client.put(path, &object).await,
        1 => client.patch(path, MERGE, &patch).await,
        2 => client.patch(path, "strategic-merge-patch+json", &patch).await,
        3 => {
            let replace = json!([{"op": "add", "path": "/metadata/annotations", "value": annotations}]);
            client.patch(path, "json-patch+json", &replace).await
        }
        _ => {
            object["metadata"]
                .as_object_mut()
                .unwrap()
                .remove("managedFields");
            client
                .patch(
                    &format!("{path}?fieldManager=test&force=true"),
                    "apply-patch+yaml",
                    &object,
                )
                .await
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_write_of_a_controllers_key_is_accepted_and_has_no_effect() -> Result<()> {
    let (cluster, admin) = cluster().await?;
    let tenant = tenant(&cluster, &admin).await?;
    let rng = &mut StdRng::seed_from_u64(1);
    let rules = KEYS
        .iter()
        .flat_map(|(writer, keys)| keys.iter().map(move |key| (*writer, *key)));
    for (number, (writer, key)) in rules.enumerate() {
        let (Writer::Controller(plural, _) | Writer::Server(plural)) = writer else {
            continue;
        };
        let collection = format!("{DEFAULT}/{plural}");
        let name = format!("object-{number}");
        let mut exported = sample(plural, &name);
        exported["metadata"]["annotations"] = json!({key: "forged"});
        let created = create(&tenant, &collection, exported).await?;
        assert!(created["metadata"]["annotations"][key].is_null(), "{key}");

        let path = format!("{collection}/{name}");
        let mut expected = Value::Null;
        let mut owners = Vec::new();
        if let Writer::Controller(_, account) = writer {
            let user = format!("system:serviceaccount:kube-system:{account}");
            owners = vec![
                admin.clone(),
                cluster.client(Some(&cluster.identity(&user, &[])?))?,
            ];
        }
        for step in 0..20 {
            if let Some(owner) = owners.choose(rng)
                && step % 4 == 2
            {
                expected = json!(format!("real-{step}"));
                let patch = json!({"metadata": {"annotations": {key: expected}}});
                assert_eq!(owner.patch(&path, MERGE, &patch).await?.code, 200, "{key}");
            }
            let value = rng.random_bool(0.7).then(|| format!("forged-{step}"));
            let answer = write(rng, &tenant, &path, key, value).await?;
            assert_eq!(answer.code, 200, "{key}, step {step}: {:?}", answer.body);
            assert_eq!(
                answer.json()["metadata"]["annotations"][key],
                expected,
                "{key}, step {step}"
            );
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_edit_a_namespace_cannot_hand_it_backups() -> Result<()> {
    let (cluster, admin) = cluster().await?;
    let role = json!({"metadata": {"name": "namespaces"},
        "rules": [{"apiGroups": [""], "resources": ["namespaces"], "verbs": ["patch"]}]});
    create(&admin, &format!("{RBAC}/clusterroles"), role).await?;
    let binding = json!({"metadata": {"name": "namespaces"}, "subjects": [{"kind": "User", "name": "owner"}],
        "roleRef": {"kind": "ClusterRole", "name": "namespaces"}});
    create(&admin, &format!("{RBAC}/clusterrolebindings"), binding).await?;
    let owner = cluster.client(Some(&cluster.identity("owner", &[])?))?;
    let key = skiff_protocol::volume::ADOPTED_BACKUPS;
    let patch = json!({"metadata": {"annotations": {key: "{}"}}});
    eventually("the user has the role", async || {
        Ok(owner.patch(DEFAULT, MERGE, &patch).await?.code == 200)
    })
    .await?;
    for (client, expected) in [(&owner, Value::Null), (&admin, json!("{}"))] {
        let patched = client.patch(DEFAULT, MERGE, &patch).await?.json();
        assert_eq!(patched["metadata"]["annotations"][key], expected);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cannot_write_the_places_that_are_out_of_reach() -> Result<()> {
    let (cluster, admin) = cluster().await?;
    let tenant = tenant(&cluster, &admin).await?;
    for (writer, keys) in KEYS {
        let Writer::OutOfReach(place) = writer else {
            continue;
        };
        let (plural, subresource) = place.split_once('/').unwrap_or((place, ""));
        let row = skiff_resources::table().iter().find(|row| row.plural == plural);
        let group = match plural {
            "gateways" => "gateway.networking.k8s.io",
            _ => &row.expect("it is a resource").group,
        };
        for verb in ["create", "update", "patch"] {
            let what = json!({"verb": verb, "group": group, "resource": plural, "subresource": subresource, "namespace": "default"});
            let review = json!({"spec": {"resourceAttributes": what}});
            let review = create(
                &tenant,
                "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews",
                review,
            )
            .await?;
            assert_eq!(review["status"]["allowed"], false, "{verb} {place}");
        }
        // A Gateway is a custom resource, which this cluster does not define.
        if subresource == "status" && row.is_some() {
            let condition = |key| json!({"type": key, "status": "True", "reason": "Forged", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
            let status = json!({"conditions": Vec::from_iter(keys.iter().map(condition))});
            let mut forged = sample(plural, "forged");
            forged["status"] = status;
            let created = create(&tenant, &format!("{DEFAULT}/{plural}"), forged.clone()).await?;
            let patched = tenant
                .patch(&format!("{DEFAULT}/{plural}/forged"), MERGE, &forged)
                .await?
                .json();
            assert!(created["status"]["conditions"].is_null());
            assert_eq!(patched["status"], created["status"]);
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_for_an_existing_pod_needs_the_permission_to_exec() -> Result<()> {
    let (cluster, admin) = cluster().await?;
    grant(
        &admin,
        "pods",
        "labeller",
        json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "update", "patch"]}),
    )
    .await?;
    let labeller = cluster.client(Some(&cluster.identity("labeller", &[])?))?;
    let tenant = tenant(&cluster, &admin).await?;
    create(&tenant, &format!("{DEFAULT}/pods"), sample("pods", "db")).await?;
    let path = format!("{DEFAULT}/pods/db");
    let rng = &mut StdRng::seed_from_u64(1);
    let hooks = KEYS.iter().filter(|(writer, _)| *writer == Writer::PodExec);
    for key in hooks.flat_map(|(_, keys)| *keys) {
        for (client, key, code) in [
            (&labeller, *key, 403),
            (&tenant, key, 200),
            (&labeller, "note", 200),
        ] {
            assert_eq!(
                write(rng, client, &path, key, Some("c".into())).await?.code,
                code,
                "{key}"
            );
        }
    }
    cluster.stop().await;
    Ok(())
}
