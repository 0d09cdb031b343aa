use std::{fs, sync::Arc};

use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::mock::{Request, Response, Server, serve};
use crate::{
    Config, Credentials, Error, Image, Keyring, LoginSharing, Mirrors, Progress, Registries, TlsSettings,
    UserFiles,
    testing::{self, Blobs, entry, layer},
};

/// `user:right`.
const LOGIN: &str = "Basic dXNlcjpyaWdodA==";

fn content() -> Vec<u8> {
    (0..50_000_u32).flat_map(u32::to_le_bytes).collect()
}

/// A well-behaved registry with an index of one image.
pub(super) fn registry() -> impl Fn(&Request) -> Response + Clone + Send + 'static {
    let mut blobs = Blobs::default();
    let image = blobs.image("run", &[layer(&[entry("file", content())])]);
    let top = blobs.index(&[image]);
    move |request| serve(&blobs, &top, request)
}

fn keyring(host: &str, passwords: &[&str]) -> Keyring {
    let mut keyring = Keyring::default();
    for password in passwords {
        keyring.add(host, Credentials::Basic("user".into(), (*password).into()));
    }
    keyring
}

fn message(error: Error) -> String {
    format!("{:#}", anyhow::Error::new(error))
}

/// Pulls into a new store, and checks the layer and the progress.
async fn pull_with(config: Config, image: &str, keyring: &Keyring) -> Result<(), String> {
    let (_dir, store) = testing::store(config);
    let progress = Progress::default();
    let image = store
        .pull_with(image, keyring, &progress)
        .await
        .map_err(message)?;
    assert!(fs::read(image.layers[0].join("file")).unwrap() == content());
    let (done, total) = progress.bytes();
    assert!(done == total && total > 200_000, "{done} of {total}");
    Ok(())
}

async fn pull(server: &Server) -> Result<(), String> {
    pull_with(Config::default(), &server.image(), &Keyring::default()).await
}

#[track_caller]
fn assert_fails_with(result: Result<(), String>, parts: &[&str]) {
    let message = result.unwrap_err();
    assert!(parts.iter().all(|part| message.contains(part)), "{message}");
}

fn refusal(status: u16, message: &str) -> Response {
    Response::new(
        status,
        json!({"errors": [{"code": "X", "message": message}]}).to_string(),
    )
}

