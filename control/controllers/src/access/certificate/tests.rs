use std::{sync::Arc, time::Duration};

use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, PodCertificateRequest};
use serde_json::json;
use skiff_resources::kinds::certificate_signing_request::{CLIENT_SIGNER, Request};

use super::{CertificateAuthority, Usage, condition, issued, policy::Signer};
use crate::testing::Cluster;

/// A request for `/O=dev/CN=jane`.
const JANE: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIWU1IOENBUUF3SFRFTU1Bb0dBMVVFQ2d3RFpHVjJNUTB3Q3dZ\
RFZRUUREQVJxWVc1bE1Ga3dFd1lIS29aSQp6ajBDQVFZSUtvWkl6ajBEQVFjRFFnQUVhd3lwSHZudHNxNnhqMFVzUytFSGJRcitF\
Y0p6Tmt1NGI2MENwa2d0ClVSZWtDN0lZSDRubGJBbUkzY2hyN1BZbmhFaGxPN2FyL3BwNXNIcDgyMTVVdEtBQU1Bb0dDQ3FHU000\
OUJBTUMKQTBrQU1FWUNJUUNhbTdweGhuYTRQdHlwUkdQR0dJb0JnRjBFWERlYWZZTmJRVVFXcGorT2hnSWhBSTJudVdXbAphZVdS\
aGFabGE1YjR5ZkhRMUttc3d4a1B4akM4TWhaR0JmeUEKLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==";

/// Issues a description of its arguments.
#[derive(Debug)]
struct DescribingAuthority;

impl CertificateAuthority for DescribingAuthority {
    fn issue(
        &self,
        request: &Request,
        usages: &[Usage],
        lifetime: Duration,
    ) -> Result<String, super::IssueError> {
        Ok(format!("{:?} {usages:?} {lifetime:?}", request.common_names[0]))
    }
}

#[tokio::test(start_paused = true)]
async fn approved_requests_are_issued_or_failed_and_all_are_deleted_in_time() {
    let mut cluster = Cluster::new();
    cluster.certificate_authority = Some(Arc::new(DescribingAuthority));
    for (name, signer, usage, seconds, decision) in [
        ("short", CLIENT_SIGNER, "client auth", Some(600), "Approved"),
        ("long", CLIENT_SIGNER, "client auth", Some(i32::MAX), "Approved"),
        ("server", CLIENT_SIGNER, "server auth", None, "Approved"),
        ("denied", CLIENT_SIGNER, "client auth", None, "Denied"),
        ("pending", CLIENT_SIGNER, "client auth", None, "Seen"),
        ("foreign", "example.com/own", "client auth", None, "Approved"),
    ] {
        cluster.api.put::<CertificateSigningRequest>(json!({
            "metadata": {"name": name, "creationTimestamp": cluster.time()},
            "spec": {"request": JANE, "signerName": signer, "usages": [usage], "expirationSeconds": seconds},
            "status": {"conditions": [{"type": decision, "status": "True", "lastUpdateTime": cluster.time()}]},
        }));
    }
    cluster.start();
    cluster.settle(Duration::from_secs(10)).await;
    let all = || cluster.api.all::<CertificateSigningRequest>();
    let outcome = |csr: &CertificateSigningRequest| {
        let failure = condition(csr, "Failed").and_then(|failed| failed.message.clone());
        let chain = String::from_utf8_lossy(issued(csr).unwrap_or_default());
        format!(
            "{}: {chain}{}",
            csr.metadata.name.as_deref().unwrap(),
            failure.unwrap_or_default()
        )
    };
    let outcomes = || all().iter().map(outcome).collect::<Vec<_>>();
    let expected = [
        "denied: ",
        "foreign: ",
        "long: Some(\"jane\") [ClientAuth] 31536000s",
        "pending: ",
        "server: invalid usage for this signer: server auth",
        "short: Some(\"jane\") [ClientAuth] 600s",
    ];
    assert_eq!(outcomes(), expected);
    for (minutes, left) in [
        (59, &expected[..]),
        (2, &["foreign: ", "pending: "]),
        (23 * 60, &[]),
    ] {
        tokio::time::advance(Duration::from_secs(minutes * 60)).await;
        cluster.settle(Duration::from_secs(5)).await;
        assert_eq!(outcomes(), left);
    }
}

#[test]
fn each_signer_accepts_only_its_own_subjects_names_and_usages() {
    use Signer::{Client, NodeClient, NodeServing};
    let client = "digital signature,client auth";
    let server = "digital signature,server auth";
    let node = "system:node:a";
    let nodes = "system:nodes";
    for (signer, names, groups, hosts, usages, refusal) in [
        (Client, "jane", "dev,ops", "", "client auth", ""),
        (
            Client,
            "jane",
            "",
            "",
            "key encipherment",
            "missing required usage",
        ),
        (Client, "jane", "", "", "client auth,cert sign", "invalid usage"),
        (Client, "jane,admin", "", "", client, "more than one common name"),
        (Client, "skiff:member:1", "", "", client, "reserved"),
        (Client, "jane", "dev,skiff:members", "", client, "reserved"),
        (Client, node, "dev", "", client, "organization"),
        (NodeClient, node, nodes, "", client, ""),
        (NodeClient, node, nodes, "", "client auth", "digital signature"),
        (NodeClient, "jane", nodes, "", client, "common name"),
        (
            NodeClient,
            node,
            "system:nodes,system:masters",
            "",
            client,
            "organization",
        ),
        (NodeClient, node, nodes, "a", client, "not allowed"),
        (
            NodeServing,
            node,
            nodes,
            "a,kubernetes.example.com,*.shop.svc",
            server,
            "",
        ),
        (NodeServing, node, nodes, "", server, "is required"),
        (NodeServing, node, nodes, "a", client, "invalid usage"),
        (NodeServing, node, nodes, "a,Member-1.SKIFF", server, "reserved"),
        (NodeServing, node, nodes, "kubernetes", server, "reserved"),
        (
            NodeServing,
            node,
            nodes,
            "*.default.svc.cluster.local",
            server,
            "reserved",
        ),
    ] {
        let list = |text: &str| -> Vec<String> { text.split_terminator(',').map(str::to_owned).collect() };
        let request = Request {
            common_names: list(names).into_iter().map(Some).collect(),
            organizations: list(groups).into_iter().map(Some).collect(),
            dns_names: list(hosts),
            ..Request::default()
        };
        let error = signer.check(&request, &list(usages)).err();
        let error = error.map(|error| error.to_string()).unwrap_or_default();
        assert!(
            error.contains(refusal) && error.is_empty() == refusal.is_empty(),
            "{signer:?} {names} {groups} {hosts} {usages}: {error:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_certificate_request_is_deleted_after_half_an_hour() {
    let mut cluster = Cluster::new();
    let metadata = json!({"name": "a", "namespace": "default", "creationTimestamp": cluster.time()});
    cluster
        .api
        .put::<PodCertificateRequest>(json!({"metadata": metadata}));
    cluster.start();
    for (minutes, left) in [(29, 1), (2, 0)] {
        tokio::time::advance(Duration::from_secs(minutes * 60)).await;
        cluster.settle(Duration::from_secs(5)).await;
        assert_eq!(cluster.api.all::<PodCertificateRequest>().len(), left);
    }
}
