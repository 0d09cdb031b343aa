//! Objects with zero values, as charts write them, and kubectl, whose Go types drop them.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Namespace, web_deployment};

skiff_tests::cases! {
    shared: an_object_written_back_by_a_go_client_is_unchanged;
}

/// Passes an object through kubectl's Go types and replaces the stored one with the result.
fn write_back(space: &Namespace<'_>, object: &str) -> Result<()> {
    let mut read: Value = serde_json::from_str(&space.kubectl(["get", object, "-o=json"]).succeeds()?)?;
    // The controllers and the agent may write its status meanwhile.
    read["metadata"]["resourceVersion"].take();
    let typed = space
        .kubectl_with_input("set image --local -f - web=placeholder -o json", read.to_string())
        .succeeds()?;
    let image = space.cluster().image("v1")?;
    space
        .kubectl_with_input("replace -f -", typed.replace("placeholder", &image))
        .succeeds()?;
    Ok(())
}

fn an_object_written_back_by_a_go_client_is_unchanged(cluster: &Cluster) -> Result<()> {
    let space = cluster.namespace()?;
    let mut deployment = web_deployment("web", &cluster.image("v1")?, 1);
    let spec = &mut deployment["spec"]["template"]["spec"];
    spec["hostNetwork"] = json!(false);
    spec["securityContext"] = json!({"sysctls": []});
    spec["containers"][0]["env"] = json!([{"name": "A", "value": ""}]);
    spec["containers"][0]["resources"] = json!({"limits": {}});
    let apply = || {
        space
            .kubectl_with_input("apply --server-side -f -", deployment.to_string())
            .succeeds()
    };
    apply()?;
    space.wait_rolled_out("web")?;
    let pods = space.pods("app=web")?;

    write_back(&space, &format!("pod/{}", pods[0]))?;
    write_back(&space, "deployment/web")?;
    apply()?;
    let generation = space.wait_rolled_out("web")?.metadata.generation;
    ensure!(generation == Some(1), "generation {generation:?}");
    let later = space.pods("app=web")?;
    ensure!(later == pods, "{pods:?} were replaced by {later:?}");
    Ok(())
}
