//! ID tokens of an OpenID Connect issuer on loopback.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesUnordered};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use jsonwebtoken::{Algorithm, EncodingKey, Header, jwk::Jwk};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_api::oidc::{Config, Rules};

use super::webhook_server::TlsServer;
use crate::support::{Client, Cluster, eventually};

/// Serves discovery, and behind a redirect the published keys. Without any it answers 503.
struct Issuer {
    url: String,
    published: Arc<Mutex<Vec<Value>>>,
    ca_file: tempfile::NamedTempFile,
    _server: TlsServer,
}

impl Issuer {
    async fn start() -> anyhow::Result<Self> {
        let published = Arc::<Mutex<Vec<Value>>>::default();
        let keys = published.clone();
        let server = TlsServer::start(move |request| {
            let url = format!("https://{}/realm", request.headers()["host"].to_str().unwrap());
            let keys = keys.lock().clone();
            let (code, body) = match request.uri().path() {
                _ if keys.is_empty() => (503, Value::Null),
                "/realm/.well-known/openid-configuration" => {
                    (200, json!({"issuer": url, "jwks_uri": format!("{url}/moved")}))
                }
                "/realm/moved" => (302, Value::Null),
                "/keys" => (200, json!({"keys": keys})),
                _ => (404, Value::Null),
            };
            let response = Response::builder().status(code).header("location", "/keys");
            std::future::ready(Ok(response.body(Full::<Bytes>::from(body.to_string())).unwrap()))
        })
        .await?;
        let ca_file = tempfile::NamedTempFile::new()?;
        std::fs::write(&ca_file, &server.ca_pem)?;
        Ok(Self {
            url: format!("https://127.0.0.1:{}/realm", server.port),
            published,
            ca_file,
            _server: server,
        })
    }

    /// Returns this issuer's item of an AuthenticationConfiguration.
    fn entry(&self, prefix: &str) -> anyhow::Result<Value> {
        let ca = std::fs::read_to_string(&self.ca_file)?;
        Ok(
            json!({"issuer": {"url": self.url, "audiences": ["skiff"], "certificateAuthority": ca},
            "claimMappings": {"username": {"expression": format!("'{prefix}:' + claims.groups[0]")}}}),
        )
    }

    /// A new key, as a JWK, and a token that it has signed.
    fn key(&self, id: &str) -> anyhow::Result<(Value, String)> {
        let key = EncodingKey::from_ec_der(
            &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_der(),
        );
        let mut jwk = json!(Jwk::from_encoding_key(&key, Algorithm::ES256)?);
        jwk["kid"] = json!(id);
        let header = Header {
            kid: Some(id.into()),
            ..Header::new(Algorithm::ES256)
        };
        let exp = jiff::Timestamp::now().as_second() + 600;
        let claims = json!({"iss": self.url, "aud": "skiff", "exp": exp, "email": "jane@example.com", "groups": ["dev"]});
        Ok((jwk, jsonwebtoken::encode(&header, &claims, &key)?))
    }
}

fn flags(issuer_url: &str, ca_file: &Path) -> Config {
    let rules = Rules {
        issuer_url: issuer_url.into(),
        client_id: "skiff".into(),
        username_claim: "email".into(),
        groups_claim: "groups".into(),
        signing_algs: vec!["ES256".into()],
        ..Rules::default()
    };
    Config::Flags {
        rules: rules.into(),
        ca_file: Some(ca_file.into()),
    }
}

async fn start(store: &skiff_store::Store, config: Config) -> anyhow::Result<Cluster> {
    Cluster::start_over_with(store, |server| server.oidc = Some(config)).await
}

