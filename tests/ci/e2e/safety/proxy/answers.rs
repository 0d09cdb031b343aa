//! Huge answers of webhooks and pods, to a server with little memory.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use skiff_tests::{Cluster, Process, Role, User, eventually, run, shell_pod};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;

use crate::has;

skiff_tests::cases! {
    ordinary: a_webhooks_answer_is_bounded, a_proxied_page_is_rewritten_in_bounded_memory;
}

/// Limits the server to 256 MiB of data more than it has.
fn cap_memory(cluster: &Cluster) -> Result<Process> {
    let server = cluster.processes_with(Role::Server).pop().context("the server")?;
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid))?;
    let data = status
        .split_whitespace()
        .skip_while(|word| *word != "VmData:")
        .nth(1);
    let bytes = (data.context("VmData")?.parse::<u64>()? << 10) + (256 << 20);
    let cap = [format!("--pid={}", server.pid), format!("--data={bytes}")];
    run(cluster.user().command("prlimit")?.args(cap))?.succeeds()?;
    Ok(server)
}

/// Starts a webhook on loopback that [`answer`]s, and returns its `clientConfig`.
fn webhook(cluster: &Cluster) -> Result<Value> {
    let key = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let private = rustls::pki_types::PrivatePkcs8KeyDer::from(key.signing_key.serialize_der());
    let config = rustls::ServerConfig::builder_with_provider(skiff_socket::tls::ring_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![key.cert.der().clone()], private.into())?;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = cluster.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let url = format!("https://{}/", listener.local_addr()?);
    cluster.runtime().spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(acceptor.clone(), stream));
        }
    });
    Ok(json!({"url": url, "caBundle": STANDARD.encode(key.cert.pem())}))
}

/// Answers one review in the way that its object's name says.
async fn answer(acceptor: TlsAcceptor, stream: TcpStream) -> Result<()> {
    let mut stream = BufReader::new(acceptor.accept(stream).await?);
    let mut line = String::new();
    let mut length = 0;
    while stream.read_line(&mut line).await? > "\r\n".len() {
        if let Some(value) = std::mem::take(&mut line).strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    let mut review: Value = serde_json::from_slice(&body)?;
    let request = &review["request"];
    let name = request["name"]
        .as_str()
        .or(request["objects"][0]["metadata"]["name"].as_str());
    stream
        .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
        .await?;
    let dense = |count| format!("[{}0]", r#"{"":0},"#.repeat(count));
    let patch = match name.unwrap_or_default() {
        "endless" => loop {
            stream.write_all(&[b' '; 1 << 16]).await?;
        },
        "dense" => {
            stream.write_all(dense(700_000).as_bytes()).await?;
            return Ok(stream.shutdown().await?);
        }
        "dense-patch" => format!(r#"[{{"op":"add","path":"/x","value":{}}}]"#, dense(500_000)),
        "copies" => {
            let copy =
                |number| json!({"op": "copy", "from": "/metadata", "path": format!("/metadata/{number}")});
            Value::from_iter((0..64).map(copy)).to_string()
        }
        "too-large" => {
            json!([{"op": "add", "path": "/data", "value": {"a": "x".repeat(3 << 20)}}]).to_string()
        }
        _ => json!([{"op": "add", "path": "/data", "value": {"patched": "y".repeat(1_000_000)}}]).to_string(),
    };
    // The response includes the request, as that of many webhooks does.
    review["response"] = json!({"uid": request["uid"], "allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch)});
    stream.write_all(review.to_string().as_bytes()).await?;
    Ok(stream.shutdown().await?)
}

fn a_webhooks_answer_is_bounded(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let client_config = webhook(&cluster)?;
    let version = |name| json!({"name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": {"type": "object"}}});
    ns.apply(&[
        json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration", "metadata": {"name": "big"},
            "webhooks": [{"name": "big.example.com", "clientConfig": client_config, "sideEffects": "None", "timeoutSeconds": 30,
                "admissionReviewVersions": ["v1"], "objectSelector": {"matchLabels": {"hooked": "yes"}},
                "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}]}]}),
        json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "things.example.com"},
            "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": "Thing", "plural": "things"},
                "versions": [version("v1"), version("v2")],
                "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": client_config, "conversionReviewVersions": ["v1"]}}}}),
    ])?;
    ns.kubectl("wait --for condition=Established crd/things.example.com")
        .succeeds()?;
    let server = cap_memory(&cluster)?;

    let create = |path: &str, object: Value| {
        ns.kubectl_with_input(format!("create --raw {path} -f -"), object.to_string())
    };
    let maps = format!("/api/v1/namespaces/{}/configmaps", ns.name());
    let map = |name| json!({"metadata": {"name": name, "labels": {"hooked": "yes"}}, "data": {"a": "x".repeat(1_000_000)}});
    for (name, refusal) in [
        ("dense", "too many values"),
        ("dense-patch", "too many values"),
        ("endless", "larger than the limit"),
        ("copies", "cannot be applied"),
        ("too-large", "the object would be larger"),
    ] {
        has(&create(&maps, map(name)).fails(1)?, &["big.example.com", refusal])?;
    }
    let created: Value = serde_json::from_str(&create(&maps, map("large")).succeeds()?)?;
    ensure!(created["data"]["patched"].as_str().map(str::len) == Some(1_000_000));

    let things = format!("/apis/example.com/v2/namespaces/{}/things", ns.name());
    for (name, refusal) in [("dense", "too many values"), ("endless", "larger than the limit")] {
        let thing = json!({"apiVersion": "example.com/v2", "kind": "Thing", "metadata": {"name": name}});
        has(
            &create(&things, thing).fails(1)?,
            &["conversion webhook", refusal],
        )?;
    }
    ensure!(server.is_alive(), "the server has ended");
    Ok(())
}

fn a_proxied_page_is_rewritten_in_bounded_memory(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let script = r"{ echo '<a'; seq 200000 | sed 's,.*,src=/,'; echo '><a href=/last>'; } >/tmp/index.html; exec httpd -f -p 8080 -h /tmp";
    ns.apply(&[shell_pod("web", &cluster.image("v1")?, script)])?;
    let prefix = |port: &str| format!("/api/v1/namespaces/{}/pods/web:{port}/proxy", ns.name());
    eventually("the web server", || {
        has(
            &ns.kubectl(format!("get --raw {}/none", prefix("8080")))
                .fails(1)?,
            &["NotFound"],
        )
    })?;
    let server = cap_memory(&cluster)?;
    // Every rewritten link grows by the prefix, which the client can make long.
    let long = prefix(&format!("{:0>4000}", 8080));
    let page = ns.kubectl(format!("get --raw {long}/")).succeeds()?;
    ensure!(page.trim_end().ends_with(&format!("<a href={long}/last>")));
    ensure!(server.is_alive(), "the server has ended");
    Ok(())
}