fn challenge(request: &Request) -> Response {
    let realm = format!("http://{}/token", request.header("host"));
    refusal(401, "log in").header(
        "WWW-Authenticate",
        format!(r#"Bearer realm="{realm}",service="s""#),
    )
}

/// A registry that takes the token `good`, and whose token service is `tokens`.
fn with_tokens(mut tokens: impl FnMut(&Request) -> Response + Send + 'static) -> Server {
    let registry = registry();
    Server::start(move |request| match request.header("authorization") {
        _ if request.path.starts_with("/token") => tokens(request),
        "Bearer good" => registry(request),
        _ => challenge(request),
    })
}

fn token(value: &str) -> Response {
    Response::new(200, json!({"token": value}).to_string())
}

pub(super) fn with_password() -> Server {
    let registry = registry();
    Server::start(move |request| match request.header("authorization") {
        LOGIN => registry(request),
        _ => refusal(401, "log in").header("WWW-Authenticate", r#"Basic realm="r""#),
    })
}

#[tokio::test]
async fn ten_pulls_of_a_tag_get_its_manifests_once_and_a_moved_tag_is_noticed() {
    let mut blobs = Blobs::default();
    let tops = ["old", "new"].map(|command| blobs.image(command, &[layer(&[])]));
    let mut heads = 0;
    let server = Server::start(move |request| {
        heads += usize::from(request.method == "HEAD");
        serve(&blobs, &tops[usize::from(heads > 10)], request)
    });
    let (_dir, store) = testing::store(Config::default());
    let name = server.image();
    let pulls = (0..10).map(|_| store.pull(&name, &Credentials::Anonymous));
    let images = futures::future::try_join_all(pulls).await.unwrap();
    assert!(images.iter().all(|image| image.process.cmd == ["old"]));
    let gets = server
        .take_requests()
        .into_iter()
        .filter(|request| request.method == "GET");
    assert_eq!(gets.count(), 3, "manifest, config and layer");
    let image = store.pull(&name, &Credentials::Anonymous).await.unwrap();
    assert_eq!(image.process.cmd, ["new"]);
}

#[tokio::test]
async fn an_image_in_the_store_is_still_denied_without_credentials() {
    let server = with_password();
    let (_dir, store) = testing::store(Config::default());
    let login = Credentials::Basic("user".into(), "right".into());
    let image = store.pull(&server.image(), &login).await.unwrap();
    for name in [&server.image(), &image.digests[0]] {
        let denied = store.pull(name, &Credentials::Anonymous).await;
        assert!(matches!(denied, Err(Error::Denied { .. })), "{denied:?}");
    }
}

#[tokio::test]
async fn a_registry_without_head_works() {
    let registry = registry();
    let server = Server::start(move |request| match request.method.as_str() {
        "HEAD" => Response::new(405, ""),
        _ => registry(request),
    });
    pull(&server).await.unwrap();
}

#[tokio::test]
async fn a_broken_download_resumes_whether_or_not_the_server_knows_ranges() {
    for knows_ranges in [true, false] {
        let registry = registry();
        let mut tries = 0;
        let server = Server::start(move |request| {
            let mut response = registry(request);
            if !request.header("range").is_empty() {
                tries += 1;
                if !knows_ranges {
                    response = Response::new(200, layer(&[entry("file", content())]));
                }
            }
            // More breaks than there are retries.
            response.cut = 35_000 * if knows_ranges { 1 } else { 1 + tries };
            response
        });
        pull(&server).await.unwrap();
        assert_eq!(
            server.take_requests().pop().unwrap().header("range"),
            "bytes=175000-"
        );
    }
}

#[tokio::test]
async fn a_download_that_never_gets_further_blames_the_connection() {
    let registry = registry();
    let server = Server::start(move |request| {
        let mut response = registry(request);
        response.cut = if response.body.len() > 10_000 {
            0
        } else {
            usize::MAX
        };
        response
    });
    assert_fails_with(pull(&server).await, &["fetch a layer: read from 127.0.0.1"]);
}

#[tokio::test]
async fn retry_after_is_obeyed_and_a_long_one_is_reported() {
    let registry = registry();
    let mut answers = vec!["Thu, 01 Jan 2015 00:00:00 GMT", "1"];
    let server = Server::start(move |request| match answers.pop() {
        Some(wait) => refusal(429, "slow down").header("Retry-After", wait),
        None => registry(request),
    });
    let begin = std::time::Instant::now();
    pull(&server).await.unwrap();
    assert!(begin.elapsed().as_secs() >= 1);

    let server = Server::start(|_| refusal(429, "quota").header("Retry-After", 3600));
    assert_fails_with(
        pull(&server).await,
        &["429 Too Many Requests", "retry after 3600 s"],
    );
    assert_eq!(server.take_requests().len(), 1);
}

#[tokio::test]
async fn a_token_is_replaced_whenever_it_is_refused() {
    let registry = registry();
    let mut issued = 0;
    let mut valid = String::new();
    // Each token works once, and the first not at all.
    let server = Server::start(move |request| {
        if request.path == "/token?service=s&scope=repository%3Ateam%2Fapp%3Apull" {
            issued += 1;
            valid = format!("Bearer {}", issued.max(2));
            token(&issued.to_string())
        } else if !valid.is_empty() && request.header("authorization") == std::mem::take(&mut valid) {
            registry(request)
        } else {
            challenge(request)
        }
    });
    pull(&server).await.unwrap();
}

#[tokio::test]
async fn a_token_service_that_sends_no_json_is_reported_as_such() {
    let portal = with_tokens(|_| Response::new(200, "<html>Sign in</html>"));
    assert_fails_with(
        pull(&portal).await,
        &["the token service did not answer with JSON"],
    );
}

#[tokio::test]
async fn errors_name_the_token_service_and_the_first_credentials() {
    let down = with_tokens(|_| refusal(503, "maintenance").header("Retry-After", 0));
    assert_fails_with(
        pull(&down).await,
        &["the token service at", "503 Service Unavailable: maintenance"],
    );

    let server = with_tokens(|request| match request.header("authorization") {
        "" => token("anonymous"),
        LOGIN => token("good"),
        _ => refusal(401, "your password has expired"),
    });
    let pull = async |passwords| {
        pull_with(
            Config::default(),
            &server.image(),
            &keyring(&server.host, passwords),
        )
        .await
    };
    assert_fails_with(
        pull(&["stale"]).await,
        &["user \"user\"", "your password has expired"],
    );
    assert_fails_with(pull(&[]).await, &["access denied with no credentials", "log in"]);
    pull(&["stale", "right"]).await.unwrap();
}

#[tokio::test]
async fn an_identity_token_is_exchanged() {
    let server = with_tokens(|request| {
        let is_right = request
            .body
            .starts_with("grant_type=refresh_token&refresh_token=a%2Bb&service=s");
        Response::new(
            if is_right { 200 } else { 401 },
            r#"{"token": null, "Access_Token": "good"}"#,
        )
    });
    let config = json!({"auths": {&server.host: {"auth": "MDAwOg==", "identitytoken": "a+b"}}});
    let mut keyring = Keyring::default();
    keyring.add_docker_config(config.to_string().as_bytes()).unwrap();
    pull_with(Config::default(), &server.image(), &keyring)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_redirect_target_and_a_mirror_never_get_the_registrys_credentials() {
    let cdn = with_tokens(|_| token("good"));
    let mirror = with_password();
    let target = cdn.host.clone();
    let server = Server::start(move |request| match request.header("authorization") {
        LOGIN => Response::new(307, "").header("Location", format!("http://{target}{}", request.path)),
        _ => refusal(401, "log in").header("WWW-Authenticate", r#"Basic realm="r""#),
    });
    let config = Config {
        mirrors: vec![(server.host.clone(), mirror.host.clone())],
        ..Config::default()
    };
    pull_with(config, &server.image(), &keyring(&server.host, &["right"]))
        .await
        .unwrap();
    for requests in [cdn.take_requests(), mirror.take_requests()] {
        assert!(
            !requests.is_empty()
                && requests
                    .iter()
                    .all(|request| request.header("authorization") != LOGIN)
        );
    }
}

/// Redirects each request to itself once, and then answers like `next`.
fn redirecting_once(mut next: impl FnMut(&Request) -> Response + Send + 'static) -> Server {
    Server::start(move |request| {
        if request.path.starts_with("/second") {
            next(request)
        } else {
            Response::new(307, "").header("Location", format!("/second{}", request.path))
        }
    })
}

#[tokio::test]
async fn credentials_stay_with_their_origin_on_every_hop() {
    let cdn = redirecting_once(registry());
    let tokens = redirecting_once(|_| token("good"));
    let cdn_host = cdn.host.clone();
    let token_host = tokens.host.clone();
    let server = Server::start(move |request| {
        let to = |host| Response::new(307, "").header("Location", format!("http://{host}{}", request.path));
        match request.header("authorization") {
            _ if request.path.starts_with("/token") => to(&token_host),
            "Bearer good" => to(&cdn_host),
            _ => challenge(request),
        }
    });
    let login = keyring(&server.host, &["right"]);
    pull_with(Config::default(), &server.image(), &login)
        .await
        .unwrap();
    for requests in [cdn.take_requests(), tokens.take_requests()] {
        assert!(requests.iter().any(|request| request.path.starts_with("/second")));
        assert!(
            requests
                .iter()
                .all(|request| request.header("authorization").is_empty())
        );
    }

    // A refresh token travels in the body, which a 307 would repeat.
    let mut login = Keyring::default();
    login.add(&server.host, Credentials::IdentityToken("secret".into()));
    let refused = pull_with(Config::default(), &server.image(), &login).await;
    assert_fails_with(refused, &["redirects a login to another server"]);
    assert!(
        tokens
            .take_requests()
            .iter()
            .all(|request| request.body.is_empty())
    );
}

#[tokio::test]
async fn a_redirect_within_the_registry_keeps_the_login_and_a_loop_ends() {
    let registry = registry();
    let server = redirecting_once(move |request| match request.header("authorization") {
        LOGIN => registry(request),
        _ => refusal(401, "log in").header("WWW-Authenticate", r#"Basic realm="r""#),
    });
    let login = keyring(&server.host, &["right"]);
    pull_with(Config::default(), &server.image(), &login)
        .await
        .unwrap();
    let looping = Server::start(|request| Response::new(302, "").header("Location", &request.path));
    assert_fails_with(pull(&looping).await, &["redirects more than 10 times"]);
}

#[tokio::test]
async fn a_mirror_may_be_a_url_with_a_path_and_its_failure_is_reported() {
    let origin = Server::start(|_| refusal(403, "blocked"));
    for (path, root) in [
        ("", "/v2"),
        ("/v2/hub", "/v2/hub"),
        ("/cache/", "/cache/v2"),
        ("/hub", "/v2/hub"),
        ("/x", "/y"),
    ] {
        let registry = registry();
        let mirror = Server::start(move |request| match request.path.strip_prefix(root) {
            Some(rest) if rest.starts_with("/team/app/") && rest.contains("?ns=127.0.0.1") => {
                registry(request)
            }
            _ => Response::new(404, ""),
        });
        let config = Config {
            mirrors: vec![(origin.host.clone(), format!("http://{}{path}", mirror.host))],
            ..Config::default()
        };
        match pull_with(config, &origin.image(), &Keyring::default()).await {
            result if path == "/x" => {
                assert_fails_with(result, &[&mirror.host, "not found", "403 Forbidden: blocked"])
            }
            result => assert_eq!((result, origin.take_requests().len()), (Ok(()), 0), "{path}"),
        }
    }
}

#[tokio::test]
async fn a_configured_mirror_gets_its_own_login_and_the_rewritten_name() {
    let origin = Server::start(|_| refusal(403, "blocked"));
    let registry = registry();
    let mirror = Server::start(move |request| match request.header("authorization") {
        LOGIN if request.path.starts_with("/hub/copies/app/") => registry(request),
        _ => refusal(401, "log in").header("WWW-Authenticate", r#"Basic realm="r""#),
    });
    let mirrors = Mirrors {
        endpoints: vec![format!("http://{}/hub", mirror.host)],
        rewrites: vec![(regex::Regex::new("^team/(.*)").unwrap(), "copies/$1".into())],
    };
    let registries = Registries {
        mirrors: vec![("*".into(), mirrors)],
        logins: keyring(&mirror.host, &["right"]),
        ..Registries::default()
    };
    let mut config = Config {
        registries,
        ..Config::default()
    };
    pull_with(config.clone(), &origin.image(), &Keyring::default())
        .await
        .unwrap();
    assert_eq!(origin.take_requests().len(), 0);

    // A registry with an entry of its own does not use the mirrors of `*`.
    config
        .registries
        .mirrors
        .push((origin.host.clone(), Mirrors::default()));
    assert_fails_with(
        pull_with(config, &origin.image(), &Keyring::default()).await,
        &["blocked"],
    );
    assert!(
        origin
            .take_requests()
            .iter()
            .all(|request| request.header("authorization").is_empty())
    );
}

#[tokio::test]
async fn the_nodes_login_files_are_used_and_a_broken_one_is_named() {
    let server = with_password();
    let dir = tempfile::tempdir().unwrap();
    let logins = ["missing", "broken", "good"].map(|name| dir.path().join(name));
    let config = Config {
        user_files: UserFiles {
            logins: logins.to_vec(),
            sharing: LoginSharing::All,
            ..UserFiles::default()
        },
        ..Config::default()
    };
    let pull = async || pull_with(config.clone(), &server.image(), &Keyring::default()).await;
    fs::write(&logins[1], r#"{"credsStore": "skiff-test-absent"}"#).unwrap();
    assert_fails_with(
        pull().await,
        &["access denied", "broken: docker-credential-skiff-test-absent"],
    );
    let login = json!({"auths": {&server.host: {"auth": LOGIN.replace("Basic ", "")}}});
    fs::write(&logins[2], login.to_string()).unwrap();
    pull().await.unwrap();
}

#[tokio::test]
async fn a_pod_pulls_with_a_personal_login_only_while_it_is_lent() {
    let server = with_password();
    let file = tempfile::NamedTempFile::new().unwrap();
    let login = json!({"auths": {&server.host: {"auth": LOGIN.replace("Basic ", "")}}});
    fs::write(&file, login.to_string()).unwrap();
    let mut config = Config::default();
    config.user_files.logins.push(file.path().into());
    let (_dir, store) = testing::store(config);
    let pull = async || {
        let pulled = store.pull(&server.image(), &Credentials::Anonymous).await;
        pulled.map(drop).map_err(message)
    };
    let scope = server.host.parse().unwrap();
    assert_fails_with(pull().await, &["with no credentials", "image login --lend"]);
    store.lend_login(&scope).unwrap();
    pull().await.unwrap();
    assert!(store.withdraw_login(&scope).unwrap());
    assert_fails_with(pull().await, &["with no credentials"]);
}

#[tokio::test]
async fn an_insecure_registry_may_use_tls_and_gets_the_client_certificate() {
    let [own, client] =
        ["other.test", "client"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).unwrap());
    let provider = Arc::new(skiff_socket::tls::ring_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(client.cert.der().clone()).unwrap();
    let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap())
        .with_single_cert(
            vec![own.cert.der().clone()],
            own.signing_key.serialize_der().try_into().unwrap(),
        );
    let server = Server::start_with(Some(tls.unwrap().into()), registry());
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        user_files: UserFiles {
            certificate_dirs: vec![dir.path().into()],
            sharing: LoginSharing::All,
            ..UserFiles::default()
        },
        ..Config::default()
    };
    let pull = async || pull_with(config.clone(), &server.image(), &Keyring::default()).await;
    assert!(pull().await.is_err());
    let certificates = dir.path().join(&server.host);
    fs::create_dir(&certificates).unwrap();
    fs::write(certificates.join("client.cert"), client.cert.pem()).unwrap();
    assert_fails_with(pull().await, &["client.key"]);
    fs::write(
        certificates.join("client.key"),
        client.signing_key.serialize_pem(),
    )
    .unwrap();
    pull().await.unwrap();
    // A client certificate is a personal login too.
    let mut for_pods = config.clone();
    for_pods.user_files.sharing = LoginSharing::Nothing;
    assert!(
        pull_with(for_pods, &server.image(), &Keyring::default())
            .await
            .is_err()
    );

    let settings = TlsSettings {
        client: Some((certificates.join("client.cert"), certificates.join("client.key"))),
        ..TlsSettings::default()
    };
    let mut configured = Config::default();
    configured.registries.tls.push((server.host.clone(), settings));
    pull_with(configured, &server.image(), &Keyring::default())
        .await
        .unwrap();
}

/// Pulls and imports `top` into a store each, and returns what `check` gets from each.
async fn pull_and_import<T>(
    blobs: &Blobs,
    top: &Value,
    check: impl Fn(&crate::ImageStore, Result<Image, Error>) -> T,
) -> [T; 2] {
    let served = (blobs.clone(), top.clone());
    let server = Server::start(move |request| serve(&served.0, &served.1, request));
    let [(_dir, pulling), (dir, importing)] = [(); 2].map(|()| testing::store(Config::default()));
    blobs.write_layout(dir.path(), top);
    let pulled = pulling.pull(&server.image(), &Credentials::Anonymous).await;
    let imported = importing.import(dir.path(), Some(&server.image())).await;
    [
        check(&pulling, pulled),
        check(&importing, imported.map(|mut images| images.remove(0))),
    ]
}

#[tokio::test]
async fn a_layer_comes_from_its_urls_without_the_login() {
    let mut blobs = Blobs::default();
    let image = blobs.image("run", &[layer(&[entry("file", content())])]);
    let mut manifest: Value = serde_json::from_slice(&blobs.0[image["digest"].as_str().unwrap()]).unwrap();
    let bytes = blobs
        .0
        .remove(manifest["layers"][0]["digest"].as_str().unwrap())
        .unwrap();
    let foreign = Server::start(move |request| match request.path.as_str() {
        "/layer" => Response::new(200, bytes.clone()),
        _ => Response::new(401, "private text").header("WWW-Authenticate", "Basic"),
    });
    for (paths, is_found) in [(&["private", "layer"][..], true), (&["private"], false)] {
        let urls = paths.iter().map(|path| format!("http://{}/{path}", foreign.host));
        manifest["layers"][0]["urls"] = urls.chain(["file:///etc/hostname".to_owned()]).collect();
        let top = blobs.add("manifest.v1+json", manifest.to_string());
        let served = blobs.clone();
        let server = Server::start(move |request| match request.header("authorization") {
            LOGIN => serve(&served, &top, request),
            _ => Response::new(401, "").header("WWW-Authenticate", "Basic realm=/"),
        });
        let pulled = pull_with(
            Config::default(),
            &server.image(),
            &keyring(&server.host, &["right"]),
        )
        .await;
        if is_found {
            pulled.unwrap();
        } else {
            let message = pulled.unwrap_err();
            assert!(
                message.contains("urls") && !message.contains("private text"),
                "{message}"
            );
        }
        let requests = foreign.take_requests();
        assert_eq!(requests.len(), paths.len());
        assert!(
            requests
                .iter()
                .all(|request| request.header("authorization").is_empty())
        );
    }
}

#[tokio::test]
async fn an_import_skips_the_signature_of_an_image() {
    let mut blobs = Blobs::default();
    let mut image = blobs.image("run", &[]);
    image["annotations"] = json!({"io.containerd.image.name": "registry.test/app:v1"});
    let config = blobs.add("empty", "{}");
    let mut signature = blobs.add(
        "manifest.v1+json",
        json!({"config": config, "layers": [config]}).to_string(),
    );
    signature["annotations"] = json!({"io.containerd.manifest.subject": image["digest"]});
    let (dir, store) = testing::store(Config::default());
    blobs.write_layout(dir.path(), &image);
    let index = json!({"manifests": [signature, image]});
    fs::write(dir.path().join("index.json"), index.to_string()).unwrap();
    assert_eq!(store.import(dir.path(), None).await.unwrap().len(), 1);
}

#[tokio::test]
async fn pull_and_import_choose_the_same_platform() {
    let mut blobs = Blobs::default();
    let [plain, mut variant, mut foreign, mut unmarked] =
        ["plain", "variant", "foreign", "unmarked"].map(|command| blobs.image(command, &[]));
    variant["platform"]["variant"] = json!("v2");
    foreign["platform"]["architecture"] = json!("s390x");
    unmarked["platform"] = Value::Null;
    let only_foreign = blobs.index(std::slice::from_ref(&foreign));
    let only_plain = blobs.index(std::slice::from_ref(&plain));
    for (entries, expected) in [
        (vec![unmarked.clone(), variant, plain], "plain"),
        (vec![foreign.clone(), unmarked], "unmarked"),
        (vec![only_foreign, only_plain], "plain"),
        (vec![foreign], "available platforms: linux/s390x"),
    ] {
        let top = blobs.index(&entries);
        let results = pull_and_import(&blobs, &top, |_, image| {
            image.map_or_else(message, |image| image.process.cmd.concat())
        });
        for result in results.await {
            assert!(result.ends_with(expected), "{result}");
        }
    }
}

#[tokio::test]
async fn pull_and_import_give_the_same_names() {
    let mut blobs = Blobs::default();
    let manifest = blobs.image("run", &[]);
    let top = blobs.index(std::slice::from_ref(&manifest));
    let [outer, inner] = [&top, &manifest].map(|descriptor| descriptor["digest"].as_str().unwrap());
    let check = |store: &crate::ImageStore, image: Result<Image, Error>| {
        let image = image.unwrap();
        let repository = image.tags[0].strip_suffix(":v1").unwrap();
        assert_eq!(image.digests, [format!("{repository}@{outer}")]);
        let names = [
            ":v1".to_owned(),
            format!("@{outer}"),
            format!(":any@{outer}"),
            format!("@{inner}"),
        ];
        let ids = [&image.id[..], &image.id[7..], &image.id[7..19]].map(str::to_owned);
        for name in names
            .map(|suffix| format!("{repository}{suffix}"))
            .iter()
            .chain(&ids)
        {
            assert_eq!(store.find(name).unwrap().as_ref(), Some(&image), "{name}");
        }
    };
    pull_and_import(&blobs, &top, check).await;

    // `--name` with a digest; and the archive of a recent Docker, which has both formats.
    let (dir, store) = testing::store(Config::default());
    blobs.write_layout(dir.path(), &top);
    let image = store
        .import(dir.path(), Some(&format!("r.test/a:v1@{outer}")))
        .await
        .unwrap()
        .remove(0);
    let config = format!("blobs/{}", image.id.replace(':', "/"));
    let docker = json!([{"Config": config, "RepoTags": ["r.test/b:v1", "r.test/c:v1"], "Layers": null}]);
    fs::write(dir.path().join("manifest.json"), docker.to_string()).unwrap();
    store.import(dir.path(), None).await.unwrap();
    for repository in ["a", "b", "c"] {
        assert!(
            store
                .find(&format!("r.test/{repository}@{outer}"))
                .unwrap()
                .is_some(),
            "{repository}"
        );
    }
}

/// Refuses one port, from the check with this number on.
struct Tenant(u16, usize, parking_lot::Mutex<usize>);

impl crate::ListenerCheck for Tenant {
    fn check<'a>(
        &'a self,
        _: &'a str,
        address: std::net::SocketAddr,
        _: std::time::Instant,
    ) -> BoxFuture<'a, Result<(), Box<dyn std::error::Error + Send + Sync>>> {
        Box::pin(async move {
            let mut checks = self.2.lock();
            *checks += usize::from(address.port() == self.0);
            if address.port() == self.0 && *checks >= self.1 {
                Err("a tenant listens".into())
            } else {
                Ok(())
            }
        })
    }
}

#[tokio::test]
async fn a_tenants_listener_is_no_registry_even_after_a_redirect_or_if_it_opens_during_the_request() {
    let tenant = Server::start(registry());
    let honest = Server::start(registry());
    let target = tenant.host.clone();
    let redirecting = Server::start(move |request| {
        Response::new(307, "").header("Location", format!("http://{target}{}", request.path))
    });
    let port = tenant.host.rsplit_once(':').unwrap().1.parse().unwrap();
    let pull = async |server: &Server, first_refused| {
        let (_dir, store) = testing::store(Config::default());
        let store = store.with_listener_check(Arc::new(Tenant(port, first_refused, 0.into())));
        let pulled = store
            .pull_with(&server.image(), &Keyring::default(), &Progress::default())
            .await;
        pulled.map(drop).map_err(message)
    };
    assert_eq!(pull(&honest, 1).await, Ok(()));
    assert_fails_with(pull(&tenant, 1).await, &["a tenant listens"]);
    assert_fails_with(pull(&redirecting, 1).await, &["a tenant listens"]);
    assert!(
        tenant.take_requests().is_empty(),
        "the tenant sees no request, and so no credentials"
    );
    assert_fails_with(pull(&tenant, 2).await, &["a tenant listens"]);
}
