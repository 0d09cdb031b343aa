//! Checks the umask of a process that has entered the agent's namespaces.

use rustix::{fs::Mode, process::umask};
use skiff_node_agent::{Config, DualRange, open_images};

fn main() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let range = |text: &str| text.parse::<DualRange>().expect("a range");
    let config = Config {
        data_dir: dir.path().join("data"),
        run_dir: dir.path().join("run"),
        volume_dir: None,
        kubeconfig: dir.path().join("kubeconfig"),
        key: String::new(),
        node_name: "node".into(),
        node_ip: None,
        lan: None,
        labels: Vec::new(),
        taints: Vec::new(),
        cluster_domain: "cluster.local".into(),
        cluster_dns: [10, 96, 0, 10].into(),
        cluster_cidr: range("10.244.0.0/16"),
        service_cidr: range("10.96.0.0/16"),
        node_port_addresses: Vec::new(),
        loopback: Default::default(),
        resolv_conf: Default::default(),
        max_pods: 1,
        forwarder_port: None,
        server_ports: Vec::new(),
        egress: None,
        userspace_proxy: false,
        on_demand_endpoints: None,
        restart: Default::default(),
        ingress: Default::default(),
        kubelet: Default::default(),
        allowed_unsafe_sysctls: Vec::new(),
        seccomp_default: true,
        limited_swap: false,
        devices: Default::default(),
        eviction: Default::default(),
        insecure_registries: Vec::new(),
        registry_services: Vec::new(),
        machine: None,
        image_cache: None,
        is_temporary: false,
        upgrades: None,
        system_logs: None,
        mirrors: Vec::new(),
        registries: Default::default(),
    };
    umask(Mode::from_raw_mode(0o077));
    open_images(&config).expect("an image store");
    assert_eq!(
        umask(Mode::empty()),
        Mode::from_raw_mode(0o022),
        "users of pods can't read what is made for them"
    );
}
