//! ID tokens of an OpenID Connect issuer on loopback.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use jsonwebtoken::{Algorithm, EncodingKey, Header, jwk::Jwk};
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_api::oidc::{Config, Rules};

use super::webhook_server::TlsServer;
use crate::support::{Client, Cluster};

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

    fn config(&self) -> Config {
        let rules = Rules {
            issuer_url: self.url.clone(),
            client_id: "skiff".into(),
            username_claim: "email".into(),
            groups_claim: "groups".into(),
            signing_algs: vec!["ES256".into()],
            ..Rules::default()
        };
        Config {
            rules,
            ca_file: Some(self.ca_file.path().into()),
        }
    }

    /// A new key, as a JWK, and a token that it has signed.
    fn key(&self, id: &str) -> anyhow::Result<(Value, String)> {
        let key = EncodingKey::from_ec_der(&rcgen::KeyPair::generate()?.serialize_der());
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
    let (issuer, dir) = (Issuer::start().await?, tempfile::tempdir()?);
    let store = skiff_store::Store::open(skiff_store::Config::new(dir.path())).await?;
    let cluster = start(&store, issuer.config()).await?;
    let (admin, anonymous) = (cluster.admin()?, cluster.client(None)?);
    let code = async |path: &str, token: &str| {
        let headers = [("authorization", &*format!("Bearer {token}"))];
        anonymous
            .send("GET", path, &headers, "")
            .await
            .map(|answer| answer.code)
    };
    let ((first, old), (second, new)) = (issuer.key("1")?, issuer.key("2")?);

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
    let (issuer, dir) = (Issuer::start().await?, tempfile::tempdir()?);
    let store = skiff_store::Store::open(skiff_store::Config::new(dir.path())).await?;
    let (empty, missing) = (tempfile::NamedTempFile::new()?, dir.path().join("missing"));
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
        let mut config = issuer.config();
        (config.rules.issuer_url, config.ca_file) = (url, Some(ca_file.into()));
        let error = start(&store, config).await.err().map(|error| error.to_string());
        assert!(
            error.as_ref().is_some_and(|error| error.contains(part)),
            "{error:?}"
        );
    }
    Ok(())
}
