//! Renders `/metrics/resource` and `/metrics/cadvisor` with the kubelet's names and labels.
//!
//! The text is written by hand, because `prometheus-client` cannot give a sample a timestamp, and
//! metrics-server needs one.

use std::fmt::Write as _;

use jiff::Timestamp;
use skiff_netns_proxy::exposition::format_labels;
use skiff_pod::model;
use skiff_pod_spec::pod;

use super::snapshot::{Interface, Snapshot, Throttling, Traffic, Usage};

/// A metric: its name, its help text, and its value for a `T`. Names that end in `_total` are counters.
type Metric<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

const CPU: Metric<Usage> = ("cpu_usage_seconds_total", "CPU time used.", |usage| {
    Some(seconds(usage.counters.cpu_ns))
});
const WORKING_SET: Metric<Usage> = (
    "memory_working_set_bytes",
    "Memory in use, without inactive page cache.",
    |usage| Some(usage.counters.memory.working_set as f64),
);
const START_TIME: Metric<Usage> = (
    "start_time_seconds",
    "Start time in seconds since the epoch.",
    |usage| Some(usage.start_time.as_millisecond() as f64 / 1e3),
);

#[rustfmt::skip]
const CADVISOR: [Metric<Usage>; 12] = [
    WORKING_SET,
    START_TIME,
    ("memory_usage_bytes", "Memory in use, with page cache.", |u| Some(u.counters.memory.usage as f64)),
    ("memory_rss", "Anonymous memory in bytes.", |u| Some(u.counters.memory.rss as f64)),
    ("memory_cache", "Page cache in bytes.", |u| Some(u.counters.memory.cache as f64)),
    ("cpu_cfs_periods_total", "Elapsed periods of the CPU limit.", |u| Some(throttling(u)?.periods as f64)),
    ("cpu_cfs_throttled_periods_total", "Periods with throttling.", |u| Some(throttling(u)?.throttled_periods as f64)),
    ("cpu_cfs_throttled_seconds_total", "Time spent throttled.", |u| Some(seconds(throttling(u)?.throttled_ns))),
    ("spec_cpu_shares", "CPU request in 1024ths of a core.", |u| Some(u.limits.cpu_shares? as f64)),
    ("spec_cpu_quota", "CPU limit in microseconds per period.", |u| Some(u.limits.cpu_quota_us? as f64)),
    ("spec_cpu_period", "Period of the CPU limit in microseconds.", |u| Some(u.limits.cpu_period_us? as f64)),
    ("spec_memory_limit_bytes", "Memory limit; 0 for none.", |u| Some(u.limits.memory.unwrap_or(0) as f64)),
];

#[rustfmt::skip]
const NETWORK: [Metric<Traffic>; 4] = [
    ("bytes_total", "Bytes of an interface.", |traffic| Some(traffic.bytes as f64)),
    ("packets_total", "Packets of an interface.", |traffic| Some(traffic.packets as f64)),
    ("errors_total", "Errors of an interface.", |traffic| Some(traffic.errors as f64)),
    ("packets_dropped_total", "Dropped packets of an interface.", |traffic| Some(traffic.dropped as f64)),
];

/// Returns the series that metrics-server reads.
pub(super) fn resource(snapshot: &Snapshot) -> String {
    let mut pods = Vec::new();
    let mut containers = Vec::new();
    for measured in &snapshot.pods {
        let pod = [
            ("namespace", pod::namespace(&measured.pod)),
            ("pod", pod::name(&measured.pod)),
        ];
        pods.push((format_labels(&pod), measured.usage));
        for container in &measured.containers {
            containers.push((
                format_labels(&[("container", container.name.as_str()), pod[0], pod[1]]),
                container.usage,
            ));
        }
    }
    let mut page = Page::new(snapshot.time);
    page.add(
        "node",
        &[CPU, WORKING_SET],
        &[(String::new(), snapshot.node.usage)],
    );
    page.add("pod", &[CPU, WORKING_SET], &pods);
    page.add("container", &[CPU, WORKING_SET, START_TIME], &containers);
    page.text
}

