//! The built-in registry, with skopeo as its client.

use anyhow::Result;
use serde_json::json;
use skiff_tests::{Host, Lan, Output, User, eventually, run};

use super::{build, fails_to_pull, runs, start};
use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        an_engine_pushes_after_a_login,
        a_push_needs_a_token_a_role_and_loopback;
}

const APP: &str = "127.0.0.1:6443/team/app:v1";

/// Runs skopeo with the home and the logins of the host's user.
fn skopeo(host: &Host, words: &str) -> Result<Output> {
    let home = host.home().display().to_string();
    host.run(
        "env",
        format!("HOME={home} REGISTRY_AUTH_FILE={home}/auth.json skopeo --insecure-policy {words}"),
    )
}

fn an_engine_pushes_after_a_login(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, [node]) = start(&lan, user, &[])?;
    let ns = server.namespace()?;
    let home = server.home();
    // skopeo is the only engine on the path.
    for program in ["skopeo", "nsenter"] {
        std::os::unix::fs::symlink(skiff_tests::need(program)?, home.join(program))?;
    }
    let mut login = server.skiff_command("image login")?;
    run(login
        .env("PATH", &home)
        .env("REGISTRY_AUTH_FILE", home.join("auth.json")))?
    .succeeds()?;
    let advertised = server.kubectl("get -n kube-public configmap local-registry-hosting -o yaml");
    has(
        &advertised.succeeds()?,
        &["localRegistryHosting.v1", r#"host: "127.0.0.1:6443""#],
    )?;

    for (version, format) in [("one", "oci"), ("two", "v2s2")] {
        skopeo(
            &server,
            &format!(
                "copy -f {format} oci:{}:v1 docker://{APP}",
                build(&server, version)?
            ),
        )?
        .succeeds()?;
        runs(&ns, &node, APP, version)?;
    }
    fails_to_pull(&ns, &node, "team/app:v1", &format!("the cluster has \"{APP}\""))?;
    has(
        &skopeo(&server, "list-tags docker://127.0.0.1:6443/team/app")?.succeeds()?,
        &["\"v1\""],
    )?;
    skopeo(
        &server,
        &format!("copy docker://{APP} dir:{}/back", home.display()),
    )?
    .succeeds()?;
    has(
        &skopeo(&server, &format!("delete docker://{APP}"))?.stderr,
        &["cannot delete"],
    )
}

fn a_push_needs_a_token_a_role_and_loopback(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let (server, [node]) = start(&lan, user, &[])?;
    let ns = server.namespace()?;
    let layout = build(&server, "one")?;
    let token = ns.kubectl("create token default").succeeds()?;
    let login = format!("--dest-creds any:{}", token.trim());
    let push = |host, login: &str, name: &str| {
        skopeo(
            host,
            &format!("copy --dest-tls-verify=false {login} oci:{layout}:v1 docker://{name}"),
        )
    };
    has(
        &push(&server, "--dest-no-creds", APP)?.stderr,
        &["authentication required"],
    )?;
    has(
        &push(&server, "--dest-creds any:wrong", APP)?.stderr,
        &["authentication required"],
    )?;
    has(&push(&server, &login, APP)?.stderr, &["403"])?;

    let remote = format!("{}:6443/team/app", server.address());
    let names = ["127.0.0.1:6443/team/app", &remote];
    let rule = json!({"apiGroups": ["skiff.dev"], "resources": ["images"], "resourceNames": names, "verbs": ["get", "create"]});
    ns.apply(&[json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "app"}, "rules": [rule]})])?;
    server
        .kubectl(format!(
            "create clusterrolebinding app --clusterrole app --serviceaccount {}:default",
            ns.name()
        ))
        .succeeds()?;
    eventually("the role", || push(&server, &login, APP)?.succeeds())?;
    has(
        &push(&server, &login, "127.0.0.1:6443/team/other:v1")?.stderr,
        &["403"],
    )?;
    same(push(&node, &login, &remote)?.succeeds().is_ok(), false)?;

    // Neither a manifest without its blobs nor a blob with another's digest changes anything.
    let root = "/v2/team/app";
    let digest = format!("sha256:{}", "0".repeat(64));
    let manifest = json!({"config": {"digest": digest, "size": 1}}).to_string();
    let send = |method, path: String| {
        let user = format!("any:{}", token.trim());
        let url = format!("https://127.0.0.1:6443{root}/{path}");
        server
            .run("curl", ["-sk", "-u", &user, "-X", method, "-d", &manifest, &url])?
            .succeeds()
    };
    has(
        &send("POST", format!("blobs/uploads/?digest={digest}"))?,
        &["DIGEST_INVALID"],
    )?;
    has(&send("PUT", "manifests/v1".into())?, &["MANIFEST_BLOB_UNKNOWN"])?;
    has(
        &server
            .kubectl("get --raw /api/v1/nodes/host-2/proxy/transfers")
            .fails(1)?,
        &["NotFound"],
    )?;
    runs(&ns, &node, APP, "one")?;

    server.end("server", rustix::process::Signal::TERM)?;
    server.serve("--expose-registry")?;
    push(&node, &login, &remote)?.succeeds().map(drop)
}
