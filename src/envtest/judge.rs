//! Judges, by their values, the flags of kube-apiserver that are no settings of skiff. envtest's server and
//! the patches of `kind create` both ask here.

use anyhow::{Context as _, Result, bail, ensure};
use skiff_control::{KubernetesVersion, standalone::Plugin};
use skiff_support::boolean;

use super::features;
use crate::settings::values::{is_listed, items};

/// The flags whose values decide whether they are accepted.
pub const JUDGED: &str = "allow-privileged anonymous-auth authorization-mode disable-admission-plugins \
    enable-admission-plugins feature-gates runtime-config";

/// The flags without which nobody gains access: they tune the server, or add a way to authenticate.
pub const HARMLESS: &str = "advertise-address allow-metric-* audit-log-* audit-webhook-* authentication-token-webhook-* \
    contention-profiling coordinated-leadership-* cors-allowed-origins default-* delete-collection-workers disable-http2-serving \
    disabled-metrics emulation-* enable-aggregator-routing enable-bootstrap-token-auth enable-garbage-collector \
    enable-logs-handler enable-priority-and-fairness encryption-provider-* endpoint-reconciler-type etcd-* event-ttl external-hostname \
    goaway-chance http2-* insecure-bind-address insecure-port kubelet-* lease-reuse-* livez-* log* max-* min-* \
    permit-* profiling proxy-client-* request-timeout requestheader-* runtime-config-* service-account-extend-token-expiration \
    service-account-lookup show-hidden-* shutdown-* storage-* token-auth-file tracing-* v vmodule watch-cache*";

/// The harmless flags with the values that describe skiff.
const IN_FORCE: &str = "audit-log-format=json contention-profiling=false default-not-ready-toleration-seconds=300 \
    default-unreachable-toleration-seconds=300 enable-aggregator-routing=true enable-logs-handler=false \
    enable-priority-and-fairness=true insecure-port=0 profiling=false service-account-lookup=true";

/// A flag without its dashes, and its value.
pub type Flag = (String, String);

/// The server that a list of flags asks for.
#[derive(Debug)]
pub struct Judgement {
    pub disabled_plugins: Vec<Plugin>,
    pub has_node_authorizer: bool,
    pub unmet: Vec<UnmetRequest>,
}

/// A request that skiff does not fulfil.
#[derive(Debug)]
pub struct UnmetRequest {
    pub flag: String,
    /// The gate or the API, if the flag is a list of those.
    pub item: Option<String>,
    /// Whether the request is to turn off something that skiff has on.
    pub stays_on: bool,
}

/// Judges the flags of a server with the API of `version`.
///
/// # Errors
/// Fails if a request would restrict access, and on an unknown flag, so that one of a later Kubernetes fails
/// closed.
pub fn api_server(flags: &[Flag], version: KubernetesVersion) -> Result<Judgement> {
    let mut unmet = Vec::new();
    for (flag, value) in flags {
        if is_listed(JUDGED, flag) {
            unmet.extend(switches(flag, value, version)?);
        } else if !is_listed(HARMLESS, flag) {
            bail!("--{flag} is not supported, and ignoring it might weaken access control");
        } else if !is_listed(IN_FORCE, &format!("{flag}={value}")) {
            unmet.push(UnmetRequest {
                flag: flag.clone(),
                item: None,
                stays_on: false,
            });
        }
    }
    ensure!(
        last_boolean(flags, "allow-privileged")? == Some(true),
        "--allow-privileged must be true; Pod Security admission can forbid privileged containers"
    );
    ensure!(
        last_boolean(flags, "anonymous-auth")? != Some(false),
        "--anonymous-auth=false is not supported; --authentication-config can limit anonymous requests to /healthz"
    );
    let modes = list(flags, "authorization-mode");
    ensure!(
        modes.contains(&"RBAC") && modes.iter().all(|mode| ["RBAC", "Node"].contains(mode)),
        "--authorization-mode must include RBAC, and may only add Node"
    );
    Ok(Judgement {
        disabled_plugins: disabled_plugins(flags)?,
        has_node_authorizer: modes.contains(&"Node"),
        unmet,
    })
}

/// Returns the unmet items of `--feature-gates` or `--runtime-config`, and nothing for another flag.
///
/// # Errors
/// Fails on an item whose value is no boolean.
pub fn switches(flag: &str, list: &str, version: KubernetesVersion) -> Result<Vec<UnmetRequest>> {
    let holds = match flag {
        "feature-gates" => features::gate_holds,
        "runtime-config" => features::api_holds,
        _ => return Ok(Vec::new()),
    };
    let mut unmet = Vec::new();
    for item in items(list) {
        let (name, value) = item.split_once('=').unwrap_or((item, ""));
        // The name of a gate may begin with its component.
        let name = name.trim().trim_start_matches("kube:");
        let is_on = match value.trim() {
            "" => true,
            text => boolean::parse(&text.to_ascii_lowercase())
                .with_context(|| format!("--{flag}: {name} is neither true nor false"))?,
        };
        if !holds(name, is_on, version) {
            unmet.push(UnmetRequest {
                flag: flag.to_owned(),
                item: Some(name.to_owned()),
                stays_on: !is_on,
            });
        }
    }
    Ok(unmet)
}

/// Returns the items of all occurrences of a flag.
pub fn list<'a>(flags: &'a [Flag], name: &str) -> Vec<&'a str> {
    let found = flags.iter().filter(|(flag, _)| flag == name);
    found.flat_map(|(_, value)| items(value)).collect()
}

fn last_boolean(flags: &[Flag], name: &str) -> Result<Option<bool>> {
    let Some((_, value)) = flags.iter().rfind(|(flag, _)| flag == name) else {
        return Ok(None);
    };
    let parsed = boolean::parse(value).with_context(|| format!("--{name} is neither true nor false"))?;
    Ok(Some(parsed))
}

fn disabled_plugins(flags: &[Flag]) -> Result<Vec<Plugin>> {
    // Of the plugins that skiff implements, this is the only one that kube-apiserver does not run by default.
    let mut disabled = vec![Plugin::NodeRestriction];
    let unwanted = list(flags, "disable-admission-plugins");
    for name in list(flags, "enable-admission-plugins") {
        let plugin = Plugin::named(name)
            .with_context(|| format!("--enable-admission-plugins: skiff does not implement {name}"))?;
        ensure!(
            !unwanted.contains(&name),
            "the admission plugin {name} is both enabled and disabled"
        );
        disabled.retain(|other| *other != plugin);
    }
    // A plugin that skiff does not implement is off anyway.
    disabled.extend(unwanted.into_iter().filter_map(Plugin::named));
    Ok(disabled)
}