/// Returns cAdvisor's series for the node (`id="/"`), each pod (`container=""`) and each container.
pub(super) fn cadvisor(snapshot: &Snapshot) -> String {
    let mut usages = Vec::new();
    let mut received = Vec::new();
    let mut transmitted = Vec::new();
    let mut add = |values: [&str; 6], usage: Usage, interfaces: &[Interface]| {
        let names = ["container", "id", "image", "name", "namespace", "pod"];
        let own = format_labels(&names.into_iter().zip(values).collect::<Vec<_>>());
        for interface in interfaces {
            let labels = format!("{own},{}", format_labels(&[("interface", &interface.name)]));
            received.push((labels.clone(), interface.received));
            transmitted.push((labels, interface.transmitted));
        }
        usages.push((own, usage));
    };
    let node = &snapshot.node;
    add(["", "/", "", "", "", ""], node.usage, &node.interfaces);
    for measured in &snapshot.pods {
        let namespace = pod::namespace(&measured.pod);
        let pod = pod::name(&measured.pod);
        add(
            ["", &measured.cgroup, "", "", namespace, pod],
            measured.usage,
            &measured.interfaces,
        );
        for container in &measured.containers {
            let id = format!(
                "{}/{}",
                measured.cgroup,
                model::instance_id(&container.name, container.attempt)
            );
            let name = model::container_id(pod::uid(&measured.pod), &container.name, container.attempt);
            let name = name.rsplit('/').next().unwrap_or_default();
            add(
                [&container.name, &id, &container.image, name, namespace, pod],
                container.usage,
                &[],
            );
        }
    }
    let cpus: Vec<_> = usages
        .iter()
        .map(|(own, usage)| (format!("{own},cpu=\"total\""), *usage))
        .collect();
    let now = snapshot.time.as_second() as f64;
    let seen: Vec<_> = usages.iter().map(|(own, _)| (own.clone(), now)).collect();
    let machine = |value: u64| [(String::new(), value as f64)];
    let plain = |name, help| -> [Metric<f64>; 1] { [(name, help, |value| Some(*value))] };

    let mut page = Page::new(snapshot.time);
    page.add("container", &[CPU], &cpus);
    page.add("container", &CADVISOR, &usages);
    page.add(
        "container",
        &plain("last_seen", "Time of the measurement in seconds since the epoch."),
        &seen,
    );
    page.add("container_network_receive", &NETWORK, &received);
    page.add("container_network_transmit", &NETWORK, &transmitted);
    page.add(
        "machine",
        &plain("cpu_cores", "Logical CPUs."),
        &machine(node.cores),
    );
    page.add(
        "machine",
        &plain("memory_bytes", "Installed memory."),
        &machine(node.usage.limits.memory.unwrap_or(0)),
    );
    page.text
}

/// Returns the throttling counters of a cgroup with a CPU limit. As in cAdvisor, other cgroups have no
/// throttling series.
fn throttling(usage: &Usage) -> Option<Throttling> {
    usage.limits.cpu_quota_us.and(usage.counters.throttling)
}

fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e9
}

/// Prometheus text. Samples carry the time of the measurement, because a scrape may get a cached one.
struct Page {
    text: String,
    time_ms: i64,
}

impl Page {
    fn new(time: Timestamp) -> Self {
        Self {
            text: String::new(),
            time_ms: time.as_millisecond(),
        }
    }

    /// Adds each metric with one sample per labelled subject.
    fn add<T>(&mut self, prefix: &str, metrics: &[Metric<T>], subjects: &[(String, T)]) {
        let Self { text, time_ms } = self;
        for (name, help, value) in metrics {
            let kind = if name.ends_with("_total") {
                "counter"
            } else {
                "gauge"
            };
            let _ = writeln!(
                text,
                "# HELP {prefix}_{name} {help}\n# TYPE {prefix}_{name} {kind}"
            );
            for (labels, subject) in subjects {
                let _ = match value(subject) {
                    Some(value) if labels.is_empty() => writeln!(text, "{prefix}_{name} {value} {time_ms}"),
                    Some(value) => writeln!(text, "{prefix}_{name}{{{labels}}} {value} {time_ms}"),
                    None => Ok(()),
                };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(text: &str) -> Vec<&str> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        lines
            .map(|line| line.strip_suffix(" 1700000060250").expect(line))
            .collect()
    }

    #[test]
    fn resource_metrics_are_those_that_metrics_server_reads() {
        let text = resource(&Snapshot::example());
        assert!(text.contains("# TYPE node_cpu_usage_seconds_total counter\n"));
        assert!(text.contains("# TYPE container_start_time_seconds gauge\n"));
        let expected = [
            "node_cpu_usage_seconds_total 6",
            "node_memory_working_set_bytes 1200",
            r#"pod_cpu_usage_seconds_total{namespace="shop",pod="web"} 3"#,
            r#"pod_memory_working_set_bytes{namespace="shop",pod="web"} 600"#,
            r#"container_cpu_usage_seconds_total{container="main",namespace="shop",pod="web"} 1.5"#,
            r#"container_memory_working_set_bytes{container="main",namespace="shop",pod="web"} 300"#,
            r#"container_start_time_seconds{container="main",namespace="shop",pod="web"} 1700000000.5"#,
        ];
        assert_eq!(samples(&text), expected);
    }

    #[test]
    fn cadvisor_metrics_have_the_usual_labels_with_escaped_values() {
        let text = cadvisor(&Snapshot::example());
        let name = model::container_id("u", "main", 1).replace("skiff://", "");
        let container = format!(
            r#"container="main",id="/kubepods/podu/main-1",image="a\"b\\c\nd",name="{name}",namespace="shop",pod="web""#
        );
        let pod = r#"container="",id="/kubepods/podu",image="",name="",namespace="shop",pod="web""#;
        let node = r#"container="",id="/",image="",name="",namespace="",pod="""#;
        let samples = samples(&text);
        for expected in [
            format!(r#"container_cpu_usage_seconds_total{{{container},cpu="total"}} 1.5"#),
            format!("container_cpu_cfs_throttled_seconds_total{{{container}}} 0.25"),
            format!("container_spec_cpu_quota{{{container}}} 50000"),
            format!("container_last_seen{{{container}}} 1700000060"),
            format!("container_spec_memory_limit_bytes{{{pod}}} 0"),
            format!(r#"container_network_transmit_bytes_total{{{pod},interface="eth0"}} 80"#),
            format!("container_memory_working_set_bytes{{{node}}} 1200"),
            "machine_cpu_cores 2".into(),
            "machine_memory_bytes 8000".into(),
        ] {
            assert!(samples.contains(&&*expected), "{expected} is not in\n{text}");
        }
        assert_eq!(text.matches("container_cpu_cfs_periods_total{").count(), 1);
    }
}
