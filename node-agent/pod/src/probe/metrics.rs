//! The results of probes, as the kubelet's `/metrics/probes`. Each pod holds its own, so its series end with
//! it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use skiff_netns_proxy::exposition::{Exposition, HistogramSample};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::pod;

/// Prometheus' default buckets, in seconds.
const BOUNDS: [f64; 12] = [
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    f64::INFINITY,
];

/// The results of a pod's probes, by container and kind. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProbeMetrics(Arc<Mutex<BTreeMap<(String, &'static str), Counts>>>);

#[derive(Debug, Default)]
struct Counts {
    failures: u64,
    /// The successes that took at most each of [`BOUNDS`]. As in the kubelet, failures are not timed.
    successes: [u64; BOUNDS.len()],
    seconds: f64,
}

impl ProbeMetrics {
    pub(super) fn record(&self, container: &str, kind: &'static str, is_success: bool, took: Duration) {
        let mut all = self.0.lock();
        let counts = all.entry((container.to_owned(), kind)).or_default();
        if is_success {
            counts.seconds += took.as_secs_f64();
            for (count, bound) in counts.successes.iter_mut().zip(BOUNDS) {
                *count += u64::from(took.as_secs_f64() <= bound);
            }
        } else {
            counts.failures += 1;
        }
    }
}

/// Returns the series of the pods that have not ended, as Prometheus text.
pub(crate) fn render(mut pods: Vec<(Arc<Pod>, ProbeMetrics)>) -> String {
    pods.retain(|(pod, _)| !pod.has_ended());
    // Durations have no `pod_uid`, so those of a pod replace those of an older one with its name.
    pods.sort_by_key(|(pod, _)| pod.metadata.creation_timestamp.clone());
    let mut totals = Vec::new();
    let mut durations = BTreeMap::new();
    for (pod, metrics) in pods {
        for ((container, kind), counts) in metrics.0.lock().iter() {
            let labels = vec![
                ("container", container.clone()),
                ("namespace", pod::namespace(&pod).to_owned()),
                ("pod", pod::name(&pod).to_owned()),
                ("probe_type", super::title(kind)),
            ];
            let [.., successes] = counts.successes;
            for (result, count) in [("failed", counts.failures), ("successful", successes)] {
                let mut labels = labels.clone();
                labels.extend([("pod_uid", pod::uid(&pod).into()), ("result", result.into())]);
                labels.sort();
                if count > 0 {
                    totals.push((labels, count));
                }
            }
            if successes > 0 {
                let buckets = BOUNDS.into_iter().zip(counts.successes).collect();
                let sum = counts.seconds;
                durations.insert(labels.clone(), HistogramSample { labels, buckets, sum });
            }
        }
    }
    let mut page = Exposition::default();
    page.counters("prober_probe_total", "Probes of a container, by result", totals);
    page.histograms(
        "prober_probe_duration_seconds",
        "Duration of successful probes",
        durations.into_values(),
    );
    page.into_text()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn series_have_the_labels_of_the_kubelet_and_end_with_their_pod() {
        let metrics = ProbeMetrics::default();
        for is_success in [true, true, false] {
            metrics.record("c", "readiness", is_success, Duration::from_millis(20));
        }
        let page = |phase: &str| {
            let pod =
                json!({"metadata": {"namespace": "n", "name": "p", "uid": "u"}, "status": {"phase": phase}});
            render(vec![(serde_json::from_value(pod).unwrap(), metrics.clone())])
        };
        let text = page("Running").replace(r#"container="c",namespace="n",pod="p","#, "");
        for line in [
            r#"prober_probe_total{pod_uid="u",probe_type="Readiness",result="successful"} 2"#,
            r#"prober_probe_total{pod_uid="u",probe_type="Readiness",result="failed"} 1"#,
            r#"prober_probe_duration_seconds_bucket{probe_type="Readiness",le="0.01"} 0"#,
            r#"prober_probe_duration_seconds_bucket{probe_type="Readiness",le="0.025"} 2"#,
        ] {
            assert!(text.contains(line), "{line} is not in {text}");
        }
        assert!(!page("Succeeded").contains("Readiness"));
    }
}
