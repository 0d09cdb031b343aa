//! Validation and cells of the kinds that have a `DeclaredStrategy` strategy.

use serde_json::{Value, json};

use crate::{Part, value::set};

fn sample(kind: &str) -> Value {
    let mut object = super::samples().into_iter().find(|s| s["kind"] == kind).unwrap();
    super::row(&object).strategy.default(&mut object);
    object
}

#[test]
fn a_bad_field_is_named() {
    let route = json!([{"http": {"paths": [{"path": "a", "pathType": "Prefix", "backend": {"resource": {"kind": "K", "name": "n"}}}]}}]);
    for (kind, path, value, expected) in [
        (
            "Ingress",
            "spec.rules",
            route,
            "spec.rules[0].http.paths[0].path: Invalid",
        ),
        (
            "Ingress",
            "spec.rules",
            json!([{"host": "10.0.0.1"}]),
            "spec.rules[0].host: Invalid",
        ),
        ("Ingress", "spec", json!({}), "spec: Invalid"),
        (
            "IngressClass",
            "spec.controller",
            json!("edge"),
            "spec.controller: Invalid",
        ),
        (
            "HorizontalPodAutoscaler",
            "spec.minReplicas",
            json!(9),
            "spec.maxReplicas: Invalid",
        ),
        (
            "HorizontalPodAutoscaler",
            "spec.metrics",
            json!([{"type": "Pods"}]),
            "spec.metrics[0].pods: Required",
        ),
        (
            "CSIDriver",
            "spec.fsGroupPolicy",
            json!("All"),
            "spec.fsGroupPolicy: Unsupported",
        ),
        (
            "CSINode",
            "spec.drivers",
            json!([{"name": "a"}]),
            "spec.drivers[0].nodeID: Required",
        ),
        ("CSIStorageCapacity", "capacity", json!("-1"), "capacity: Invalid"),
        (
            "VolumeAttachment",
            "spec.source",
            json!({}),
            "spec.source: Required",
        ),
        (
            "VolumeAttributesClass",
            "parameters",
            json!({}),
            "parameters: Required",
        ),
        (
            "FlowSchema",
            "spec.matchingPrecedence",
            json!(10_001),
            "spec.matchingPrecedence: Invalid",
        ),
        (
            "PriorityLevelConfiguration",
            "spec",
            json!({"type": "Exempt"}),
            "spec.type: Invalid",
        ),
        (
            "ServiceCIDR",
            "spec.cidrs",
            json!(["10.0.0.1/24"]),
            "spec.cidrs[0]: Invalid",
        ),
        (
            "IPAddress",
            "metadata.name",
            json!("2001:db8:0::1"),
            "metadata.name: Invalid",
        ),
        (
            "DeviceClass",
            "spec.selectors",
            json!([{}]),
            "spec.selectors[0].cel: Required",
        ),
        (
            "ResourceClaim",
            "spec.devices.requests",
            json!([{"name": "gpu"}]),
            "spec.devices.requests[0]: Required",
        ),
        ("ResourceSlice", "spec.allNodes", json!(true), "spec: Invalid"),
        (
            "ClusterTrustBundle",
            "metadata.name",
            json!("a"),
            "metadata.name: Invalid",
        ),
        (
            "ClusterTrustBundle",
            "spec.trustBundle",
            json!("text"),
            "spec.trustBundle: Invalid",
        ),
        (
            "PodCertificateRequest",
            "spec.stubPKCS10Request",
            json!("YQ=="),
            "spec.stubPKCS10Request: Invalid",
        ),
        (
            "PodCertificateRequest",
            "spec.maxExpirationSeconds",
            json!(3599),
            "spec.maxExpirationSeconds: Invalid",
        ),
        (
            "StorageVersionMigration",
            "spec.resource",
            json!({}),
            "spec.resource.resource: Required",
        ),
    ] {
        let mut object = sample(kind);
        set(&mut object, path, value);
        let errors = super::errors(object);
        assert!(
            errors.len() == 1 && errors[0].starts_with(expected),
            "{kind}: {errors:?}"
        );
    }
}

#[test]
fn only_some_fields_may_change() {
    for (kind, path, value, is_allowed) in [
        (
            "IngressClass",
            "spec.controller",
            json!("example.com/other"),
            false,
        ),
        ("CSIDriver", "spec.attachRequired", json!(false), false),
        ("CSIDriver", "spec.podInfoOnMount", json!(true), true),
        (
            "ServiceCIDR",
            "spec.cidrs",
            json!(["10.1.0.0/24", "fd00::/64"]),
            true,
        ),
        ("ServiceCIDR", "spec.cidrs", json!(["10.2.0.0/24"]), false),
    ] {
        let old = sample(kind);
        let mut new = sample(kind);
        set(&mut new, path, value);
        let errors = super::row(&old).strategy.validate_update(Part::Main, &new, &old);
        assert_eq!(errors.is_empty(), is_allowed, "{kind}: {errors:?}");
    }
}

#[test]
fn cells_show_the_defaults() {
    for (kind, expected) in [
        ("Ingress", json!(["<none>", "*.example.com", "", "80, 443"])),
        (
            "HorizontalPodAutoscaler",
            json!(["Deployment/web", "cpu: <unknown>/80%", "1", 3, 0]),
        ),
        (
            "CSIDriver",
            json!([true, false, false, "<unset>", false, "Persistent"]),
        ),
        ("PriorityLevelConfiguration", json!(["Limited", 30, 64, 8, 50])),
        ("IPAddress", json!(["services/default/web"])),
        ("ResourceClaim", json!(["pending"])),
    ] {
        let object = sample(kind);
        let cells = super::row(&object).strategy.cells(&object, 0);
        let ages = usize::from(kind != "IPAddress");
        assert_eq!(Value::from(cells[1..cells.len() - ages].to_vec()), expected);
    }
}

#[test]
fn certificate_projections_are_validated() {
    let certificate = |seconds: i64| json!({"podCertificate": {"signerName": "example.com/a", "keyType": "ED25519", "keyPath": "k", "maxExpirationSeconds": seconds}});
    for (source, expected) in [
        (certificate(3600), ""),
        (certificate(3599), "maxExpirationSeconds must be >= 3600"),
        (certificate(7_862_401), "maxExpirationSeconds must be <= 7862400"),
        (
            json!({"clusterTrustBundle": {"name": "example.com:a:b", "path": "ca.pem"}}),
            "",
        ),
        (
            json!({"clusterTrustBundle": {"name": "a", "path": "../ca.pem"}}),
            "must not contain '..'",
        ),
        (
            json!({"clusterTrustBundle": {"signerName": "a,b", "path": "ca.pem"}}),
            "signerName: Invalid",
        ),
        (
            json!({"clusterTrustBundle": {"path": "ca.pem"}}),
            "either name or signerName",
        ),
    ] {
        let mut pod = sample("Pod");
        pod["spec"]["volumes"][1]["projected"]["sources"] = json!([source]);
        let errors = super::errors(pod).join("\n");
        assert!(
            errors.contains(expected) && errors.is_empty() == expected.is_empty(),
            "{errors}"
        );
    }
}
