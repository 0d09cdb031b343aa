//! The formats of release 0.1.0, in `tests/golden/v1`: this version reads them, and writes what 0.1.0 reads.

use std::{collections::BTreeMap, fs, path::PathBuf};

use aes_gcm::{
    Aes256Gcm, KeyInit as _,
    aead::{Aead as _, Payload},
};
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use serde_json::{Value, json};
use skiff_auth::token::Tokens;
use skiff_store::Store;

use super::{DEFAULT, MERGE, RBAC, create};
use crate::support::{Cluster, put_raw};

const SECRET: &str = "/registry/core/secrets/default/s";

fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/golden/v1", name]
        .iter()
        .collect()
}

fn entries(name: &str) -> BTreeMap<String, Vec<u8>> {
    let entry = |line: &str| {
        let (key, value) = line.split_once(' ').unwrap();
        let value = match value.strip_prefix("base64:") {
            Some(encoded) => STANDARD.decode(encoded).unwrap(),
            None => value.into(),
        };
        (key.to_owned(), value)
    };
    fs::read_to_string(path(name))
        .unwrap()
        .lines()
        .map(entry)
        .collect()
}

/// A server over the entries of a file, with copies of the key files beside that file.
async fn load(name: &str) -> anyhow::Result<(Cluster, tempfile::TempDir)> {
    let dir = tempfile::tempdir()?;
    let store = Store::open(skiff_store::Config::new(dir.path().join("store"))).await?;
    for (key, value) in entries(name) {
        put_raw(&store, &key, value).await?;
    }
    for file in ["secrets.key", skiff_api::FORMER_SECRETS_KEYS] {
        let from = path(name).with_file_name(file);
        if from.exists() {
            fs::copy(from, dir.path().join(file))?;
        }
    }
    let key = dir.path().join("secrets.key");
    let cluster = Cluster::start_over_with(&store, |config| {
        config.secrets_key = Some(key);
        config.service_cidr = "10.96.0.0/24,fd00:96::/112".parse().unwrap();
    });
    Ok((cluster.await?, dir))
}

/// The JSON with its revision, which the store splices in, left empty.
fn without_revision(json: &[u8]) -> String {
    let (head, rest) = str::from_utf8(json)
        .unwrap()
        .split_once("\"resourceVersion\":\"")
        .unwrap();
    format!(
        "{head}\"resourceVersion\":\"{}",
        rest.trim_start_matches(|c: char| c.is_ascii_digit())
    )
}

