//! `/configz`: the agent's settings as a KubeletConfiguration. Fields without a counterpart are left out.
//! The dashboard reads `skiff`, beside it, for its links.

use std::time::Duration;

use serde_json::{Value, json};

use super::{REPORT_INTERVAL, images, lease::LEASE_SECONDS};
use crate::config::Config;

/// Returns the JSON document. `port` is that of the kubelet endpoint, or 0 if it is off.
pub(crate) fn render(config: &Config, port: u16) -> String {
    let mut settings = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "enableServer": port != 0,
        "authentication": {"anonymous": {"enabled": false}, "webhook": {"enabled": true}, "x509": {}},
        "authorization": {"mode": "Webhook"},
        "clusterDomain": config.cluster_domain,
        "clusterDNS": [config.cluster_dns],
        "resolvConf": match &config.resolv_conf {
            crate::ResolvConf::Disabled => "".into(),
            file => file.path().to_string_lossy(),
        },
        "maxPods": config.max_pods,
        "podLogsDir": config.data_dir.join("logs").to_string_lossy(),
        "seccompDefault": config.seccomp_default,
        "failSwapOn": false,
        "memorySwap": {"swapBehavior": if config.limited_swap { "LimitedSwap" } else { "NoSwap" }},
        "registerNode": true,
        "nodeLeaseDurationSeconds": LEASE_SECONDS,
        "nodeStatusReportFrequency": go_duration(REPORT_INTERVAL),
        "evictionHard": Value::from_iter(config.eviction.hard.levels()),
        "evictionPressureTransitionPeriod": go_duration(config.eviction.transition_period),
        "imageGCHighThresholdPercent": images::HIGH_THRESHOLD_PERCENT,
        "imageGCLowThresholdPercent": images::LOW_THRESHOLD_PERCENT,
        "imageMinimumGCAge": go_duration(images::MIN_AGE),
    });
    if port != 0 {
        settings["port"] = port.into();
    }
    if !config.allowed_unsafe_sysctls.is_empty() {
        settings["allowedUnsafeSysctls"] = json!(config.allowed_unsafe_sysctls);
    }
    json!({"kubeletconfig": settings, "skiff": {"nodePortAddresses": config.node_port_addresses}}).to_string()
}

fn go_duration(duration: Duration) -> String {
    let minutes = duration.as_secs() / 60;
    let seconds = (duration - Duration::from_secs(minutes * 60)).as_secs_f64();
    match minutes {
        0 => format!("{seconds}s"),
        1..60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}
