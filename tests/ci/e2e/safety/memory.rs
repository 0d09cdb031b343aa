//! Requests cannot use up a server's memory or descriptors.

use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, future::try_join_all, stream::FuturesUnordered};
use http::Request;
use kube::{
    Client, Config,
    client::Body,
    config::{AuthInfo, KubeConfigOptions, Kubeconfig},
};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Process, Role, User, eventually, run};

use crate::{has, same};

skiff_tests::cases! {
    ordinary:
        defaults_stay_within_a_memory_cap,
        dense_objects_stay_within_a_memory_cap,
        unread_lists_stay_within_a_memory_cap,
        a_tenant_and_a_stranger_leave_descriptors_for_others;
}

/// The number of ConfigMaps that consist of nested maps.
const DENSE: usize = 12;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Returns a client with the role `edit` in the default namespace, which does not retry.
fn tenant(cluster: &Cluster) -> Result<Client> {
    cluster.kubectl("create serviceaccount tenant").succeeds()?;
    let binding = "create rolebinding tenant --clusterrole edit --serviceaccount default:tenant";
    cluster.kubectl(binding).succeeds()?;
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let path = "/api/v1/namespaces/default/serviceaccounts/tenant/token";
    let answer = post(cluster, &cluster.client(), path, request.to_string())?;
    let token = answer["status"]["token"].as_str().context("the token")?;
    let kubeconfig = Kubeconfig::read_from(cluster.kubeconfig())?;
    let client = cluster.block_on(async {
        let mut config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        config.default_retry = false;
        config.auth_info = AuthInfo {
            token: Some(token.into()),
            ..AuthInfo::default()
        };
        anyhow::Ok(Client::try_from(config)?)
    })?;
    eventually("the role", || list(cluster, &client))?;
    Ok(client)
}

fn post(cluster: &Cluster, client: &Client, path: &str, body: String) -> Result<Value> {
    let request = Request::post(path).header("content-type", "application/json");
    Ok(cluster.block_on(client.request(request.body(body.into_bytes())?))?)
}

fn list(cluster: &Cluster, client: &Client) -> Result<String> {
    Ok(cluster.block_on(client.request_text(Request::get(CONFIG_MAPS).body(Vec::new())?))?)
}

/// Sends `count` requests on a connection each, reads none of the bodies, and runs `meanwhile` once
/// `refusals` of them have got 429.
fn flood(
    cluster: &Cluster,
    client: &Client,
    path: &str,
    (count, refusals): (usize, usize),
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let get = || async { anyhow::Ok(client.send(Request::get(path).body(Body::empty())?).await?) };
    let mut requests: FuturesUnordered<_> = (0..count).map(|_| get()).collect();
    let mut unread = Vec::new();
    let mut refused = 0;
    while refused < refusals {
        let response = cluster
            .block_on(requests.next())
            .context("too few were refused")??;
        match response.status().as_u16() {
            429 => refused += 1,
            code => same(code, 200)?,
        }
        unread.push(response);
    }
    meanwhile()
}

fn server(cluster: &Cluster) -> Result<Process> {
    cluster.processes_with(Role::Server).pop().context("the server")
}

/// Runs `test` with an administrator and a tenant against a server that has 1 GiB, which must survive.
fn under_a_memory_cap(user: User, test: impl FnOnce(&Cluster, &Client, &Client) -> Result<()>) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let server = server(&cluster)?;
    let cap = [format!("--pid={}", server.pid), format!("--data={}", 1 << 30)];
    run(user.command("prlimit")?.args(cap))?.succeeds()?;
    let admin = cluster.client_that_asks_once()?;
    let tenant = tenant(&cluster)?;
    test(&cluster, &admin, &tenant).with_context(|| cluster.last_words())?;
    ensure!(server.is_alive(), "{}", cluster.last_words());
    Ok(())
}

fn defaults_stay_within_a_memory_cap(user: User) -> Result<()> {
    under_a_memory_cap(user, multiply_defaults)
}

fn dense_objects_stay_within_a_memory_cap(user: User) -> Result<()> {
    under_a_memory_cap(user, |cluster, _, tenant| patch_dense_objects(cluster, tenant))
}

fn unread_lists_stay_within_a_memory_cap(user: User) -> Result<()> {
    under_a_memory_cap(user, leave_lists_unread)
}

