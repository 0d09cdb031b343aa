//! `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf` of a pod. Source: Kubernetes, "DNS for Services and
//! Pods" and "Adding entries to Pod /etc/hosts".

use std::{
    fs,
    io::{self, Read as _},
    net::IpAddr,
    path::Path,
};

use k8s_openapi::api::core::v1::Pod;
use skiff_objects::PodFacts as _;
use skiff_pod_network::PodAddress;
use skiff_pod_spec::pod::{self, namespace};

/// The kubelet's resolver for the policy `Default` on a node without a resolver file.
const WITHOUT_FILE: &str = "search .\nnameserver 127.0.0.1\n";

/// The cluster and host settings that these files depend on.
#[derive(Debug)]
pub(crate) struct Cluster<'a> {
    /// Cluster domain.
    pub domain: &'a str,
    /// Cluster DNS.
    pub dns: std::net::Ipv4Addr,
    /// The text of the node's resolver file; `None` if the node has none.
    pub host_resolv_conf: Option<&'a str>,
    /// The host's `/etc/hosts`.
    pub host_hosts: &'a str,
    /// The host's name.
    pub node_name: &'a str,
}

/// Reads a configuration file of the host, in which glibc allows any encoding. A file that is missing or
/// unreadable is empty, as it is for glibc.
pub(crate) fn read_host_file(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    let bytes = fs::read(path).unwrap_or_else(|error| {
        tracing::debug!(?path, %error, "cannot read a file of the host");
        Vec::new()
    });
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns a pod's hostname: its own, fully qualified with `setHostnameAsFQDN`, or the node's with
/// `hostNetwork`.
pub(crate) fn hostname(pod: &Pod, node_name: &str, cluster_domain: &str) -> String {
    if pod.uses_host_network() {
        return node_name.to_owned();
    }
    let short = short_name(pod);
    let spec = pod.spec.as_ref();
    let is_wanted = spec.is_some_and(|spec| spec.set_hostname_as_fqdn == Some(true));
    if is_wanted && let Some(full) = full_name(pod, &short, cluster_domain) {
        return full;
    }
    short
}

fn short_name(pod: &Pod) -> String {
    let spec = pod.spec.as_ref();
    let wanted = spec
        .and_then(|spec| spec.hostname_override.clone().or_else(|| spec.hostname.clone()))
        .filter(|name| !name.is_empty());
    // The kernel takes 63 characters, and a name doesn't end with a separator.
    let name: String = wanted
        .unwrap_or_else(|| pod::name(pod).to_owned())
        .chars()
        .take(63)
        .collect();
    name.trim_end_matches(['-', '.']).to_owned()
}

/// `host.subdomain.namespace.svc.domain` of a pod with a subdomain. A `hostnameOverride` is the whole name.
fn full_name(pod: &Pod, short: &str, cluster_domain: &str) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    if spec.hostname_override.is_some() {
        return None;
    }
    let subdomain = spec.subdomain.as_deref().filter(|name| !name.is_empty())?;
    Some(format!(
        "{short}.{subdomain}.{}.svc.{cluster_domain}",
        namespace(pod)
    ))
}

/// Writes the files. `ip` is `None` for pods on the host's network.
pub(crate) fn write(dir: &Path, pod: &Pod, ip: Option<PodAddress>, cluster: &Cluster<'_>) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    write_if_changed(&dir.join("etc-hosts"), &hosts(pod, ip, cluster))?;
    write_if_changed(
        &dir.join("etc-hostname"),
        &format!("{}\n", hostname(pod, cluster.node_name, cluster.domain)),
    )?;
    write_if_changed(&dir.join("resolv.conf"), &resolv_conf(pod, cluster))
}

/// Writes a file in place, unless it already has this text. An adopted pod has the file bind-mounted, so the
/// pod would miss a rename, and sees an empty file during a write.
fn write_if_changed(path: &Path, text: &str) -> io::Result<()> {
    // The read is limited, because the pod can make the file any size.
    let limit = text.len() as u64 + 1;
    // A file that cannot be read is written, because all its content is derived from the pod.
    let existing = fs::File::open(path).and_then(|file| io::read_to_string(file.take(limit)));
    if existing.is_ok_and(|existing| existing == text) {
        return Ok(());
    }
    fs::write(path, text)
}

