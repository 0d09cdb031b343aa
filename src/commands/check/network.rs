//! Tries the kernel features of the pod network.

use skiff_node_agent::{NetworkFeature, check_network};

use super::{Environment, Finding, Level, load_modules};

/// The features that skiff can do without, with their modules and the consequence.
const OPTIONAL: [(NetworkFeature, &str, &str); 4] = [
    (
        NetworkFeature::Filter,
        "nft_ct",
        "NetworkPolicies cannot be enforced",
    ),
    (
        NetworkFeature::Tproxy,
        "nft_tproxy",
        "rootless pods need pasta to reach the outside",
    ),
    (
        NetworkFeature::Nat,
        "nft_nat nft_chain_nat nft_numgen nft_log nfnetlink_log nft_limit nft_reject_ipv4",
        "all Service traffic takes the userspace proxy",
    ),
    (
        NetworkFeature::SharedLoopback,
        "nft_tproxy nft_log nfnetlink_log tcp_diag",
        "the nodes of --nodes cannot reach this machine's loopback",
    ),
];

/// Checks the features without which the pod network does not come up.
pub(super) fn essentials() -> Finding {
    let what = "pod network";
    let required = [
        (NetworkFeature::Settings, Environment::detect().grant()),
        (NetworkFeature::Veth, load_modules("veth")),
        (NetworkFeature::Table, load_modules("nf_tables")),
    ];
    for (feature, remedy) in required {
        if let Err(reason) = check_network(feature) {
            return Finding::missing(what, reason, remedy);
        }
    }
    Finding::ok(what, "sysctls, veth and nftables work")
}

/// Checks all features. The optional ones would only repeat the failure of an essential one.
pub(super) fn check() -> Vec<Finding> {
    let essentials = essentials();
    if essentials.level == Level::Missing {
        return vec![essentials];
    }
    vec![essentials, nftables()]
}

fn nftables() -> Finding {
    let mut problems = Vec::new();
    let mut modules = Vec::new();
    for (feature, needed, consequence) in OPTIONAL {
        if let Err(reason) = check_network(feature) {
            problems.push(format!("{consequence} ({reason})"));
            modules.extend(needed.split(' '));
        }
    }
    if problems.is_empty() {
        return Finding::ok("nftables", "filtering, TPROXY and NAT work");
    }
    modules.sort_unstable();
    modules.dedup();
    Finding::limited("nftables", problems.join("; "), load_modules(&modules.join(" ")))
}
