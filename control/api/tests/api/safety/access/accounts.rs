//! The rights and limits that a ServiceAccount gives its pods, and the life of its tokens.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::{DEFAULT, MERGE, cluster, create, eventually, named, pod, refusal, token};

const LIMIT: &str = "kubernetes.io/enforce-mountable-secrets";
const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";

#[tokio::test(flavor = "multi_thread")]
async fn an_account_can_limit_its_pods_to_the_secrets_that_it_lists() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let account = format!("{DEFAULT}/serviceaccounts/default");
    let pods = format!("{DEFAULT}/pods");
    let lists = json!({"secrets": [{"name": "own"}], "imagePullSecrets": [{"name": "login"}]});
    admin.patch(&account, MERGE, &lists).await?;
    create(&admin, &pods, pod("running", json!({}))).await?;
    let variable = |secret: &str| {
        json!([{"name": "x", "image": "i",
            "env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": secret, "key": "k"}}}]}])
    };
    let variables =
        |secret: &str| json!([{"name": "x", "image": "i", "envFrom": [{"secretRef": {"name": secret}}]}]);
    let uses = |secret: &str, login: &str| {
        [
            (
                "volumes",
                json!([{"name": "v", "secret": {"secretName": secret}}]),
                "volume with",
            ),
            (
                "initContainers",
                variable(secret),
                "init container x with envVar A",
            ),
            (
                "initContainers",
                variables(secret),
                "init container x with envFrom",
            ),
            ("containers", variable(secret), "container x with envVar A"),
            ("containers", variables(secret), "container x with envFrom"),
            (
                "ephemeralContainers",
                variable(secret),
                "ephemeral container x with envVar A",
            ),
            (
                "ephemeralContainers",
                variables(secret),
                "ephemeral container x with envFrom",
            ),
            (
                "imagePullSecrets",
                json!([{"name": login}]),
                "imagePullSecrets[0]",
            ),
        ]
    };
    let write = async |field: &str, value: Value| {
        if field == "ephemeralContainers" {
            let path = format!("{pods}/running/ephemeralcontainers?dryRun=All");
            return admin.patch(&path, MERGE, &json!({"spec": {field: value}})).await;
        }
        admin
            .post(&format!("{pods}?dryRun=All"), &pod("new", json!({field: value})))
            .await
    };
    for (annotation, is_limited) in [("false", false), ("yes", false), ("1", true), ("true", true)] {
        let patch = json!({"metadata": {"annotations": {LIMIT: annotation}}});
        assert_eq!(admin.patch(&account, MERGE, &patch).await?.code, 200);
        for (field, value, _) in uses("own", "login") {
            assert_eq!(refusal(&write(field, value).await?), "", "{field}");
        }
        // Neither list stands in for the other.
        for (field, value, place) in uses("login", "own") {
            let answer = write(field, value).await?;
            let message = refusal(&answer);
            if is_limited {
                assert_eq!(answer.code, 403, "{place}");
                assert!(message.contains(&format!("is forbidden: {place}")), "{message}");
            } else {
                assert_eq!(message, "", "{place}");
            }
        }
    }

    // A pod that the list no longer covers can still be changed.
    admin
        .patch(&account, MERGE, &json!({"imagePullSecrets": null}))
        .await?;
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(
        admin.patch(&format!("{pods}/running"), MERGE, &label).await?.code,
        200
    );
    // Without the account, the limit is unknown.
    admin.delete(&account, &json!({})).await?;
    assert_eq!(write("ephemeralContainers", variables("own")).await?.code, 403);
    let plain = json!([{"name": "x", "image": "i"}]);
    assert_eq!(write("ephemeralContainers", plain).await?.code, 200);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_gets_the_token_and_the_pull_secrets_of_its_account() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let account = json!({"metadata": {"name": "quiet"}, "automountServiceAccountToken": false,
        "imagePullSecrets": [{"name": "login"}]});
    create(&admin, &format!("{DEFAULT}/serviceaccounts"), account).await?;
    let pods = format!("{DEFAULT}/pods?dryRun=All");
    for (fields, expected) in [
        (json!({}), json!(["default", true, null])),
        (
            json!({"serviceAccountName": "quiet"}),
            json!(["quiet", false, "login"]),
        ),
        (
            json!({"serviceAccountName": "quiet", "automountServiceAccountToken": true, "imagePullSecrets": [{"name": "own"}]}),
            json!(["quiet", true, "own"]),
        ),
    ] {
        let spec = create(&admin, &pods, pod("p", fields)).await?["spec"].take();
        let has_token = spec["volumes"].is_array();
        let got = json!([
            spec["serviceAccountName"],
            has_token,
            spec["imagePullSecrets"][0]["name"]
        ]);
        assert_eq!(got, expected);
    }
    let orphan = pod("p", json!({"serviceAccountName": "absent"}));
    assert_eq!(admin.post(&pods, &orphan).await?.code, 403);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_secret_shows_its_last_use_and_can_be_marked_invalid() -> anyhow::Result<()> {
    const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
    let (cluster, admin) = cluster().await?;
    let account = admin
        .get(&format!("{DEFAULT}/serviceaccounts/default"))
        .await?
        .json();
    let secret = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"name": "s", "annotations": {"kubernetes.io/service-account.name": "default"}}});
    create(&admin, &format!("{DEFAULT}/secrets"), secret).await?;
    let path = format!("{DEFAULT}/secrets/s");
    let uid = json!({"metadata": {"annotations": {"kubernetes.io/service-account.uid": account["metadata"]["uid"]}}});
    let filled = admin.patch(&path, MERGE, &uid).await?.json();
    assert_eq!(filled["metadata"]["labels"][LAST_USED], Value::Null);
    let token = String::from_utf8(STANDARD.decode(filled["data"]["token"].as_str().unwrap())?)?;
    let bearer = format!("Bearer {token}");
    let anonymous = cluster.client(None)?;
    let codes = async || {
        let direct = anonymous
            .send("GET", "/api", &[("authorization", &bearer)], "")
            .await?;
        let review = create(&admin, TOKEN_REVIEWS, json!({"spec": {"token": token}})).await?;
        anyhow::Ok((direct.code, review["status"]["authenticated"] == true))
    };

    let today = || jiff::Timestamp::now().strftime("%F").to_string();
    let first_day = today();
    assert_eq!(codes().await?, (200, true));
    eventually("the use is recorded", async || {
        let label = admin.get(&path).await?.json()["metadata"]["labels"][LAST_USED].take();
        Ok(label == first_day || label == today())
    })
    .await?;
    assert_eq!(admin.get(&path).await?.json()["data"], filled["data"]);

    for (since, expected) in [(json!("2030-01-01"), (401, false)), (Value::Null, (200, true))] {
        let mark = json!({"metadata": {"labels": {"kubernetes.io/legacy-token-invalid-since": since}}});
        assert_eq!(admin.patch(&path, MERGE, &mark).await?.code, 200);
        assert_eq!(codes().await?, expected);
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_bound_only_to_the_object_that_its_reference_names() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    create(&admin, &format!("{DEFAULT}/secrets"), named("s")).await?;
    let path = format!("{DEFAULT}/serviceaccounts/default/token");
    for (field, value, code) in [
        ("apiVersion", "v1", 201),
        ("apiVersion", "", 201),
        ("apiVersion", "apps/v1", 400),
        ("kind", "ConfigMap", 400),
        ("name", "other", 404),
        ("uid", "other", 409),
    ] {
        let mut reference = json!({"apiVersion": "v1", "kind": "Secret", "name": "s"});
        reference[field] = json!(value);
        let answer = admin
            .post(&path, &json!({"spec": {"boundObjectRef": reference}}))
            .await?;
        assert_eq!(answer.code, code, "{reference}: {:?}", answer.body);
    }
    let attested = json!({"spec": {"attestations": {"admissionReviewAPIGroups": ["apps"]}}});
    assert_eq!(admin.post(&path, &attested).await?.code, 422);
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_has_the_lifetime_audiences_and_pod_that_were_asked_for() -> anyhow::Result<()> {
    let (cluster, admin) = cluster().await?;
    let before = jiff::Timestamp::now();
    let path = format!("{DEFAULT}/serviceaccounts/default/token");
    let issued = create(&admin, &path, json!({"spec": {"expirationSeconds": 7200}})).await?;
    let end: jiff::Timestamp = issued["status"]["expirationTimestamp"]
        .as_str()
        .unwrap()
        .parse()?;
    assert!((before.as_second()..=jiff::Timestamp::now().as_second()).contains(&(end.as_second() - 7200)));

    let node = create(&admin, "/api/v1/nodes", named("n1")).await?;
    let bound = create(
        &admin,
        &format!("{DEFAULT}/pods"),
        pod("p", json!({"nodeName": "n1"})),
    )
    .await?;
    let spec = json!({"audiences": ["vault", "cloud"], "boundObjectRef": {"kind": "Pod", "name": "p"}});
    let token = token(&admin, spec).await?;
    let review = async |audiences: &[&str]| {
        let review = json!({"spec": {"token": token, "audiences": audiences}});
        anyhow::Ok(create(&admin, TOKEN_REVIEWS, review).await?["status"].take())
    };
    let refused = review(&[]).await?;
    assert!(
        refused["authenticated"] != true && refused["error"].is_string(),
        "{refused}"
    );
    let accepted = review(&["vault", "other"]).await?;
    assert_eq!(accepted["authenticated"], true);
    assert_eq!(accepted["audiences"], json!(["vault"]));
    let user = &accepted["user"];
    assert_eq!(user["username"], "system:serviceaccount:default:default");
    assert_eq!(user["groups"][1], "system:serviceaccounts:default");
    assert!(user["uid"].is_string());
    let extra = |key: &str| &user["extra"][format!("authentication.kubernetes.io/{key}")][0];
    assert_eq!(*extra("pod-uid"), bound["metadata"]["uid"]);
    assert_eq!(*extra("node-uid"), node["metadata"]["uid"]);
    assert!(extra("credential-id").as_str().unwrap().starts_with("JTI="));
    cluster.stop().await;
    Ok(())
}