fn hosts(pod: &Pod, ip: Option<PodAddress>, cluster: &Cluster<'_>) -> String {
    let mut text = match ip {
        Some(ip) => {
            let short = short_name(pod);
            let names = match full_name(pod, &short, cluster.domain) {
                Some(full) => format!("{full}\t{short}"),
                None => short,
            };
            let own: String = ip.all().map(|ip| format!("{ip}\t{names}\n")).collect();
            format!(
                "# Kubernetes-managed hosts file.\n\
                 127.0.0.1\tlocalhost\n\
                 ::1\tlocalhost ip6-localhost ip6-loopback\n\
                 fe00::0\tip6-localnet\n\
                 fe00::0\tip6-mcastprefix\n\
                 fe00::1\tip6-allnodes\n\
                 fe00::2\tip6-allrouters\n\
                 {own}"
            )
        }
        None => format!(
            "# Kubernetes-managed hosts file (host network).\n{}",
            cluster.host_hosts
        ),
    };
    let aliases: Vec<_> = pod
        .spec
        .iter()
        .flat_map(|spec| spec.host_aliases.iter().flatten())
        .collect();
    if !aliases.is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");
        for alias in aliases {
            let names = alias.hostnames.clone().unwrap_or_default().join("\t");
            text.push_str(&format!("{}\t{names}\n", alias.ip));
        }
    }
    text
}

#[derive(Clone, Debug, Default)]
struct Resolver {
    servers: Vec<String>,
    search: Vec<String>,
    options: Vec<String>,
}

impl Resolver {
    fn parse(text: &str) -> Self {
        let mut resolver = Self::default();
        for line in text.lines() {
            let mut words = line
                .split_whitespace()
                .take_while(|word| !word.starts_with(['#', ';']))
                .peekable();
            match words.next() {
                // As in glibc, a keyword without a value leaves the earlier one in force.
                _ if words.peek().is_none() => {}
                Some("nameserver") => resolver.servers.extend(words.next().map(Into::into)),
                Some("search") => resolver.search = words.map(Into::into).collect(),
                Some("domain") => resolver.search = words.take(1).map(Into::into).collect(),
                Some("options") => resolver.options.extend(words.map(Into::into)),
                _ => {}
            }
        }
        resolver
    }

    /// Replaces loopback and link-local servers, which a pod cannot reach at those addresses, with the
    /// cluster DNS, which forwards to them. No server means the loopback.
    fn seen_from_a_pod(mut self, cluster_dns: std::net::Ipv4Addr) -> Self {
        let is_local = |ip: IpAddr| {
            ip.to_canonical().is_loopback() || matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
        };
        for server in &mut self.servers {
            if server.contains('%') || server.parse().is_ok_and(is_local) {
                *server = cluster_dns.to_string();
            }
        }
        if self.servers.is_empty() {
            self.servers.push(cluster_dns.to_string());
        }
        self
    }

