//! The manifests folder.

use std::fs;

use anyhow::Result;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Lan, User, eventually};

use super::write_manifest;
use crate::{has, same};

skiff_tests::cases! {
    root: a_folder_that_a_stranger_made_in_tmp_is_refused;
    ordinary:
        an_object_waits_for_its_definition_and_follows_its_file,
        pruning_deletes_only_what_the_folder_created;
}

fn object(kind: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}})
}

fn an_object_waits_for_its_definition_and_follows_its_file(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let widget = |field: &str, size: u32| json!({"apiVersion": "a.test/v1", "kind": "Widget", "metadata": {"name": "w", "namespace": "shop"}, field: size});
    let dir = write_manifest(&host, "a.yaml", &[widget("size", 1)])?;
    write_manifest(&host, "b.yaml", &[object("Namespace", "shop")])?;
    host.up(["--manifests", &dir]).succeeds()?;
    has(
        &host.skiff("status").succeeds()?,
        &[
            "1 objects applied",
            "a.yaml: Widget w",
            "CustomResourceDefinition",
        ],
    )?;

    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"size": {"type": "integer"}}}});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.a.test"},
        "spec": {"group": "a.test", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    host.kubectl_with_input("create -f -", definition.to_string())
        .succeeds()?;
    let has_size = |size| {
        has(
            &host
                .kubectl("get --raw /apis/a.test/v1/namespaces/shop/widgets/w")
                .succeeds()?,
            &[&format!("\"size\":{size}")],
        )
    };
    eventually("the retry", || has_size(1))?;
    write_manifest(&host, "a.yaml", &[widget("size", 2)])?;
    eventually("the change", || has_size(2))?;
    write_manifest(&host, "a.yaml", &[widget("sise", 3)])?;
    eventually("the error", || {
        has(&host.skiff("status -o json").succeeds()?, &["sise"])
    })?;
    has(&host.skiff("why -A").stdout, &["ManifestsFailed"])?;
    has_size(2)?;

    // `kubectl apply` takes a repeated variable and an exported object, which server-side apply refuses.
    let mut exported: Value = host
        .kubectl("create deployment twice --image absent.test/a --replicas 0 -o json")
        .succeeds()?
        .parse()?;
    host.kubectl("delete deployment twice").succeeds()?;
    exported["spec"]["template"]["spec"]["containers"][0]["env"] =
        json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]);
    let mut plain = exported.clone();
    plain["spec"]["template"]["spec"]["containers"][0]["env"] = json!([]);
    exported["spec"]["paused"] = true.into();
    for (object, paused) in [(exported, "true"), (plain, "")] {
        write_manifest(&host, "a.yaml", &[object])?;
        eventually("the Deployment", || {
            same(
                &*host
                    .kubectl("get deployment twice -o jsonpath={.spec.paused}")
                    .succeeds()?,
                paused,
            )
        })?;
    }
    eventually("the problem to end", || host.skiff("why -A").succeeds()).map(drop)
}

fn a_folder_that_a_stranger_made_in_tmp_is_refused(user: User) -> Result<()> {
    let dir = tempfile::tempdir_in("/tmp")?;
    std::os::unix::fs::chown(&dir, Some(4242), None)?;
    let refused = Cluster::new(user)?.up(format!("--manifests {}", dir.path().display()));
    has(&refused.fails(1)?, &["belongs to user 4242"])
}

fn pruning_deletes_only_what_the_folder_created(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let secrets = ["removed", "moved", "recreated", "owner"].map(|name| object("Secret", name));
    let dir = write_manifest(&host, "a.yaml", &secrets)?;
    host.up("").succeeds()?;
    host.kubectl("create secret generic adopted").succeeds()?;
    host.down().succeeds()?;
    write_manifest(
        &host,
        "b.yaml",
        &[object("Secret", "adopted"), object("Namespace", "shop")],
    )?;
    has(
        &host.up(["--manifests", &dir]).succeeds()?,
        &["applied 6 objects"],
    )?;
    host.kubectl("delete secret recreated").succeeds()?;
    host.kubectl("create secret generic recreated").succeeds()?;

    let mut claim = object("PersistentVolumeClaim", "data");
    let uid = host
        .kubectl("get secret owner -o jsonpath={.metadata.uid}")
        .succeeds()?;
    claim["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Secret", "name": "owner", "uid": uid}]);
    claim["spec"] = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    host.kubectl_with_input("create -f -", claim.to_string())
        .succeeds()?;

    fs::rename(&dir, host.home().join("elsewhere"))?;
    has(
        &host.skiff("manifests prune --yes").fails(1)?,
        &["nothing was pruned"],
    )?;
    fs::create_dir(&dir)?;
    has(&host.skiff("manifests prune --yes").fails(1)?, &["no objects"])?;
    write_manifest(&host, "c.yaml", &[object("Secret", "moved")])?;
    write_manifest(&host, "broken.yaml", &[json!({})])?;
    has(&host.skiff("manifests prune --yes").fails(1)?, &["broken.yaml"])?;
    write_manifest(&host, "broken.yaml", &[])?;
    has(&host.skiff("manifests prune").fails(1)?, &["--yes"])?;

    host.down().succeeds()?;
    host.up(["--manifests", &dir]).succeeds()?;
    has(
        &host.skiff("manifests prune --yes").succeeds()?,
        &["keeping Namespace shop", "deleted Secret default/removed"],
    )?;
    same(
        host.kubectl("get secrets -o name").succeeds()?.as_str(),
        "secret/adopted\nsecret/moved\nsecret/owner\nsecret/recreated\n",
    )
}
