//! The latest health as metrics. There is one series for each reason and each member, and none while the
//! health is unknown.

use std::fmt;

use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, metrics::MetricType};
use skiff_health::Reason;

use super::Latest;

#[derive(Debug)]
pub(super) struct Gauges(pub Latest);

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(health) = self.0.lock().clone() else {
            return Ok(());
        };
        let help = "1 while the cluster's health has a finding with this reason";
        let mut family = encoder.encode_descriptor("skiff_health_finding", help, None, MetricType::Gauge)?;
        for reason in Reason::ALL {
            let is_found = health.findings.iter().any(|finding| finding.reason == *reason);
            let labels = [("reason", reason.as_str())];
            family
                .encode_family(&labels)?
                .encode_gauge(&i64::from(is_found))?;
        }
        let Some(quorum) = &health.quorum else {
            return Ok(());
        };
        let help = "1 while the leader hears from this member";
        let mut family = encoder.encode_descriptor("skiff_member_up", help, None, MetricType::Gauge)?;
        for member in &quorum.members {
            let id = member.id.to_string();
            let labels = [("member", id.as_str()), ("name", member.name.as_str())];
            family
                .encode_family(&labels)?
                .encode_gauge(&i64::from(member.is_up))?;
        }
        let help = "Number of further servers that can fail without ending the quorum";
        encoder
            .encode_descriptor("skiff_quorum_tolerated_failures", help, None, MetricType::Gauge)?
            .encode_gauge(&(quorum.tolerated_failures as i64))
    }
}
