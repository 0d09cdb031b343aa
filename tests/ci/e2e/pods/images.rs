//! Image sources, and the messages when a pull fails.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Pod;
use rustix::process::Signal;
use serde_json::json;
use skiff_tests::{Cluster, Registry, Role, User, container_status, eventually, need, run, shell_pod};

use crate::{has, same};

skiff_tests::cases! {
    shared:
        an_image_that_does_not_exist_is_tried_again_and_said_so,
        the_policy_never_uses_what_is_there,
        an_image_is_known_by_its_digest,
        a_private_registry_wants_the_pull_secrets_of_pod_or_account,
        a_personal_login_serves_the_command_and_pods_only_if_lent,
        the_policy_always_prefers_the_registry_and_leaves_the_import_its_tag,
        an_image_with_odd_layers_and_volumes_runs;
    ordinary:
        an_image_of_an_earlier_release_is_verified_before_a_new_pod_runs_it,
        a_restart_without_a_server_is_reported_once_its_image_is_not_the_clusters;
}

fn waits_for(reason: &'static str) -> impl Fn(&Pod) -> bool {
    move |pod| {
        let waiting = container_status(pod, "main")
            .and_then(|s| s.state.as_ref())
            .and_then(|s| s.waiting.as_ref());
        waiting.is_some_and(|waiting| waiting.reason.as_deref() == Some(reason))
    }
}

fn an_image_that_does_not_exist_is_tried_again_and_said_so(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let image = cluster.registry()?.reference("nonsense");
    ns.apply(&[shell_pod("p", &image, "true")])?;
    ns.wait_pod("p", "to wait for its image", |pod| {
        waits_for("ErrImagePull")(pod) || waits_for("ImagePullBackOff")(pod)
    })?;
    ns.wait_pod("p", "to back off", waits_for("ImagePullBackOff"))?;
    // The column shows ErrImagePull for a moment after each attempt.
    eventually("the status column", || {
        has(&ns.kubectl("get pods").succeeds()?, &["ImagePullBackOff", "0/1"])
    })?;
    eventually("the events", || {
        let events = ns.kubectl("get events").succeeds()?;
        has(
            &events,
            &[
                "Failed to pull image",
                "Error: ErrImagePull",
                "Back-off pulling image",
            ],
        )
    })
}

fn the_policy_never_uses_what_is_there(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    let with = |name: &str, image: &str, policy: &str| {
        let mut object = shell_pod(name, image, "echo ran");
        object["spec"]["containers"][0]["imagePullPolicy"] = json!(policy);
        object
    };
    let image = cluster.image("v2")?;
    ns.apply(&[with("absent", &cluster.registry()?.reference("absent"), "Never")])?;
    ns.wait_pod("absent", "to be refused", waits_for("ErrImageNeverPull"))?;
    eventually("the events", || {
        let events = ns.kubectl("get events").succeeds()?;
        has(
            &events,
            &[
                "is not present with pull policy of Never",
                "Error: ErrImageNeverPull",
            ],
        )
    })?;
    ns.apply(&[with("pulls", &image, "Always")])?;
    same(ns.wait_succeeded("pulls")?.as_str(), "ran\n")?;
    ns.apply(&[with("there", &image, "Never")])?;
    same(ns.wait_succeeded("there")?.as_str(), "ran\n")
}

fn an_image_is_known_by_its_digest(cluster: &Cluster) -> Result<()> {
    let ns = cluster.namespace()?;
    ns.apply(&[shell_pod("p", &cluster.image("v1")?, "true")])?;
    ns.wait_succeeded("p")?;
    let id = ns
        .kubectl("get pod p -o jsonpath={.status.containerStatuses[0].imageID}")
        .succeeds()?;
    has(&id, &["@sha256:"])?;
    ns.apply(&[shell_pod("q", &id, "echo by digest")])?;
    same(ns.wait_succeeded("q")?.as_str(), "by digest\n")
}