    /// Returns the resolver of the policy `ClusterFirst`, which keeps only the search domains of this one.
    fn cluster_first(self, namespace: &str, domain: &str, dns: std::net::Ipv4Addr) -> Self {
        let mut search = vec![
            format!("{namespace}.svc.{domain}"),
            format!("svc.{domain}"),
            domain.to_owned(),
        ];
        search.extend(self.search.into_iter().filter(|name| name != "."));
        Self {
            servers: vec![dns.to_string()],
            search,
            options: vec!["ndots:5".into()],
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        if !self.search.is_empty() {
            text.push_str(&format!("search {}\n", self.search.join(" ")));
        }
        for server in &self.servers {
            text.push_str(&format!("nameserver {server}\n"));
        }
        if !self.options.is_empty() {
            text.push_str(&format!("options {}\n", self.options.join(" ")));
        }
        text
    }
}

/// Returns the `resolv.conf` of a pod in `namespace` without DNS settings of its own, given the host's.
pub fn default_resolv_conf(
    host_text: &str,
    namespace: &str,
    domain: &str,
    dns: std::net::Ipv4Addr,
) -> String {
    Resolver::parse(host_text)
        .cluster_first(namespace, domain, dns)
        .text()
}

fn resolv_conf(pod: &Pod, cluster: &Cluster<'_>) -> String {
    let host = Resolver::parse(cluster.host_resolv_conf.unwrap_or_default());
    let spec = pod.spec.clone().unwrap_or_default();
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let inherits = policy == "Default" || policy == "ClusterFirst" && pod.uses_host_network();
    let mut resolver = match policy {
        "None" => Resolver::default(),
        _ if inherits && cluster.host_resolv_conf.is_none() => Resolver::parse(WITHOUT_FILE),
        _ if inherits && pod.uses_host_network() => host,
        _ if inherits => host.seen_from_a_pod(cluster.dns),
        _ => host.cluster_first(namespace(pod), cluster.domain, cluster.dns),
    };
    if let Some(own) = &spec.dns_config {
        resolver.servers.extend(own.nameservers.iter().flatten().cloned());
        resolver.search.extend(own.searches.iter().flatten().cloned());
        // An option replaces the earlier ones of its name, so they are read from the end.
        let mut names = std::collections::HashSet::new();
        let mut options = Vec::new();
        for option in own.options.iter().flatten().rev() {
            let Some(name) = &option.name else { continue };
            if !names.contains(name.split(':').next().unwrap_or_default()) {
                options.push(match option.value.as_deref().filter(|value| !value.is_empty()) {
                    Some(value) => format!("{name}:{value}"),
                    None => name.clone(),
                });
            }
            names.insert(name.as_str());
        }
        resolver
            .options
            .retain(|old| !names.contains(old.split(':').next().unwrap_or_default()));
        resolver.options.extend(options.into_iter().rev());
    }
    for list in [&mut resolver.servers, &mut resolver.search] {
        let mut seen = std::collections::BTreeSet::new();
        list.retain(|item| seen.insert(item.clone()));
    }
    resolver.text()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use serde_json::json;

    use super::*;

    fn pod(spec: serde_json::Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "web-0", "namespace": "n"}, "spec": spec}))
            .expect("pod")
    }

    fn cluster() -> Cluster<'static> {
        Cluster {
            domain: "cluster.local",
            dns: std::net::Ipv4Addr::new(10, 96, 0, 10),
            host_resolv_conf: Some("domain lan\nnameserver 192.0.2.53\noptions edns0\n"),
            host_hosts: "127.0.0.1 localhost\n",
            node_name: "node",
        }
    }

    #[test]
    fn a_node_without_a_resolver_file_passes_nothing_on() {
        let node = Cluster {
            host_resolv_conf: None,
            ..cluster()
        };
        let of_cluster = "search n.svc.cluster.local svc.cluster.local cluster.local\nnameserver 10.96.0.10\noptions ndots:5\n";
        let own = "search .\nnameserver 127.0.0.1\n";
        for (policy, is_on_host, expected) in [
            ("ClusterFirst", false, of_cluster),
            ("ClusterFirstWithHostNet", true, of_cluster),
            ("ClusterFirst", true, own),
            ("Default", false, own),
        ] {
            let pod = pod(json!({"containers": [], "dnsPolicy": policy, "hostNetwork": is_on_host}));
            assert_eq!(resolv_conf(&pod, &node), expected, "{policy}");
        }
    }

    #[test]
    fn only_changed_files_are_written_again() {
        let dir = tempfile::tempdir().unwrap();
        let pod = pod(json!({"containers": []}));
        let write_with = |ip: &str| write(dir.path(), &pod, Some(ip.parse().unwrap()), &cluster()).unwrap();
        write_with("10.1.0.5");
        let files = ["etc-hosts", "etc-hostname", "resolv.conf"]
            .map(|name| fs::File::open(dir.path().join(name)).unwrap());
        for file in &files {
            file.set_modified(UNIX_EPOCH).unwrap();
        }
        let is_written = |file: &fs::File| file.metadata().unwrap().modified().unwrap() != UNIX_EPOCH;
        write_with("10.1.0.5");
        assert_eq!(files.each_ref().map(is_written), [false; 3]);
        write_with("10.1.0.6");
        assert_eq!(files.each_ref().map(is_written), [true, false, false]);
    }

    #[test]
    fn cluster_names_come_first() {
        let text = resolv_conf(&pod(json!({"containers": []})), &cluster());
        assert_eq!(
            text,
            "search n.svc.cluster.local svc.cluster.local cluster.local lan\nnameserver 10.96.0.10\noptions ndots:5\n"
        );
    }

    #[test]
    fn a_pod_on_the_hosts_network_uses_the_hosts_resolver() {
        let text = resolv_conf(&pod(json!({"containers": [], "hostNetwork": true})), &cluster());
        assert_eq!(text, "search lan\nnameserver 192.0.2.53\noptions edns0\n");
    }

    #[test]
    fn a_name_server_on_the_hosts_loopback_is_asked_by_the_clusters() {
        let host = Cluster {
            host_resolv_conf: Some(
                "search lan\nnameserver 127.0.0.53\nnameserver ::1\nnameserver 192.0.2.53\n",
            ),
            ..cluster()
        };
        let render = |host_network: bool| {
            let spec = json!({"containers": [], "dnsPolicy": "Default", "hostNetwork": host_network});
            resolv_conf(&pod(spec), &host)
        };
        assert_eq!(
            render(false),
            "search lan\nnameserver 10.96.0.10\nnameserver 192.0.2.53\n"
        );
        assert_eq!(Some(&*render(true)), host.host_resolv_conf);
        for host_resolv_conf in ["nameserver fe80::1%eth0\n", ""] {
            let host = Cluster {
                host_resolv_conf: Some(host_resolv_conf),
                ..cluster()
            };
            let spec = json!({"containers": [], "dnsPolicy": "Default"});
            assert_eq!(resolv_conf(&pod(spec), &host), "nameserver 10.96.0.10\n");
        }
    }

    #[test]
    fn the_hosts_file_may_have_any_encoding_comments_and_empty_values() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let texts: [&[u8]; 4] = [
            b"# B\xfcro\nnameserver 192.0.2.53\nsearch a.test\n",
            b"\xef\xbb\xbf# x\r\nnameserver\t192.0.2.53\r\nsearch a.test\r\n",
            b"search old.test\nsearch a.test a.test # B\xfcro\nsearch\ndomain \nnameserver\noptions\nnameserver 192.0.2.53 ; x",
            b"search old.test\ndomain a.test b.test\nnameserver 192.0.2.53\nnameserver 192.0.2.53\n",
        ];
        for text in texts {
            fs::write(&file, text).unwrap();
            let host = Cluster {
                host_resolv_conf: Some(&read_host_file(&file)),
                ..cluster()
            };
            let written = resolv_conf(&pod(json!({"containers": [], "dnsPolicy": "Default"})), &host);
            assert_eq!(written, "search a.test\nnameserver 192.0.2.53\n", "{text:?}");
        }
    }

    #[test]
    fn dns_config_adds_and_replaces() {
        let wanted = json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {
            "nameservers": ["192.0.2.1"], "searches": ["a.b"], "options": [{"name": "ndots", "value": "2"}]}});
        assert_eq!(
            resolv_conf(&pod(wanted), &cluster()),
            "search a.b\nnameserver 192.0.2.1\noptions ndots:2\n"
        );
    }

    #[test]
    fn an_overridden_hostname_gets_no_subdomain() {
        let pod = pod(json!({"containers": [], "subdomain": "web", "hostnameOverride": "own.test"}));
        let text = hosts(&pod, Some("10.1.0.5".parse().unwrap()), &cluster());
        assert!(text.contains("10.1.0.5\town.test\n"), "{text}");
    }

    #[test]
    fn a_subdomain_gives_a_full_name() {
        let pod = pod(json!({"containers": [], "subdomain": "web",
            "hostAliases": [{"ip": "192.0.2.9", "hostnames": ["a", "b"]}]}));
        let text = hosts(&pod, Some("10.1.0.5,fd00::5".parse().unwrap()), &cluster());
        for own in ["10.1.0.5", "fd00::5"] {
            let line = format!("{own}\tweb-0.web.n.svc.cluster.local\tweb-0\n");
            assert!(text.contains(&line), "{text}");
        }
        assert!(text.ends_with("192.0.2.9\ta\tb\n"));
        assert_eq!(hostname(&pod, "node", "cluster.local"), "web-0");
        let mut named_in_full = pod;
        named_in_full.spec.as_mut().expect("spec").set_hostname_as_fqdn = Some(true);
        assert_eq!(
            hostname(&named_in_full, "node", "cluster.local"),
            "web-0.web.n.svc.cluster.local"
        );
        assert_eq!(
            hosts(
                &named_in_full,
                Some("10.1.0.5,fd00::5".parse().unwrap()),
                &cluster()
            ),
            text
        );
    }

    #[test]
    fn an_override_replaces_the_hostname() {
        let render = |spec| hostname(&pod(spec), "node", "cluster.local");
        assert_eq!(render(json!({"containers": [], "hostname": "a"})), "a");
        assert_eq!(
            render(json!({"containers": [], "hostname": "a", "hostnameOverride": "b.test"})),
            "b.test"
        );
    }
}