fn multiply_defaults(cluster: &Cluster, admin: &Client, tenant: &Client) -> Result<()> {
    let option = |number| {
        (
            format!("option{number}"),
            json!({"type": "string", "default": "IfNotPresent"}),
        )
    };
    let item = json!({"type": "object", "properties": Value::Object((0..20).map(option).collect())});
    let schema = json!({"type": "object", "properties": {"spec": {"type": "array", "items": item}}});
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let definition = json!({"metadata": {"name": "things.big.test"}, "spec": {"group": "big.test",
        "scope": "Namespaced", "names": {"kind": "Thing", "plural": "things"}, "versions": [version]}});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    post(cluster, admin, definitions, definition.to_string())?;
    let empty = |count| vec!["{}"; count].join(",");
    let thing = |count| {
        let head = r#""apiVersion":"big.test/v1","kind":"Thing","metadata":{"generateName":"a"}"#;
        let body = format!(r#"{{{head},"spec":[{}]}}"#, empty(count));
        post(
            cluster,
            admin,
            "/apis/big.test/v1/namespaces/default/things",
            body,
        )
    };
    same(
        &eventually("the kind", || thing(1))?["spec"][0]["option0"],
        &json!("IfNotPresent"),
    )?;
    let pod = format!(
        r#"{{"metadata":{{"name":"a"}},"spec":{{"containers":[{}]}}}}"#,
        empty(900_000)
    );
    for answer in [
        thing(500_000),
        post(cluster, tenant, "/api/v1/namespaces/default/pods", pod),
    ] {
        let refusal = answer.err().context("it was accepted")?;
        has(
            &refusal.to_string(),
            &["too large once its defaults are filled in"],
        )?;
    }
    Ok(())
}

fn patch_dense_objects(cluster: &Cluster, tenant: &Client) -> Result<()> {
    // Each object takes 40 MiB once it is parsed, as it is for a patch and for a list in another format.
    let chain = format!("{}{{}}{}", r#"{"f:":"#.repeat(20), "}".repeat(20));
    let fields: Vec<_> = (0..3000)
        .map(|number| format!(r#""f:{number}":{chain}"#))
        .collect();
    let entry = format!(
        r#"{{"manager":"m","operation":"Update","fieldsType":"FieldsV1","apiVersion":"v1","fieldsV1":{{{}}}}}"#,
        fields.join(",")
    );
    for number in 0..DENSE {
        let map = format!(r#"{{"metadata":{{"name":"dense{number}","managedFields":[{entry}]}}}}"#);
        post(cluster, tenant, CONFIG_MAPS, map)?;
    }
    let patches = (0..DENSE).map(async |number| {
        let request = Request::patch(format!("{CONFIG_MAPS}/dense{number}"));
        let request = request.header("content-type", "application/merge-patch+json");
        let response = tenant
            .send(request.body(Body::from(br#"{"data":{"a":"b"}}"#.to_vec()))?)
            .await?;
        anyhow::Ok(response.status().as_u16())
    });
    let codes = cluster.block_on(try_join_all(patches))?;
    ensure!(
        codes.contains(&200) && codes.iter().all(|code| [200, 429].contains(code)),
        "{codes:?}"
    );
    let request = Request::get(CONFIG_MAPS).header("accept", "application/vnd.kubernetes.protobuf");
    same(
        cluster
            .block_on(tenant.send(request.body(Body::empty())?))?
            .status()
            .as_u16(),
        200,
    )
}

fn leave_lists_unread(cluster: &Cluster, admin: &Client, tenant: &Client) -> Result<()> {
    for _ in 0..20 {
        let map = json!({"metadata": {"generateName": "m"}, "data": {"text": "x".repeat(1_000_000)}});
        post(cluster, tenant, CONFIG_MAPS, map.to_string())?;
    }
    // Four lists of 20 MB fill the pool, and 32 wait.
    let path = format!("{CONFIG_MAPS}?pretty=true");
    flood(cluster, tenant, &path, (100, 64), || {
        list(cluster, admin).map(drop)
    })?;
    ensure!(eventually("the tenant's next list", || list(cluster, tenant))?.len() > 20_000_000);
    Ok(())
}

fn a_tenant_and_a_stranger_leave_descriptors_for_others(user: User) -> Result<()> {
    let cluster = Cluster::new(user)?;
    let port = cluster.port().to_string();
    let up = cluster.skiff_command(["up", "--port", &port])?;
    let mut command = std::process::Command::new("prlimit");
    command
        .arg("--nofile=512:512")
        .arg(up.get_program())
        .args(up.get_args());
    command.envs(up.get_envs().filter_map(|(name, value)| Some((name, value?))));
    run(command.current_dir("/"))?.succeeds()?;
    let server = server(&cluster)?;
    let tenant = tenant(&cluster)?;
    let is_served = || {
        cluster
            .kubectl("get --raw /readyz --request-timeout 5s")
            .succeeds()
            .map(drop)
    };

    let silent = (0..600).map(|_| TcpStream::connect(("127.0.0.1", cluster.port())));
    let silent = silent.collect::<Result<Vec<_>, _>>()?;
    is_served()?;
    drop(silent);

    let path = format!("{CONFIG_MAPS}?watch=true");
    let mut watches = Vec::new();
    loop {
        let response = cluster.block_on(tenant.send(Request::get(&path).body(Body::empty())?))?;
        if response.status() == 429 {
            break;
        }
        same(response.status().as_u16(), 200)?;
        watches.push(response);
        ensure!(watches.len() <= 128, "more than a quarter of the descriptors");
    }
    is_served()?;
    drop(watches);
    eventually("the tenant's next request", || list(&cluster, &tenant))?;

    let mut upgraded = Vec::new();
    let upgrade = || {
        let request = Request::get(&path)
            .header("connection", "upgrade")
            .header("upgrade", "websocket");
        request.header("sec-websocket-key", "a2V5").body(Body::empty())
    };
    loop {
        let response = cluster.block_on(tenant.send(upgrade()?))?;
        if response.status() == 429 {
            break;
        }
        same(response.status().as_u16(), 101)?;
        upgraded.push(response);
        ensure!(upgraded.len() <= 128, "more than a quarter of the descriptors");
    }
    drop(upgraded);
    eventually("the tenant's next request", || list(&cluster, &tenant))?;
    ensure!(server.is_alive(), "{}", cluster.last_words());
    Ok(())
}
