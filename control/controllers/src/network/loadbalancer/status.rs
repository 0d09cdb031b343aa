//! Builds the status of a load balancer: its addresses, the ports that it holds, and its conditions. No I/O.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use jiff::SignedDuration;
use k8s_openapi::{
    api::core::v1::{LoadBalancerIngress, Service, ServiceStatus},
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use skiff_protocol::names::load_balancer::{FROM_POOL, PORTS_REFUSED, UNREACHABLE};

use super::{
    Refusal,
    sharing::{Allocation, GUEST_REASON},
};
use crate::machinery::Severity;

/// The types of the conditions that this controller writes.
const TYPES: [&str; 3] = [FROM_POOL, PORTS_REFUSED, UNREACHABLE];

/// Events expire after an hour, so the Warning of a condition that is older than this is repeated.
const REPEAT_AFTER: SignedDuration = SignedDuration::from_mins(30);

/// A condition, and the event that announces it.
pub(super) struct Finding {
    pub condition: Condition,
    pub severity: Severity,
    pub event_reason: &'static str,
}

impl Finding {
    /// Whether the event is to be recorded, because the stored status does not say this yet, or because an
    /// earlier Warning may expire.
    pub fn is_due(&self, service: &Service, now: &Time) -> bool {
        let new = &self.condition;
        let is_old = now.0.duration_since(new.last_transition_time.0) >= REPEAT_AFTER;
        is_old && self.severity == Severity::Warning
            || stored(service, &new.type_, &new.status).is_none_or(|known| known.message != new.message)
    }
}

fn conditions(service: &Service) -> impl Iterator<Item = &Condition> {
    service.status.iter().flat_map(|s| s.conditions.iter().flatten())
}

pub(super) fn stored<'s>(service: &'s Service, kind: &str, status: &str) -> Option<&'s Condition> {
    conditions(service).find(|known| known.type_ == kind && known.status == status)
}

/// Whether a Service has any condition of this controller.
pub(super) fn has_condition(service: &Service) -> bool {
    conditions(service).any(|known| TYPES.contains(&&*known.type_))
}

/// Returns a condition, which keeps the transition time of a stored one with the same status.
fn new_condition(
    service: &Service,
    kind: &str,
    status: &str,
    reason: &str,
    message: String,
    now: &Time,
) -> Condition {
    Condition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: reason.to_owned(),
        message,
        last_transition_time: stored(service, kind, status)
            .map_or(now, |known| &known.last_transition_time)
            .clone(),
        observed_generation: None,
    }
}

/// Adds the finding that no node has one of a Service's `externalIPs`. A finding about its address of the
/// pool goes first, because both have one type of condition.
pub(super) fn add_missing_external_ip(
    findings: &mut Vec<Finding>,
    service: &Service,
    address: IpAddr,
    now: &Time,
) {
    const REASON: &str = "ExternalIPUnreachable";
    if findings
        .iter()
        .any(|finding| finding.condition.type_ == UNREACHABLE)
    {
        return;
    }
    let message = format!(
        "no ready node has the address {address} of spec.externalIPs: run `sudo ip address add {} dev lo` on a node \
         and route the address there, or list an address that a node has",
        IpNet::from(address)
    );
    findings.push(Finding {
        condition: new_condition(service, UNREACHABLE, "True", REASON, message, now),
        severity: Severity::Warning,
        event_reason: REASON,
    });
}

/// Returns the message of the condition [`FROM_POOL`], which records the address that was given.
pub(super) fn assigned_message(address: Ipv4Addr) -> String {
    format!("Assigned address {address}")
}

/// Whether this controller has given a Service this address of the pool.
pub(super) fn is_assigned(service: &Service, address: Ipv4Addr) -> bool {
    stored(service, FROM_POOL, "True").is_some_and(|known| known.message == assigned_message(address))
}

/// Returns the finding that another controller has taken a Service over.
pub(super) fn managed_elsewhere(service: &Service, now: &Time) -> Finding {
    let message = "Another controller manages the address".to_owned();
    Finding {
        condition: new_condition(service, FROM_POOL, "False", super::yielding::REASON, message, now),
        severity: Severity::Normal,
        event_reason: super::yielding::REASON,
    }
}

/// Describes an allocation from the pool. The transition time of [`FROM_POOL`] is the start of the
/// allocation.
pub(super) fn findings(
    service: &Service,
    choice: &Result<Allocation, Refusal>,
    is_unreachable: bool,
    now: &Time,
) -> Vec<Finding> {
    let condition =
        |kind, status, reason, message| new_condition(service, kind, status, reason, message, now);
    let warning = |event_reason, condition| Finding {
        condition,
        severity: Severity::Warning,
        event_reason,
    };
    let fault = |kind, reason, message| warning(reason, condition(kind, "True", reason, message));
    let allocation = match choice {
        Ok(allocation) => allocation,
        Err(refusal) => {
            let refused = condition(FROM_POOL, "False", refusal.reason(), refusal.to_string());
            return vec![warning("AddressNotAllocated", refused)];
        }
    };
    let address = allocation.address;
    let reason = if allocation.is_guest {
        GUEST_REASON
    } else {
        "Allocated"
    };
    let allocated = Condition {
        last_transition_time: Time(allocation.since),
        ..condition(FROM_POOL, "True", reason, assigned_message(address))
    };
    let mut findings = vec![Finding {
        severity: Severity::Normal,
        event_reason: "AddressAllocated",
        condition: allocated,
    }];
    let mut refused = allocation.refused_ports();
    if let Some(first) = refused.next() {
        let more = match refused.count() {
            0 => String::new(),
            count => format!(", and {count} more of this Service's ports"),
        };
        let message = format!("another Service holds port {first} of the shared address {address}{more}");
        findings.push(fault(PORTS_REFUSED, "PortNotAllocated", message));
    }
    if is_unreachable {
        let message = format!(
            "no ready node has the address {address} or can announce it: run `sudo ip address add {address}/32 dev lo` on a node \
             and route the address there, or run a node as root in that subnet"
        );
        findings.push(fault(UNREACHABLE, "AddressUnreachable", message));
    }
    findings
}

/// Replaces this controller's conditions.
pub(super) fn set_conditions(status: &mut ServiceStatus, findings: Vec<Finding>) {
    let mut conditions = status.conditions.take().unwrap_or_default();
    conditions.retain(|known| !TYPES.contains(&&*known.type_));
    conditions.extend(findings.into_iter().map(|finding| finding.condition));
    status.conditions = (!conditions.is_empty()).then_some(conditions);
}

/// Returns the entry for the address of a node.
pub(super) fn ingress(ip: String) -> LoadBalancerIngress {
    LoadBalancerIngress {
        ip: Some(ip),
        ip_mode: Some("VIP".into()),
        ..LoadBalancerIngress::default()
    }
}

/// Returns the entry for an address of the pool, which records the ports that the Service holds.
pub(super) fn pool_ingress(allocation: &Allocation) -> LoadBalancerIngress {
    let ports = allocation.port_statuses();
    LoadBalancerIngress {
        ports: (!ports.is_empty()).then_some(ports),
        ..ingress(allocation.address.to_string())
    }
}

/// Sets the addresses in the status, unless they are unchanged.
pub(super) fn set_ingress(status: &mut ServiceStatus, wanted: Vec<LoadBalancerIngress>) {
    let balancer = status.load_balancer.get_or_insert_default();
    if balancer.ingress.as_deref().unwrap_or_default() != wanted {
        balancer.ingress = Some(wanted);
    }
}