fn a_private_registry_wants_the_pull_secrets_of_pod_or_account(cluster: &Cluster) -> Result<()> {
    let registry = Registry::private()?;
    let ns = cluster.namespace()?;
    let with = |name: &str, secret: Option<&str>| {
        let mut object = shell_pod(name, &registry.reference("v1"), "echo let in");
        object["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
        if let Some(secret) = secret {
            object["spec"]["imagePullSecrets"] = json!([{ "name": secret }]);
        }
        object
    };
    let server = format!("--docker-server={}", registry.address());
    for (name, password) in [("good", "secret"), ("wrong", "nonsense")] {
        let password = format!("--docker-password={password}");
        let user = "--docker-username=someone";
        ns.kubectl([
            "create",
            "secret",
            "docker-registry",
            name,
            &server,
            user,
            &password,
        ])
        .succeeds()?;
    }
    let elsewhere = "--docker-server=registry.test";
    let words = [
        "create",
        "secret",
        "docker-registry",
        "elsewhere",
        elsewhere,
        "--docker-username=someone",
    ];
    let mut words = words.to_vec();
    words.push("--docker-password=secret");
    ns.kubectl(words.as_slice()).succeeds()?;
    ns.apply(&[
        with("nobody", None),
        with("wrong", Some("wrong")),
        with("elsewhere", Some("elsewhere")),
        with("missing", Some("missing")),
        with("good", Some("good")),
    ])?;
    same(ns.wait_succeeded("good")?.as_str(), "let in\n")?;
    for name in ["nobody", "wrong", "elsewhere", "missing"] {
        ns.wait_pod(name, "to be refused", |pod| {
            waits_for("ErrImagePull")(pod) || waits_for("ImagePullBackOff")(pod)
        })?;
    }
    eventually("the events", || {
        has(
            &ns.kubectl("get events").succeeds()?,
            &[
                "Failed to pull image",
                "Unable to retrieve some image pull secrets (missing); attempting to pull the image may not succeed.",
            ],
        )
    })?;
    // The node now has the image, but only for pods with the credentials that pulled it.
    let template = "get pod good -o jsonpath={.status.containerStatuses[0].imageID}";
    let by_digest = ns.kubectl(template).succeeds()?;
    let cached = |name: &str, secret: Option<&str>, policy: &str| {
        let mut object = with(name, secret);
        object["spec"]["containers"][0]["imagePullPolicy"] = json!(policy);
        object
    };
    let mut digest = cached("digest", Some("wrong"), "Never");
    digest["spec"]["containers"][0]["image"] = json!(by_digest);
    let mut volume = shell_pod("volume", &cluster.image("v1")?, "true");
    let source = json!({"reference": registry.reference("v1"), "pullPolicy": "Never"});
    volume["spec"]["volumes"] = json!([{"name": "v", "image": source}]);
    volume["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
    ns.apply(&[
        cached("owner", Some("good"), "Never"),
        cached("stranger", None, "IfNotPresent"),
        digest,
        volume,
    ])?;
    same(ns.wait_succeeded("owner")?.as_str(), "let in\n")?;
    for name in ["stranger", "digest", "volume"] {
        eventually("the refusal", || {
            let events = format!("get events --field-selector involvedObject.name={name}");
            has(&ns.kubectl(events).succeeds()?, &["was pulled with a Secret"])
        })?;
    }
    // The ServiceAccount's pull secrets apply to every pod that names none.
    let patch = r#"{"imagePullSecrets": [{"name": "good"}]}"#;
    ns.kubectl(["patch", "serviceaccount", "default", "-p", patch])
        .succeeds()?;
    ns.apply(&[with("by-account", None)])?;
    same(ns.wait_succeeded("by-account")?.as_str(), "let in\n")?;
    let found = ns
        .kubectl("get pod by-account -o jsonpath={.spec.imagePullSecrets[*].name}")
        .succeeds()?;
    same(found.as_str(), "good")
}

fn a_personal_login_serves_the_command_and_pods_only_if_lent(cluster: &Cluster) -> Result<()> {
    let registry = Registry::private()?;
    let ns = cluster.namespace()?;
    let host = registry.address();
    let image = registry.reference("v1");
    let dir = tempfile::tempdir_in(cluster.home())?;
    cluster.user().own(dir.path())?;
    let helper = dir.path().join("docker-credential-test");
    let answer = r#"{"Username": "someone", "Secret": "secret"}"#;
    // Written by another process: a file that one of our forks still has open for writing cannot be executed.
    let script = format!("#!/bin/sh\n[ \"$1 $(cat)\" = 'get {host}' ] && echo '{answer}'\n");
    skiff_tests::run_with_input(Command::new("tee").arg(&helper), script.as_bytes())?.succeeds()?;
    fs::set_permissions(&helper, fs::Permissions::from_mode(0o755))?;
    fs::write(
        dir.path().join("config.json"),
        json!({"credHelpers": {&host: "test"}}).to_string(),
    )?;
    let mut pull = cluster.skiff_command(["image", "pull", &image])?;
    has(&run(&mut pull)?.fails(1)?, &["access denied with no credentials"])?;
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH")?);
    has(
        &run(pull.env("DOCKER_CONFIG", dir.path()).env("PATH", path))?.succeeds()?,
        &["pulled "],
    )?;

    // A login after the agent's start.
    let docker = cluster.home().join(".docker");
    fs::create_dir(&docker)?;
    let login = json!({"auths": {&host: {"username": "someone", "password": "secret"}}});
    fs::write(docker.join("config.json"), login.to_string())?;
    // Root's own logins are the node's.
    let must_lend = cluster.user() != User::Root;
    let outcome = || {
        let start = |name: &str| {
            let mut pod = shell_pod(name, &image, "echo let in");
            pod["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
            ns.apply(&[pod])
        };
        if must_lend {
            start("refused")?;
            eventually("the refusal", || {
                let advice = format!("image login --lend {host}/");
                has(
                    &ns.kubectl("get events").succeeds()?,
                    &["no credentials", &advice],
                )
            })?;
            cluster.skiff(["image", "login", "--lend", &host]).succeeds()?;
        }
        start("p")?;
        ns.wait_succeeded("p")
    };
    let output = outcome();
    fs::remove_file(docker.join("config.json"))?;
    let withdraw = || cluster.skiff(["image", "login", "--withdraw", &host]);
    let withdrawn = withdraw().succeeds().is_ok();
    same((output?.as_str(), withdrawn), ("let in\n", must_lend))?;
    has(&withdraw().fails(1)?, &["no login is lent"])
}

fn an_image_of_an_earlier_release_is_verified_before_a_new_pod_runs_it(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let registry = Registry::private()?;
    let ns = cluster.namespace()?;
    let host = registry.address();
    let image = registry.reference("v1");
    let docker = cluster.home().join(".docker");
    fs::create_dir(&docker)?;
    let login = json!({"auths": {&host: {"username": "someone", "password": "secret"}}});
    fs::write(docker.join("config.json"), login.to_string())?;
    cluster.skiff(["image", "pull", &image]).succeeds()?;
    // The index becomes that of 0.5.0, which has misread the image's environment.
    let path = cluster.data_dir().join("agent/images/index.json");
    let mut index: serde_json::Value = serde_json::from_slice(&fs::read(&path)?)?;
    for record in index["images"]
        .as_object_mut()
        .context("the images")?
        .values_mut()
    {
        record.as_object_mut().context("an image")?.remove("verified");
        record["process"]["env"] = json!(["MISREAD=misread"]);
    }
    fs::write(&path, index.to_string())?;
    let start = |name: &str, policy: &str| {
        let mut pod = shell_pod(name, &image, "echo let in $MISREAD");
        pod["spec"]["containers"][0]["imagePullPolicy"] = json!(policy);
        ns.apply(&[pod])
    };
    for (name, policy) in [("asks", "IfNotPresent"), ("never", "Never")] {
        start(name, policy)?;
        eventually("the refusal", || {
            let events = format!("get events --field-selector involvedObject.name={name}");
            has(
                &ns.kubectl(events).succeeds()?,
                &["was pulled with a Secret or a login"],
            )
        })?;
        ns.kubectl(["delete", "pod", name]).succeeds()?;
    }
    cluster.skiff(["image", "login", "--lend", &host]).succeeds()?;
    start("lent", "IfNotPresent")?;
    same(ns.wait_succeeded("lent")?.as_str(), "let in\n")
}

fn a_restart_without_a_server_is_reported_once_its_image_is_not_the_clusters(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let dir = tempfile::tempdir_in(cluster.home())?;
    let base = concat!(env!("CARGO_MANIFEST_DIR"), "/../lib/hello-image.sh");
    let script = r#"bash "$0" . - && chmod -R a+rX ."#;
    run(Command::new("bash").args(["-c", script, base]).current_dir(&dir))?.succeeds()?;
    let (image, layout) = ("registry.test/web:v1", dir.path().join("layout"));
    cluster
        .skiff(format!("image import --name {image} {}", layout.display()))
        .succeeds()?;
    let mut pod = shell_pod("web", image, "exec sleep 3600");
    pod["spec"]["restartPolicy"] = json!("Always");
    ns.apply(&[pod])?;
    ns.wait_ready("web")?;
    let container = || {
        let mut processes = cluster.processes_with(Role::Container).into_iter();
        processes
            .find(|process| process.command.starts_with("sleep") && process.is_alive())
            .context("the container")
    };
    let first = eventually("the first container", container)?;
    // `skiff image remove` would refuse, because the container runs on its own machine.
    cluster
        .kubectl("delete --raw /skiff/v1/registry/registry.test/web/manifests/v1")
        .succeeds()?;

    let server = cluster.processes_with(Role::Server).pop().context("the server")?;
    server.stop()?;
    first.kill();
    let restart = eventually("the restart", || {
        anyhow::ensure!(container()? != first, "the first container still runs");
        Ok(())
    });
    server.signal(Signal::CONT);
    restart?;
    eventually("the warning", || {
        let events = ns.kubectl("get events --field-selector reason=ImageNotResolved");
        has(&events.succeeds()?, &["pod/web", "is no longer the cluster's"])
    })
}

fn the_policy_always_prefers_the_registry_and_leaves_the_import_its_tag(cluster: &Cluster) -> Result<()> {
    let registry = Registry::private()?;
    let ns = cluster.namespace()?;
    let host = registry.address();
    let login = format!("--docker-server={host} --docker-username=someone --docker-password=secret");
    ns.kubectl(format!("create secret docker-registry login {login}"))
        .succeeds()?;
    let dir = tempfile::tempdir_in(cluster.home())?;
    let base = concat!(env!("CARGO_MANIFEST_DIR"), "/../lib/hello-image.sh");
    let script =
        r#"bash "$0" . - && umoci config --image layout:v1 --config.env FROM=import && chmod -R a+rX ."#;
    run(Command::new("bash").args(["-c", script, base]).current_dir(&dir))?.succeeds()?;
    let [pushed, local, absent] = ["v1", "v2", "absent"].map(|tag| registry.reference(tag));
    for (name, flag) in [(&pushed, ""), (&local, " --local"), (&absent, "")] {
        let layout = dir.path().join("layout");
        cluster
            .skiff(format!("image import{flag} --name {name} {}", layout.display()))
            .succeeds()?;
    }
    let runs = |name: &str, image: &str, policy: &str, expected: &str, event: &str| {
        let mut pod = shell_pod(name, image, "echo ${FROM:-registry}");
        pod["spec"]["containers"][0]["imagePullPolicy"] = json!(policy);
        pod["spec"]["imagePullSecrets"] = json!([{"name": "login"}]);
        ns.apply(&[pod])?;
        same(ns.wait_succeeded(name)?.trim(), expected)?;
        eventually("the event", || {
            let events = format!("get events --field-selector involvedObject.name={name}");
            has(&ns.kubectl(events).succeeds()?, &[event])
        })
    };
    runs("pushed", &pushed, "Always", "registry", "ImportNotUsed")?;
    runs("local", &local, "Always", "registry", "ImportNotUsed")?;
    runs("absent", &absent, "Always", "import", "did not supply it")?;
    runs("kept", &local, "IfNotPresent", "import", "already present")?;
    drop(registry);
    runs("down", &local, "Always", "import", "did not supply it")?;
    ns.kubectl("delete pods --all").succeeds()?;
    for name in [&pushed, &local, &absent] {
        eventually("the removal", || {
            cluster.skiff(["image", "remove", name]).succeeds()
        })?;
    }
    Ok(())
}

/// Adds to the test image: a layer with directories, an empty layer twice, and a layer with files but no
/// directories.
const ODD_IMAGE: &str = r#"
    bash "$0" . -
    mkdir -p files/home/web files/data
    echo seed | tee files/home/web/seed files/data/seed >files/large
    chmod -R a+rX files
    add() {
        tar -C files --no-recursion --numeric-owner -cf layer.tar "$@"
        umoci raw add-layer --image layout:v1 layer.tar
    }
    add --owner 1000 --group 1000 --mode 750 home/web data
    add --files-from /dev/null
    add --owner 400123 --group 0 --mode 4644 large home/web/seed data/seed
    add --files-from /dev/null
    umoci config --image layout:v1 --config.user web --config.volume /data --config.volume /new --config.volume /mounted/db
    chmod -R a+rX .
"#;

fn an_image_with_odd_layers_and_volumes_runs(cluster: &Cluster) -> Result<()> {
    need("umoci")?;
    let ns = cluster.namespace()?;
    let dir = tempfile::tempdir_in(cluster.home())?;
    let base = concat!(env!("CARGO_MANIFEST_DIR"), "/../lib/hello-image.sh");
    run(Command::new("bash")
        .args(["-ec", ODD_IMAGE, base])
        .current_dir(&dir))?
    .succeeds()?;
    let image = "localhost/odd:v1";
    cluster
        .skiff(format!(
            "image import --name {image} {}/layout",
            dir.path().display()
        ))
        .succeeds()?;
    let script = "stat -c '%n %u %a' /home/web /data /new /large; touch /data/file; cat /data/seed /large; ls /mounted";
    let mut pod = shell_pod("p", image, &format!("set -e; {script}"));
    pod["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let container = &mut pod["spec"]["containers"][0];
    container["securityContext"] = json!({"readOnlyRootFilesystem": true});
    container["volumeMounts"] = json!([{"name": "v", "mountPath": "/mounted"}]);
    ns.apply(&[pod])?;
    let large = if cluster.user() == User::Root {
        "400123 4644"
    } else {
        "65534 644"
    };
    let expected = format!("/home/web 1000 750\n/data 1000 750\n/new 0 755\n/large {large}\nseed\nseed\n");
    same(ns.wait_succeeded("p")?, expected)
}
