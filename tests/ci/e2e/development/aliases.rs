//! Manifests that name the classes of kind and k3s.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Lan, User, eventually, shell_pod, web_deployment, web_service};

use crate::{has, same};

skiff_tests::cases! {
    ordinary: the_classes_of_kind_and_k3s_work_once_asked_for_and_until_they_exist;
}

fn claim(class: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": class},
        "spec": {"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}})
}

fn the_classes_of_kind_and_k3s_work_once_asked_for_and_until_they_exist(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    let up = |flags: &[&str]| {
        host.up([
            host.node_options(),
            flags.iter().map(ToString::to_string).collect(),
        ]
        .concat())
            .succeeds()
    };
    // The cluster is like one of an earlier release, whose first start after the upgrade names no such flag.
    up(&["--class-aliases=false"])?;
    host.down().succeeds()?;
    up(&[])?;
    let ns = host.namespace()?;
    let image = host.image("v1")?;
    ns.apply(&[web_deployment("web", &image, 1), web_service("web")])?;
    for class in ["nginx", "traefik", "skiff"] {
        let created = ns.kubectl(format!(
            "create ingress {class} --class {class} --rule {class}.test/*=web:80"
        ));
        same(created.stderr.contains("--class-aliases"), class != "skiff")?;
        created.succeeds()?;
    }
    has(
        &ns.kubectl_with_input("create -f -", claim("standard").to_string())
            .stderr,
        &["--class-aliases"],
    )?;
    let answers = |class: &str, status: &str| {
        eventually(class, || {
            let request =
                format!("-s -m 5 -o /dev/null -w %{{http_code}} -H Host:{class}.test http://127.0.0.1:8080");
            same(&*host.run("curl", request)?.succeeds()?, status)
        })
    };
    answers("skiff", "200")?;
    answers("nginx", "404")?;

    host.down().succeeds()?;
    up(&["--class-aliases"])?;
    answers("nginx", "200")?;
    answers("traefik", "200")?;
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "own"}, "spec": {"storageClassName": "local-path",
        "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Mi"}, "hostPath": {"path": host.home()}}});
    let mut pod = shell_pod("user", &image, "touch /v/file");
    pod["spec"]["restartPolicy"] = "Never".into();
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "standard"}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    ns.apply(&[volume, claim("local-path"), pod])?;
    ns.wait_succeeded("user")?;
    eventually("the user's volume", || {
        same(
            &*ns.kubectl("get pvc local-path -o jsonpath={.spec.volumeName}")
                .succeeds()?,
            "own",
        )
    })?;
    eventually("the events", || {
        let events = ns
            .kubectl("get events --field-selector reason=ClassAlias")
            .succeeds()?;
        has(
            &events,
            &[
                "ingress/nginx",
                "ingress/traefik",
                "persistentvolumeclaim/standard",
            ],
        )
    })?;

    // ingress-nginx is recognised under any name of its class, and so is any class that has the alias as its
    // name.
    for (name, controller, alias) in [
        ("edge", "k8s.io/ingress-nginx", "nginx"),
        ("traefik", "a.test/other", "traefik"),
    ] {
        ns.apply(&[
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": name},
            "spec": {"controller": controller}}),
        ])?;
        answers(alias, "404")?;
    }
    eventually("the addresses to go", || {
        let addresses = ns
            .kubectl("get ingress nginx traefik -o jsonpath={.items[*].status.loadBalancer.ingress}")
            .succeeds()?;
        ensure!(addresses.trim().is_empty(), "{addresses}");
        Ok(())
    })
}
