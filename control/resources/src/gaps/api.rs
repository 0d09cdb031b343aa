//! The gaps of the API machinery.

use super::{
    ANNOTATIONS, Condition, Gap,
    Subject::{Fields, Keys},
};
use crate::{kinds::flow_control::MAX_HAND_SIZE, value::int};

const AUTO_UPDATE: &[&str] = &["apf.kubernetes.io/autoupdate-spec"];
const AUTO_UPDATE_ON: &str =
    r#"{"metadata": {"annotations": {"apf.kubernetes.io/autoupdate-spec": "true"}}}"#;
const AUTO_UPDATE_OFF: &str =
    r#"{"metadata": {"annotations": {"apf.kubernetes.io/autoupdate-spec": "false"}}}"#;

pub(super) const GAPS: &[Gap] = &[
    Gap {
        subjects: &[Fields(
            "flowcontrol.v1.ExemptPriorityLevelConfiguration",
            &["nominalConcurrencyShares", "lendablePercent"],
        )],
        condition: Some(Condition {
            holds: |number, _| int(number, "") != Some(0),
            description: "above 0",
            examples: &[r#"{"nominalConcurrencyShares": 10}"#],
            counterexamples: &[r#"{"nominalConcurrencyShares": 0, "lendablePercent": 0}"#],
        }),
        effect: "skiff sets no seats aside for the exempt level",
        remedy: "give the shares to a level of the type Limited",
        ..Gap::WARNED
    },
    Gap {
        subjects: &[Fields("flowcontrol.v1.QueuingConfiguration", &["handSize"])],
        condition: Some(Condition {
            holds: |size, _| size.as_u64().is_some_and(|size| size > MAX_HAND_SIZE as u64),
            description: "above 16",
            examples: &[r#"{"handSize": 17}"#],
            counterexamples: &[r#"{"handSize": 16}"#],
        }),
        effect: "skiff gives a flow at most 16 queues",
        remedy: "raise queueLengthLimit to let more requests of a flow wait",
        ..Gap::WARNED
    },
    Gap {
        subjects: &[
            Keys("flowcontrol.v1.FlowSchema", ANNOTATIONS, AUTO_UPDATE),
            Keys(
                "flowcontrol.v1.PriorityLevelConfiguration",
                ANNOTATIONS,
                AUTO_UPDATE,
            ),
        ],
        condition: Some(Condition {
            holds: |value, _| value == "true",
            description: "with the value `true`",
            examples: &[AUTO_UPDATE_ON, AUTO_UPDATE_ON],
            counterexamples: &[AUTO_UPDATE_OFF, AUTO_UPDATE_OFF],
        }),
        effect: "skiff neither resets nor deletes this object",
        remedy: "to reset a built-in one, delete it and wait a minute",
        ..Gap::WARNED
    },
    Gap {
        subjects: &[Keys(
            "apiregistration.v1.APIService",
            "metadata.labels",
            &["kube-aggregator.kubernetes.io/automanaged"],
        )],
        effect: "skiff serves built-in and custom groups without APIServices, and never updates or deletes this one",
        remedy: "delete it, and list the groups with `kubectl api-versions`",
        ..Gap::WARNED
    },
    Gap {
        subjects: &[
            Keys(
                "coordination.v1.Lease",
                "metadata.labels",
                &["apiserver.kubernetes.io/identity"],
            ),
            Keys(
                "coordination.v1.Lease",
                ANNOTATIONS,
                &["kubernetes.io/peer-advertise-address"],
            ),
        ],
        effect: "skiff's servers have no identity Leases, and do not pass a request for an unknown kind to a newer server",
        remedy: "see the servers with `skiff server list`, and upgrade all before you use a new kind",
        related: &["gate APIServerIdentity UnknownVersionInteroperabilityProxy"],
        ..Gap::WARNED
    },
];
