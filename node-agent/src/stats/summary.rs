//! Renders `/stats/summary`. Source: Kubernetes' `stats/v1alpha1` API.

use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_pod_spec::pod;
use skiff_streaming::monitoring::UsageFormat;

use super::snapshot::{Interface, PodUsage, Snapshot, Usage};

/// Returns the summary with CPU and memory, and for [`UsageFormat::Summary`] with the network. Pods keep the
/// snapshot's order.
pub(super) fn render(snapshot: &Snapshot, format: UsageFormat) -> Value {
    let now = time(snapshot.time);
    let entry = |usage: &Usage, interfaces: &[Interface]| {
        let mut entry = cpu_and_memory(usage, &now);
        if matches!(format, UsageFormat::Summary)
            && let Some(default) = interfaces.first()
        {
            let mut network = interface(default);
            network["time"] = now.clone();
            network["interfaces"] = interfaces.iter().map(interface).collect();
            entry["network"] = network;
        }
        entry
    };
    let pod = |measured: &PodUsage| {
        let containers = measured.containers.iter().map(|container| {
            let mut stats = entry(&container.usage, &[]);
            stats["name"] = json!(container.name);
            stats
        });
        let mut stats = entry(&measured.usage, &measured.interfaces);
        let pod = &measured.pod;
        stats["podRef"] =
            json!({"name": pod::name(pod), "namespace": pod::namespace(pod), "uid": pod::uid(pod)});
        stats["containers"] = containers.collect();
        stats
    };
    let mut node = entry(&snapshot.node.usage, &snapshot.node.interfaces);
    node["nodeName"] = json!(snapshot.node.name);
    let mut summary = json!({});
    summary["node"] = node;
    summary["pods"] = snapshot.pods.iter().map(pod).collect();
    summary
}

/// Formats a time as `metav1.Time` does, in whole seconds.
pub(super) fn time(time: Timestamp) -> Value {
    format!("{time:.0}").into()
}

fn cpu_and_memory(usage: &Usage, now: &Value) -> Value {
    let memory = usage.counters.memory;
    // An addition to the kubelet's fields, from which the server derives the `window` of `metrics.k8s.io`.
    let window = usage.window.as_secs_f64().ceil() as u32;
    let mut stats = json!({
        "startTime": time(usage.start_time),
        "cpu": {"time": now, "usageNanoCores": usage.nano_cores, "usageCoreNanoSeconds": usage.counters.cpu_ns, "windowSeconds": window},
        "memory": {"time": now, "usageBytes": memory.usage, "workingSetBytes": memory.working_set, "rssBytes": memory.rss},
    });
    if let Some(limit) = usage.limits.memory {
        stats["memory"]["availableBytes"] = limit.saturating_sub(memory.working_set).into();
    }
    stats
}

fn interface(interface: &Interface) -> Value {
    json!({
        "name": interface.name,
        "rxBytes": interface.received.bytes,
        "rxErrors": interface.received.errors,
        "txBytes": interface.transmitted.bytes,
        "txErrors": interface.transmitted.errors,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_has_the_kubelets_fields() {
        let now = "2023-11-14T22:14:20Z";
        let summary = render(&Snapshot::example(), UsageFormat::Summary);
        let pod = &summary["pods"][0];
        assert_eq!(summary["node"]["nodeName"], "n1");
        assert_eq!(summary["node"]["memory"]["availableBytes"], 6800);
        assert_eq!(
            pod["podRef"],
            json!({"name": "web", "namespace": "shop", "uid": "u"})
        );
        assert_eq!(pod["memory"].get("availableBytes"), None);
        assert_eq!(pod["network"]["rxBytes"], 70);
        assert_eq!(pod["network"]["interfaces"][0]["txBytes"], 80);
        let container = json!({
            "name": "main",
            "startTime": "2023-11-14T22:13:20Z",
            "cpu": {"time": now, "usageNanoCores": 1000, "usageCoreNanoSeconds": 1_500_000_000, "windowSeconds": 15},
            "memory": {"time": now, "availableBytes": 700, "usageBytes": 400, "workingSetBytes": 300, "rssBytes": 200},
        });
        assert_eq!(pod["containers"], json!([container]));
        assert!(
            !render(&Snapshot::example(), UsageFormat::CpuAndMemory)
                .to_string()
                .contains("network")
        );
    }
}
