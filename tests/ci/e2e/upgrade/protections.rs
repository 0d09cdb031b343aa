//! The flags that protect a cluster of `skiff up`, which an upgrade must keep in force.

use std::fs;

use anyhow::{Context, Result};
use skiff_tests::{Host, Lan, User, eventually};

use super::{Releases, workload::Workload};
use crate::{development::laptop::listens_only_on_loopback, has};

skiff_tests::cases! {
    ordinary: protective_flags_stay_in_force_after_an_upgrade_and_a_restart;
}

const AUDIT_POLICY: &str = r#"{"apiVersion": "audit.k8s.io/v1", "kind": "Policy",
    "rules": [{"level": "Metadata", "verbs": ["get"], "resources": [{"group": "", "resources": ["configmaps"]}]}]}"#;

fn protective_flags_stay_in_force_after_an_upgrade_and_a_restart(user: User) -> Result<()> {
    let releases = Releases::copy()?;
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    host.install(&releases.old)?;
    let protections = Protections::offered_on(&host)?;
    if !protections.has_audit_log && !protections.is_local_only {
        skiff_test_skip::unavailable("`skiff up` of the older release has no protective flags");
        return Ok(());
    }
    host.up([host.node_options(), protections.flags()?].concat())
        .succeeds()?;
    let workload = Workload::start(&host, &[host.name()])?;
    protections.check("before-the-upgrade")?;

    host.install(&releases.new)?;
    host.up("").succeeds()?;
    workload.check()?;
    protections.check("after-the-upgrade")?;

    host.down().succeeds()?;
    host.up("").succeeds()?;
    protections.check("after-a-restart")
}

struct Protections<'h> {
    host: &'h Host,
    is_local_only: bool,
    has_audit_log: bool,
}

impl<'h> Protections<'h> {
    /// Selects the protections that the host's installed release has.
    fn offered_on(host: &'h Host) -> Result<Self> {
        let help = host.skiff("up --help").succeeds()?;
        Ok(Self {
            host,
            is_local_only: help.contains("--local-only"),
            has_audit_log: help.contains("--audit-log-path"),
        })
    }

    /// Returns the flags of `skiff up`, and writes the file that they name.
    fn flags(&self) -> Result<Vec<String>> {
        let mut flags = Vec::new();
        if self.is_local_only {
            flags.push("--local-only".into());
        }
        if self.has_audit_log {
            let home = self.host.home();
            let policy = home.join("audit-policy.json");
            fs::write(&policy, AUDIT_POLICY)?;
            self.host.user().own(&policy)?;
            flags.push(format!("--audit-policy-file={}", policy.display()));
            flags.push(format!("--audit-log-path={}/audit.log", home.display()));
        }
        Ok(flags)
    }

    /// Checks that the protections are in force. `step` names the ConfigMap that this asks for.
    fn check(&self, step: &str) -> Result<()> {
        if self.is_local_only {
            listens_only_on_loopback(self.host, "").with_context(|| format!("--local-only {step}"))?;
        }
        if self.has_audit_log {
            // Releases before 0.3.0 do not log the name of a created object, but the URL of a read has it.
            self.host
                .kubectl(["get", "configmap", step, "--ignore-not-found"])
                .succeeds()?;
            eventually(&format!("an audit event {step}"), || {
                has(&fs::read_to_string(self.host.home().join("audit.log"))?, &[step])
            })?;
        }
        Ok(())
    }
}
