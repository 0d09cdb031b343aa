//! Tests of the choice between a closed and an open cluster.

use anyhow::Result;

use super::{
    tests::{Machine, flags},
    *,
};
use crate::paths::names;

impl Machine {
    /// Starts as `skiff up` does, on a cluster that another machine has joined or not.
    fn up_beside(&self, line: &str, phase: Phase, has_other_machines: bool) -> Result<Start> {
        let given = self.given(line)?;
        let start = Start::for_up(&self.paths, &given, phase, false, || Ok(has_other_machines))?;
        start.record(&self.paths);
        std::fs::create_dir_all(self.paths.data.join("store"))?;
        Ok(start)
    }

    fn up(&self, line: &str) -> Result<Start> {
        self.up_beside(line, Phase::Stopped, false)
    }

    /// Leaves the data directory of a cluster whose last start has recorded these settings.
    fn inherit(&self, settings: &serde_json::Value) {
        std::fs::create_dir_all(self.paths.data.join("store")).unwrap();
        let record = serde_json::json!({"version": 1, "options": [], "settings": settings});
        std::fs::write(self.paths.data.join(names::RECORD), record.to_string()).unwrap();
    }
}

/// Whether the settings keep every listener on loopback, or else none.
fn is_closed(start: &Start) -> bool {
    let Settings { server, node, .. } = &start.settings;
    let ingress = node.ingress.config().address;
    let on_loopback = [
        server.listen.is_loopback(),
        node.loopback_address().is_some(),
        ingress.is_some_and(|ip| ip.is_loopback()),
    ];
    assert_eq!(on_loopback, [node.local_only; 3]);
    node.local_only
}

#[test]
fn up_is_closed_until_lan_opens_it_and_again_after_local_only() {
    for name in [None, Some("shop")] {
        let machine = Machine::new(name);
        for (line, expected) in [
            ("", true),
            ("", true),
            ("--lan", false),
            ("", false),
            ("--advertise 192.0.2.7 --ingress-address 0.0.0.0", false),
            ("--local-only", true),
            ("", true),
            ("--lan", false),
            ("--unset lan", true),
        ] {
            assert_eq!(is_closed(&machine.up(line).unwrap()), expected, "{line}");
        }
    }
}

#[test]
fn a_flag_overrides_lan_in_the_file_for_good() {
    let machine = Machine::new(None);
    machine.configure("lan: true");
    for (line, expected) in [("", false), ("--local-only", true), ("", true)] {
        assert_eq!(is_closed(&machine.up(line).unwrap()), expected, "{line}");
    }
    machine.configure("lan: true\nlocal-only: true");
    assert!(machine.refusal("").contains("line 1: lan: remove this key"));
}

#[test]
fn a_flag_for_other_machines_needs_lan_under_up() {
    for flag in [
        "--listen=0.0.0.0",
        "--advertise=192.0.2.7",
        "--node-port-address=192.0.2.7",
        "--ingress-address=::",
        "--kubelet-address=192.0.2.7",
        "--load-balancer-pool=192.0.2.7",
        "--virtual-ip=192.0.2.7",
        "--expose-registry",
    ] {
        let machine = Machine::new(None);
        let refusal = machine.up(flag).err().unwrap().to_string();
        let name = flag.split('=').next().unwrap();
        assert!(refusal.contains(name) && refusal.contains("--lan"), "{refusal}");
        machine.up(&format!("{flag} --lan")).unwrap();
    }
}

#[test]
fn a_service_is_open_also_where_up_was_closed_by_default() {
    let machine = Machine::new(None);
    machine.up("").unwrap();
    let service = machine.start("").unwrap();
    assert!(!is_closed(&service));
    assert_eq!(service.dropped(), ["warning: this start drops --local-only"]);
}

#[test]
fn a_cluster_of_release_0_5_0_closes_unless_it_has_an_address_or_another_machine() {
    let flag = |name: &str, value: &str| serde_json::json!({name: {"values": [value], "source": "flag"}});
    for (recorded, has_other_machines, notice) in [
        (flag("max-pods", "7"), false, "up --lan"),
        (flag("listen", "127.0.0.1"), false, "up --lan"),
        (flag("max-pods", "7"), true, "another machine has joined"),
        (flag("advertise", "192.0.2.7"), false, "name an address"),
        (flag("node-ip", "192.0.2.7"), false, "name an address"),
        (flag("listen", "0.0.0.0"), false, "name an address"),
    ] {
        for phase in [Phase::Stopped, Phase::Outdated] {
            let machine = Machine::new(None);
            machine.inherit(&recorded);
            let first = machine.up_beside("", phase, has_other_machines).unwrap();
            assert!(first.dropped().concat().contains(notice), "{recorded}");
            let successor = first.close_if_due(Settings::defaults()).unwrap();
            assert_eq!(successor.node.local_only, notice == "up --lan");
            // The decision is made and told once.
            let next = machine
                .up_beside("", Phase::Stopped, !has_other_machines)
                .unwrap();
            assert_eq!(is_closed(&next), notice == "up --lan", "{recorded}");
            assert_eq!(next.dropped(), [""; 0]);
        }
    }
}

#[test]
fn a_named_cluster_that_stays_open_opens_no_further_address() {
    let machine = Machine::new(Some("shop"));
    machine.inherit(&serde_json::json!({
        "listen": {"values": ["127.0.0.1"], "source": "slot"},
        "ingress-address": {"values": ["0.0.0.0"], "source": "flag"},
    }));
    for _ in 0..2 {
        let Settings { server, node, .. } = machine.up("").unwrap().settings;
        assert!(server.listen.is_loopback() && !node.local_only);
        assert!(node.ingress.config().address.unwrap().is_unspecified());
    }
}

#[test]
fn a_cluster_whose_machines_are_unknown_starts_only_with_a_flag() {
    let machine = Machine::new(None);
    machine.inherit(&serde_json::json!({}));
    let up = |line: &str| {
        let given = machine.given(line).unwrap();
        Start::for_up(&machine.paths, &given, Phase::Stopped, false, || {
            anyhow::bail!("unreadable")
        })
    };
    assert!(up("").err().unwrap().to_string().contains("--lan"));
    assert!(!is_closed(&up("--lan").unwrap()));
    assert!(is_closed(&up("--local-only").unwrap()));
}

#[test]
fn a_restore_opens_neither_a_closed_machine_nor_a_closed_backup() {
    let backup = |line: &str| {
        let original = Machine::new(None);
        original.up(line).unwrap();
        Record::load(&original.paths).unwrap().settings
    };
    let open = backup("--lan --advertise 192.0.2.7 --max-pods 7");
    let restored =
        |machine: &Machine, backup: &Layer| flags(&Record::restore(&machine.paths, backup).unwrap());
    assert_eq!(restored(&Machine::new(None), &open), "--lan --max-pods=7");

    let closed = Machine::new(None);
    closed.up("").unwrap();
    assert_eq!(restored(&closed, &open), "--max-pods=7");
    assert!(is_closed(&closed.up("").unwrap()));

    let new = Machine::new(None);
    new.inherit(&serde_json::json!({}));
    restored(&new, &backup(""));
    assert!(is_closed(&new.up_beside("", Phase::Stopped, true).unwrap()));
}
