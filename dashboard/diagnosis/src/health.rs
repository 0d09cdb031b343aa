//! Shows the findings of [`skiff_health::judge`] about the control plane.

use std::time::Duration;

use jiff::Timestamp;
use serde::Deserialize as _;
use skiff_health::Health;

use crate::{
    Case, Report, Subject, Text,
    api::Failure,
    object::{Object as _, Tone},
};

const POLL: Duration = Duration::from_secs(5);
const EVIDENCE: &str = "the control plane's health";

/// Adds the findings as problems of `subject`. Those about nodes and claims are left to their own checks,
/// which go by the same facts and keep to the diagnosed namespace.
pub fn check(case: &Case, subject: &Subject, report: &mut Report) {
    let findings = read(case).into_iter().flat_map(|health| health.findings);
    for finding in findings.filter(|finding| !finding.subject.is_object()) {
        let tone = if finding.reason.is_failure() {
            Tone::Bad
        } else {
            Tone::Warn
        };
        let problem = report.add(
            subject,
            tone,
            finding.reason.as_str(),
            Text::marked(&finding.message),
        );
        problem.remedy = Text::marked(&finding.remedy);
    }
}

/// Returns the health. Records a gap instead if a cluster of skiff does not tell it.
fn read(case: &Case) -> Option<Health> {
    let evidence = &case.evidence;
    let mut answer = evidence.cache.document(skiff_health::PATH, POLL);
    // A server of 0.5.0 has only the list of members. Remove in the release after 0.6.0.
    let lacks_path = matches!(answer.failure, Some(Failure::NotFound(_)));
    if lacks_path {
        answer = evidence.cache.document("/skiff/v1/members", POLL);
    }
    match answer.failure {
        Some(Failure::NotFound(_)) => return None,
        // Kubernetes also refuses the paths that it does not have.
        Some(Failure::Forbidden(_)) if is_kubernetes(case) => return None,
        _ => {}
    }
    let document = evidence.read(EVIDENCE, answer)?;
    let parsed = if lacks_path {
        Health::from_members(&*document, Timestamp::now())
    } else {
        Health::deserialize(&*document)
    };
    parsed.inspect_err(|_| evidence.skip(EVIDENCE, "malformed")).ok()
}

/// Whether the server is known not to be skiff.
fn is_kubernetes(case: &Case) -> bool {
    let version = case.evidence.cache.document("/version", Duration::from_mins(10));
    let version = case.evidence.read("the server's version", version);
    version.is_some_and(|version| !version.text("gitVersion").contains("skiff"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::tests::diagnose_with_remedies;

    async fn shown(answers: Value) -> String {
        diagnose_with_remedies(answers).await.join("\n")
    }

    #[tokio::test]
    async fn a_finding_is_shown_with_its_remedy_even_if_its_reason_is_of_a_later_release() {
        let finding =
            |subject| json!({"reason": "Later", "subject": subject, "message": "Why.", "remedy": "Do."});
        let findings = [finding(json!("cluster")), finding(json!({"claim": "other/data"}))];
        let text = shown(json!({"health": {"findings": findings}})).await;
        assert_eq!(text, "Control plane: Later\n  Why.\n  Try: Do.");
    }

    #[tokio::test]
    async fn a_server_of_an_earlier_release_is_judged_by_its_members() {
        let member = |id| json!({"id": id, "name": "a", "role": "voter", "alive": id != 3});
        let members = json!({"members": ([1, 2, 3].map(member)), "leader": 1, "asked": 1});
        let text = shown(json!({"members": members})).await;
        assert!(text.starts_with("Control plane: MemberDown"), "{text}");
    }

    #[tokio::test]
    async fn health_that_cannot_be_read_is_a_gap_except_in_kubernetes() {
        for (health, version, expected) in [
            (json!(404), "v1.34.0", "No problems"),
            (json!(403), "v1.34.0", "No problems"),
            (json!(403), "v1.37.0+skiff", "health (forbidden)"),
            (json!(500), "v1.37.0+skiff", "health (unavailable)"),
            (json!({}), "v1.37.0+skiff", "health (malformed)"),
        ] {
            let text = shown(json!({"health": health, "version": {"gitVersion": version}})).await;
            assert!(text.contains(expected), "{health} {version}: {text}");
        }
    }
}