/// Decrypts a nonce and a cipher text, independently of the server's code.
fn decrypt(key: &[u8], aad: &str, sealed: &[u8]) -> Vec<u8> {
    let (nonce, msg) = sealed.split_first_chunk::<12>().unwrap();
    let payload = Payload {
        msg,
        aad: aad.as_bytes(),
    };
    Aes256Gcm::new_from_slice(key)
        .unwrap()
        .decrypt(&(*nonce).into(), payload)
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_is_served_as_it_was() -> anyhow::Result<()> {
    let (cluster, _dir) = load("store.txt").await?;
    let admin = cluster.admin()?;
    for (path, response) in entries("responses.txt") {
        let answer = admin.get(&path).await?;
        assert_eq!(answer.code, 200, "{path}: {:?}", answer.body);
        let [got, expected] = [&answer.body[..], &response[..]].map(without_revision);
        if path.starts_with("/apis/events.k8s.io/") {
            // An event of this group is converted, and so encoded again.
            assert_eq!(got.parse::<Value>()?, expected.parse::<Value>()?);
        } else {
            assert_eq!(got, expected);
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_is_stored_as_it_was() -> anyhow::Result<()> {
    let (cluster, _dir) = load("store.txt").await?;
    let admin = cluster.admin()?;
    let golden = entries("store.txt");
    let mut watch = cluster.store.watch(b"/", cluster.store.revision())?;
    // A deletion encodes the object once more, as its last state. A namespace would only start to terminate.
    let paths = entries("responses.txt").into_keys();
    for path in paths.filter(|path| !path.ends_with("/team")) {
        assert_eq!(admin.delete(&path, &json!({})).await?.code, 200, "{path}");
    }
    let mut seen = 0;
    while seen < golden.len() - 1 {
        for event in watch.next().await? {
            let key = str::from_utf8(&event.entry.key)?;
            let value = &event.entry.value;
            assert!(event.deleted, "{key}");
            if key.starts_with("/registry/") && key != SECRET {
                let mut expected = without_revision(&golden[key]);
                // The last state of a pod shows that it is being deleted.
                if key.starts_with("/registry/core/pods/") {
                    let time = &serde_json::from_slice::<Value>(value)?["metadata"]["deletionTimestamp"];
                    let marked = format!(
                        r#""deletionGracePeriodSeconds":0,"deletionTimestamp":{time},"generation":2"#
                    );
                    expected = expected.replace(r#""generation":1"#, &marked);
                }
                assert_eq!(without_revision(value), expected);
            }
            seen += 1;
        }
    }
    // The same addresses and port give the same records.
    let old: Value = serde_json::from_slice(&golden["/registry/core/services/default/web"])?;
    create(
        &admin,
        &format!("{DEFAULT}/services"),
        json!({"metadata": {"name": "web"}, "spec": old["spec"]}),
    )
    .await?;
    let records = golden.iter().filter(|(key, _)| key.starts_with("/allocations/"));
    assert_eq!(records.clone().count(), 3);
    for (key, owner) in records {
        assert_eq!(cluster.store.get(key.as_bytes()).unwrap().value, owner);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_of_both_tags_are_opened_and_sealed_as_they_were() -> anyhow::Result<()> {
    let record = "/skiff/secrets-keys/2";
    let numbered = decrypt(
        &fs::read(path("rotated/secrets.key"))?,
        record,
        &entries("rotated/store.txt")[record],
    );
    for (file, key, tag) in [
        ("store.txt", fs::read(path("secrets.key"))?, &[1][..]),
        ("rotated/store.txt", numbered, &[2, 0, 0, 0, 2]),
    ] {
        let (cluster, _dir) = load(file).await?;
        let admin = cluster.admin()?;
        let secret = format!("{DEFAULT}/secrets/s");
        assert_eq!(admin.get(&secret).await?.json()["data"], json!({"a": "Yg=="}));
        let written = admin
            .patch(&secret, MERGE, &json!({"data": {"a": "Yw=="}}))
            .await?;
        let stored = cluster.store.get(SECRET.as_bytes()).unwrap().value;
        // The tag and the offset of the revision.
        let head = tag.len() + 4;
        assert!(stored.starts_with(tag) && stored[..head] == entries(file)[SECRET][..head]);
        assert_eq!(
            decrypt(&key, SECRET, &stored[head..]),
            without_revision(&written.body).as_bytes()
        );
        // After the rotation the first key is in the file of former keys.
        put_raw(&cluster.store, SECRET, entries("store.txt")[SECRET].clone()).await?;
        assert_eq!(admin.get(&secret).await?.json()["data"], json!({"a": "Yg=="}));
        cluster.server.registry().take_file_key()?;

        put_raw(&cluster.store, SECRET, [&[3], &stored[1..]].concat()).await?;
        let newer = admin.get(&secret).await?.json();
        assert!(
            newer["message"].as_str().unwrap().contains("upgrade this server"),
            "{newer}"
        );
        let again = admin
            .post(&format!("{DEFAULT}/secrets"), &super::named("s"))
            .await?;
        assert_eq!(again.code, 409);
        cluster.stop().await;
    }
    Ok(())
}

#[test]
fn tokens_are_verified_and_issued_as_they_were() -> anyhow::Result<()> {
    let key = fs::read_to_string(path("service-account.key"))?;
    let tokens = Tokens::new(&[key], "https://kubernetes.default.svc.cluster.local")?;
    let part = |token: &str, index: usize| {
        let json = URL_SAFE_NO_PAD
            .decode(token.split('.').nth(index).unwrap())
            .unwrap();
        let mut part: Value = serde_json::from_slice(&json).unwrap();
        if let Some(id) = part.get_mut("jti") {
            *id = json!("random");
        }
        part
    };
    let old = fs::read_to_string(path("token.jwt"))?;
    let then = part(&old, 1)["iat"].as_i64().unwrap();
    let verified = tokens.verify(old.trim(), then)?;
    assert_eq!(verified.user.name, "system:serviceaccount:default:default");
    assert_eq!(verified.request.pod.as_ref().unwrap().0, "p");
    let (new, _) = tokens.issue(&verified.request, then)?;
    assert_eq!([part(&new, 0), part(&new, 1)], [part(&old, 0), part(&old, 1)]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deeply_nested_objects_are_recovered_or_can_be_deleted() -> anyhow::Result<()> {
    let (cluster, _dir) = load("deep.txt").await?;
    let admin = cluster.admin()?;
    let revisions = "/apis/apps/v1/namespaces/default/controllerrevisions";
    let list = admin.get(revisions).await?;
    assert!(list.warnings().contains("left out: default/deep;"));
    // 0.1.0 could read this one, but not in a list. Only its managed fields are too deep.
    let old: Value =
        serde_json::from_slice(&entries("deep.txt")["/registry/apps/controllerrevisions/default/held"])?;
    assert_eq!(list.json()["items"][0]["data"], old["data"]);
    let release = json!({"metadata": {"finalizers": null}});
    assert_eq!(
        admin
            .patch(&format!("{revisions}/held"), MERGE, &release)
            .await?
            .code,
        200
    );
    assert_eq!(
        admin.delete(&format!("{revisions}/deep"), &json!({})).await?.code,
        200
    );
    let list = admin.get(revisions).await?;
    assert_eq!(
        (&list.json()["items"], list.warnings()),
        (&json!([]), String::new())
    );

    let role = format!("{RBAC}/namespaces/default/roles/deep");
    assert_eq!(admin.get(&role).await?.json()["metadata"]["name"], "deep");
    // The policy was built at the start in spite of the role.
    let user = cluster.client(Some(&cluster.identity("bob", &[])?))?;
    assert_eq!(user.get("/api").await?.code, 200);
    assert_eq!(admin.delete(&role, &json!({})).await?.code, 200);
    cluster.stop().await;
    Ok(())
}