async fn review(admin: &Client, spec: Value) -> anyhow::Result<Value> {
    let answer = admin
        .post(
            "/apis/authentication.k8s.io/v1/tokenreviews",
            &json!({"spec": spec}),
        )
        .await?;
    Ok(answer.json()["status"].take())
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_follow_the_issuers_keys_through_outages_and_rotation() -> anyhow::Result<()> {
    let issuer = Issuer::start().await?;
    let dir = tempfile::tempdir()?;
    let store = skiff_store::Store::open(skiff_store::Config::new(dir.path())).await?;
    let cluster = start(&store, flags(&issuer.url, issuer.ca_file.path())).await?;
    let admin = cluster.admin()?;
    let anonymous = cluster.client(None)?;
    let code = async |path: &str, token: &str| {
        let headers = [("authorization", &*format!("Bearer {token}"))];
        anonymous
            .send("GET", path, &headers, "")
            .await
            .map(|answer| answer.code)
    };
    let (first, old) = issuer.key("1")?;
    let (second, new) = issuer.key("2")?;

    // The issuer has been down since the start.
    let refused = review(&admin, json!({"token": old})).await?;
    assert!(
        refused["error"]
            .as_str()
            .is_some_and(|error| error.contains("503")),
        "{refused}"
    );

    *issuer.published.lock() = vec![first];
    assert_eq!(code("/api", &old).await?, 200);
    assert_eq!(code("/api/v1/secrets", &old).await?, 403);
    let accepted = review(&admin, json!({"token": old})).await?;
    assert_eq!(
        accepted["user"],
        json!({"username": "jane@example.com", "groups": ["dev", "system:authenticated"]})
    );
    let foreign = review(&admin, json!({"token": old, "audiences": ["vault"]})).await?;
    assert_ne!(foreign["authenticated"], true);

    // Known keys outlast an outage.
    issuer.published.lock().clear();
    assert_eq!(code("/api", &new).await?, 401);
    assert_eq!(code("/api", &old).await?, 200);

    *issuer.published.lock() = vec![second];
    assert_eq!(code("/api", &new).await?, 200);
    assert_eq!(code("/api", &old).await?, 401);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_configuration_is_named() -> anyhow::Result<()> {
    let issuer = Issuer::start().await?;
    let dir = tempfile::tempdir()?;
    let store = skiff_store::Store::open(skiff_store::Config::new(dir.path())).await?;
    let empty = tempfile::NamedTempFile::new()?;
    let missing = dir.path().join("missing");
    let url = &issuer.url;
    for (url, ca_file, part) in [
        (
            url.replace("https", "http"),
            issuer.ca_file.path(),
            "must be an https URL",
        ),
        (
            format!("{url}?a=b"),
            issuer.ca_file.path(),
            "must be an https URL",
        ),
        (url.clone(), empty.path(), "contains no PEM certificate"),
        (url.clone(), &*missing, "read --oidc-ca-file"),
    ] {
        let config = flags(&url, ca_file);
        let error = start(&store, config).await.err().map(|error| error.to_string());
        assert!(
            error.as_ref().is_some_and(|error| error.contains(part)),
            "{error:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_issuers_of_a_file_work_together_and_follow_its_changes() -> anyhow::Result<()> {
    let sso = Issuer::start().await?;
    let ci = Issuer::start().await?;
    let file = tempfile::NamedTempFile::new()?;
    let (sso_key, sso_token) = sso.key("1")?;
    let (ci_key, ci_token) = ci.key("1")?;
    // This token names the first issuer, and only the second publishes its key.
    let (crossed_key, crossed_token) = sso.key("2")?;
    *sso.published.lock() = vec![sso_key];
    *ci.published.lock() = vec![ci_key, crossed_key];
    let write = |jwt: &[Value]| {
        let document = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": jwt,
            "anonymous": {"enabled": true, "conditions": [{"path": "/livez"}]}});
        std::fs::write(&file, document.to_string())
    };
    write(&[sso.entry("sso")?, ci.entry("ci")?])?;
    let cluster =
        Cluster::start_configured(|server| server.oidc = Some(Config::File(file.path().into()))).await?;
    let admin = cluster.admin()?;
    let anonymous = cluster.client(None)?;
    let name = async |token: &str| {
        anyhow::Ok(review(&admin, json!({"token": token})).await?["user"]["username"].clone())
    };
    assert_eq!(name(&sso_token).await?, "sso:dev");
    assert_eq!(name(&ci_token).await?, "ci:dev");
    assert_eq!(name(&crossed_token).await?, Value::Null);
    assert_eq!(anonymous.get("/livez").await?.code, 200);
    assert_eq!(anonymous.get("/version").await?.code, 401);

    // The remaining issuer is down during the reload.
    sso.published.lock().clear();
    write(&[sso.entry("renamed")?])?;
    eventually("the file is reloaded", async || {
        Ok(name(&sso_token).await? == "renamed:dev")
    })
    .await?;
    assert_eq!(name(&ci_token).await?, Value::Null);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn a_flood_that_waits_is_refused_and_locks_out_no_known_key() -> anyhow::Result<()> {
    let issuer = Issuer::start().await?;
    let dir = tempfile::tempdir()?;
    let (key, known) = issuer.key("1")?;
    let (_, unknown) = issuer.key("2")?;
    *issuer.published.lock() = vec![key];
    let store = skiff_store::Store::open(skiff_store::Config::new(dir.path())).await?;
    let cluster = start(&store, flags(&issuer.url, issuer.ca_file.path())).await?;
    let stream = TokioIo::new(cluster.client(None)?.handshake().await?);
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
    tokio::spawn(connection);
    // A body that never ends has the cost of a full window, so a few requests fill the share of this address.
    let send = |method: &str, path: &str, token: Option<&str>| {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("https://127.0.0.1{path}"));
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let body = StreamBody::new(futures::stream::pending::<hyper::Result<Frame<Bytes>>>());
        sender.clone().send_request(request.body(body).unwrap())
    };
    assert_eq!(send("GET", "/api", Some(&known)).await?.status(), 200);
    let mut joins: FuturesUnordered<_> = (0..9).map(|_| send("POST", "/skiff/v1/join", None)).collect();
    assert_eq!(joins.next().await.unwrap()?.status(), 429);

    let refused = send("GET", "/api", Some(&unknown)).await?;
    assert_eq!(
        (refused.status().as_u16(), &refused.headers()["retry-after"]),
        (429, &1.into())
    );
    assert_eq!(send("GET", "/api", Some(&known)).await?.status(), 200);
    assert_eq!(send("GET", "/livez", None).await?.status(), 200);
    drop(joins);
    eventually("an unknown key may wait again", async || {
        Ok(send("GET", "/api", Some(&unknown)).await?.status() == 401)
    })
    .await?;
    cluster.stop().await;
    Ok(())
}
