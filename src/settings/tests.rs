//! Tests of the layers, their merge and the record. `simulation` checks the rule over whole histories.

use std::path::Path;

use anyhow::Result;
use clap::Args as _;
use tempfile::TempDir;

use super::{slot::Assignment, *};
use crate::paths::{Paths, names};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/0.4.0/settings");

/// A machine with a data directory and a configuration file.
pub(super) struct Machine {
    pub dir: TempDir,
    pub paths: Paths,
}

impl Machine {
    pub fn new(name: Option<&str>) -> Self {
        // Each record is synced, which costs nothing in memory.
        let dir = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .unwrap();
        let mut paths = Paths::new(dir.path().join("data"), dir.path().join("run"));
        if let Some(name) = name {
            paths = paths.named(name, Some(paths.run.clone())).unwrap();
        }
        std::fs::create_dir_all(paths.logs()).unwrap();
        let machine = Self { dir, paths };
        machine.configure("");
        machine
    }

    pub fn configure(&self, text: &str) {
        std::fs::write(self.dir.path().join("config.yaml"), text).unwrap();
    }

    /// Collects the settings of a command that has all flags.
    pub fn given(&self, line: &str) -> Result<GivenSettings> {
        let file = ConfigFile::read(Some(&self.dir.path().join("config.yaml")))?;
        let mut command = Flags::<Settings>::augment_args(clap::Command::new("skiff").no_binary_name(true));
        command = command.arg(clap::Arg::new("unset").long("unset").value_delimiter(','));
        let matches = command.try_get_matches_from_mut(line.split_whitespace())?;
        GivenSettings::collect(&command, &matches, &file, false)
    }

    /// Starts as a service does.
    pub fn start(&self, line: &str) -> Result<Start> {
        let start = Start::resolve(&self.paths, &self.given(line)?, Starter::Service, false)?;
        start.record(&self.paths);
        Ok(start)
    }

    pub fn refusal(&self, line: &str) -> String {
        format!("{:#}", self.start(line).err().expect("the start is refused"))
    }
}

pub(super) fn flags(layer: &Layer) -> String {
    arguments(layer, |_| true).join(" ")
}

#[test]
fn flags_win_and_the_file_fills_the_rest() {
    let machine = Machine::new(None);
    machine.configure(
        "port: 7443\ntls-min-version: 1.2\ntls-san: [a, b]\nnode-label: {zone: '1', x: no}\nmax-pods: 5\nvolume-dir: disk\njoin:\n",
    );
    let MergedSettings { settings, chosen } = machine
        .given("--max-pods 9 --tls-san c")
        .unwrap()
        .alone()
        .unwrap();
    assert_eq!((settings.server.port, settings.node.max_pods), (7443, 9));
    assert_eq!(settings.server.tls_min_version, TlsVersion::V1_2);
    assert_eq!(settings.server.tls_san, ["c"]);
    assert_eq!(chosen["node-label"].values, ["zone=1", "x=no"]);
    assert_eq!(settings.node.volume_dir, Some(machine.dir.path().join("disk")));
    assert_eq!(
        (chosen["port"].source, chosen["max-pods"].source),
        (Source::File, Source::Flag)
    );
    assert!(!chosen.contains_key("join"));
}

#[test]
fn the_resolver_file_is_the_hosts_unless_another_or_none_is_named() {
    use skiff_node_agent::ResolvConf;
    let machine = Machine::new(None);
    let beside = ResolvConf::File(machine.dir.path().join("pods.conf"));
    for (file, line, expected) in [
        ("", "", ResolvConf::Host),
        ("resolv-conf: pods.conf", "", beside),
        ("resolv-conf: ''", "", ResolvConf::Disabled),
        ("resolv-conf: pods.conf", "--resolv-conf=", ResolvConf::Disabled),
    ] {
        machine.configure(file);
        let node = machine.start(line).unwrap().settings.node;
        assert_eq!(node.resolv_conf(), expected, "{file} {line}");
    }
}

#[test]
fn the_proxy_protocol_needs_a_trusted_proxy_from_any_source() {
    let machine = Machine::new(None);
    let refusal = machine.start("--ingress-proxy-protocol").err().unwrap();
    assert!(refusal.to_string().contains("needs --ingress-trusted-proxy"));
    machine.configure("ingress-trusted-proxy: [192.0.2.10]");
    let node = machine.start("--ingress-proxy-protocol").unwrap().settings.node;
    assert!(node.ingress.config().proxy_protocol);
}

#[test]
fn a_pool_needs_the_built_in_load_balancer() {
    let machine = Machine::new(None);
    let both = "--lan --load-balancer-pool=192.0.2.1 --disable=servicelb";
    let refusal = machine.start(both).err().unwrap().to_string();
    assert!(refusal.contains("needs the built-in load balancer"), "{refusal}");
    machine.start("--disable=servicelb").unwrap();
}

#[test]
fn the_file_is_read_as_people_type_it() {
    let machine = Machine::new(None);
    machine.configure(
        "tls-san: a.test, b.test\nlocal-only: True\nseccomp-default: no\nkubelet-port: off\nvolume-dir: $HOME/v\ncdi-dir: ~/c\n",
    );
    let MergedSettings { settings, chosen } = machine.given("--manifests=~/m").unwrap().alone().unwrap();
    let home = std::env::home_dir().unwrap();
    assert_eq!(settings.server.tls_san, ["a.test", "b.test"]);
    assert_eq!(
        (settings.node.local_only, settings.node.seccomp_default),
        (true, Some(false))
    );
    assert_eq!(chosen["kubelet-port"].values, ["off"]);
    assert_eq!(settings.node.volume_dir, Some(home.join("v")));
    assert_eq!(Path::new(&chosen["cdi-dir"].values[0]), home.join("c"));
    assert_eq!(settings.server.manifests, Some(home.join("m")));
}

#[test]
fn a_mistake_in_the_file_is_reported_with_its_line_and_key() {
    for (text, words) in [
        (
            "port: 1\n\nnode_lable: a=b",
            "line 3: unknown key \"node_lable\"; the nearest valid one is \"node-label\"",
        ),
        (
            "node-label: a=b c",
            "line 1: invalid value 'a=b c' for '--node-label",
        ),
        ("recover: true", "line 1: unknown key \"recover\"; the keys are"),
        (
            "write-kubeconfig-mode: 644\nserver: a",
            "line 2: \"server\": use `join`",
        ),
        (
            "mirrors:\n  a.test:\n    endpoint: [b]",
            "give it to --private-registry",
        ),
        (
            "kind: Cluster\nname: a\nnodes:\n- role: worker",
            "line 3: \"nodes\": use `skiff up --nodes N`",
        ),
        (
            "kubelet-arg: [cpu-manager-policy=static]",
            "skiff has its own keys instead",
        ),
        ("disable: [traefik]", "is called `ingress`"),
        ("# ports\nport: http", "line 2: invalid value 'http' for '--port"),
        (
            "port: [1, 2]",
            "line 1: the argument '--port <PORT>' cannot be used multiple times",
        ),
        (
            "port: 1\nlocal-only: maybe",
            "line 2: local-only: expected true or false",
        ),
        ("volume-dir: $DISK/v", "line 1: volume-dir: "),
    ] {
        let machine = Machine::new(None);
        machine.configure(text);
        let message = machine.refusal("");
        assert!(
            message.contains(words) && message.contains("config.yaml"),
            "{message}"
        );
    }
}

#[test]
fn a_misnamed_default_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(given::default_path(dir.path()).unwrap(), None);
    std::fs::write(dir.path().join("config.yml"), "").unwrap();
    let refusal = given::default_path(dir.path()).unwrap_err().to_string();
    assert!(refusal.contains("rename it to config.yaml"), "{refusal}");
}

#[test]
fn a_token_flag_overrides_the_files_token_file_and_no_token_is_recorded() {
    let machine = Machine::new(None);
    machine.configure("join: https://a\ntoken-file: /nowhere\n");
    let start = machine.start("--token Ka::secret --max-pods 7").unwrap();
    assert_eq!(start.settings.joining.read_token().unwrap(), "Ka::secret");
    let record = std::fs::read_to_string(machine.paths.data.join(names::RECORD)).unwrap();
    assert!(
        record.contains("max-pods") && !record.contains("secret"),
        "{record}"
    );
}

/// Returns command lines that together give each setting a value other than its default.
fn samples() -> [&'static str; 2] {
    [
        "--listen=::1 --port=1 --advertise=10.0.0.1 --virtual-ip=10.0.0.2 --tls-san=a,b --cluster-cidr=10.1.0.0/16,fd00:1::/56 \
         --node-cidr-mask-size=25 --service-cidr=10.2.0.0/16 --cluster-domain=x --load-balancer-pool=10.3.0.1-10.3.0.9,10.4.0.0/30 \
         --disable=hpa,ingress --class-aliases=false --emulated-version=1.35 --expose-registry --manifests=/m --tls-min-version=1.2 --audit-policy-file=/p \
         --audit-log-path=- --audit-log-maxsize=1 --audit-log-maxbackup=2 --audit-log-maxage=3 --authentication-config=/a \
         --acme-directory=https://ca.test --acme-email=a@b.test --acme-domain=b.test --acme-weekly-limit=2 --acme-ca-file=/c \
         --acme-eab-key-id=i --acme-eab-key-file=/k --backup-interval=90m --backup-keep=9 --backup-dir=/b --backup-recipient=r \
         --node-name=n --node-ip=10.0.0.3 --node-label=a=,b=c --node-taint=a=b:NoSchedule,c:NoExecute --local-only \
         --host-loopback-port=5432 --node-port-address=127.0.0.2 --max-pods=1 --forwarder-port=2 --volume-dir=/v --egress=pasta \
         --proxy-mode=userspace --on-demand-endpoints=1 --allowed-unsafe-sysctls=kernel.msg* --seccomp-default=false \
         --swap-behavior=LimitedSwap --eviction-hard=memory.available<500Mi,nodefs.available<7.5% \
         --eviction-pressure-transition-period=1500ms --drain-timeout=0s --insecure-registry=r.test --registry-mirror=*=m.test \
         --registry-service=ops/* --private-registry=/r --resolv-conf=/n --ingress-address=127.0.0.3 --ingress-http-port=3 --ingress-https-port=4 \
         --ingress-trusted-proxy=10.5.0.1 --ingress-proxy-protocol --ingress-response-timeout=24h --ingress-access-log --kubelet-port=off \
         --kubelet-address=127.0.0.4 --allow-upgrades --cdi-dir=/d --device-share=a.test/gpu=0",
        "--oidc-issuer-url=https://id.test --oidc-client-id=c --oidc-username-claim=email --oidc-username-prefix=- \
         --oidc-groups-claim=g --oidc-groups-prefix=p: --oidc-required-claim=a=b,c --oidc-ca-file=/c --oidc-signing-algs=ES256 \
         --service-account-issuer=b --service-account-issuer=https://a.test/x,y --service-account-jwks-uri=https://a.test/k \
         --service-account-signing-key-file=/k --service-node-port-range=2000+9 --ingress-backend-idle-timeout=1500ms \
         --backup-s3-url=https://s3.test/b --backup-s3-region=r --backup-s3-credentials-file=/s --resolv-conf= --eviction-hard=",
    ]
}

#[test]
fn every_setting_reaches_the_monitor_and_its_children_unchanged() {
    let defaults = Settings::defaults().layer();
    let mut untried: Vec<_> = Key::all()
        .iter()
        .filter(|key| key.part != Part::Joining)
        .collect();
    for line in samples() {
        let given = Settings::from_arguments(line.split_whitespace()).unwrap();
        let monitor = Settings::from_arguments(given.arguments()).unwrap();
        let children = Settings {
            server: Settings::from_arguments(monitor.server_arguments())
                .unwrap()
                .server,
            ..Settings::from_arguments(monitor.agent_arguments()).unwrap()
        };
        let given = given.layer();
        assert_eq!(children.layer(), given);
        untried.retain(|key| given[&key.name] == defaults[&key.name]);
    }
    assert_eq!(Vec::from_iter(untried.iter().map(|key| &key.name)), [""; 0]);
}

#[test]
fn the_settings_that_are_declared_fixed_are_those_that_the_first_start_stores() {
    let mut declared = Settings::defaults().layer();
    declared.retain(|name, _| Key::named(name).unwrap().lifetime == Lifetime::Fixed);
    assert!(declared.keys().eq(FixedSettings::default().layer().keys()));
}

#[test]
fn every_setting_outlasts_a_stop() {
    let exists = |line: &str| {
        let anchor = |word: &str| match word.split_once("=/") {
            Some((flag, _)) => format!("{flag}=/dev/null"),
            None => word.to_owned(),
        };
        Vec::from_iter(line.split_whitespace().map(anchor)).join(" ")
    };
    for line in samples() {
        let machine = Machine::new(None);
        // The samples only have to parse, so they are made fit for a start.
        let line = exists(line)
            .replace("--listen=::1", "--listen=127.0.0.1")
            .replace("--egress=pasta", "--egress=sockets")
            .replace("--local-only", "--lan");
        let first = machine.start(&line).unwrap();
        let mut expected = first.settings.layer();
        expected.retain(|name, _| Key::named(name).unwrap().lifetime == Lifetime::Remembered);
        let mut next = machine.start("").unwrap().settings.layer();
        next.retain(|name, _| expected.contains_key(name));
        assert_eq!(next, expected);
    }
}

#[test]
fn a_start_names_what_it_keeps_and_unset_drops_only_the_named_settings() {
    for name in [None, Some("shop")] {
        let machine = Machine::new(name);
        machine
            .start("--max-pods 7 --expose-registry --disable ingress")
            .unwrap();
        let next = machine.start("--unset expose-registry,max-pods").unwrap();
        assert_eq!(
            next.kept(),
            [
                "keeping --disable=ingress from the previous start; --unset NAME drops a setting, and --forget-flags all"
            ]
        );
        assert_eq!(
            next.dropped(),
            ["warning: this start drops --expose-registry --max-pods=7"]
        );
        assert_eq!(
            flags(&machine.start("").unwrap().unit_settings()),
            "--disable=ingress"
        );
        assert!(
            machine
                .refusal("--unset max-pod")
                .contains("no setting \"max-pod\"")
        );
        assert!(
            machine
                .refusal("--unset cluster-cidr")
                .contains("not a remembered")
        );
    }
}

#[test]
fn an_empty_list_in_the_file_ends_a_setting_and_a_lost_key_does_not() {
    let machine = Machine::new(None);
    for (file, expected) in [("max-pods: 7", 7), ("", 7), ("max-pods: []", 250), ("", 250)] {
        machine.configure(file);
        assert_eq!(
            machine.start("").unwrap().settings.node.max_pods,
            expected,
            "{file}"
        );
    }
}

#[test]
fn a_remembered_file_or_address_that_is_gone_refuses_the_start_with_the_remedy() {
    for (flags, reason) in [
        ("--authentication-config=/gone.yaml", "No such file"),
        ("--audit-log-path=/gone/audit.log", "No such file"),
        ("--node-port-address=192.0.2.77", "does not have the address"),
    ] {
        let machine = Machine::new(None);
        let partner = if flags.contains("audit") {
            "--audit-policy-file=/dev/null"
        } else {
            ""
        };
        machine.start(&format!("{flags} {partner}")).unwrap();
        let refusal = machine.refusal("");
        assert!(
            [flags, reason, "--unset"]
                .iter()
                .all(|part| refusal.contains(part)),
            "{refusal}"
        );
    }
}

#[test]
fn a_remembered_local_only_is_not_undone_by_an_address() {
    let machine = Machine::new(None);
    machine.start("--node-port-address 192.0.2.77").unwrap();
    assert!(
        machine
            .start("--local-only")
            .unwrap()
            .settings
            .node
            .loopback_address()
            .is_some()
    );
    assert!(machine.refusal("--listen 0.0.0.0").contains("--lan"));
    let joining = machine.start("--join https://a --token t").unwrap();
    assert!(
        joining
            .check_join(true)
            .unwrap_err()
            .to_string()
            .contains("--lan")
    );
}

#[test]
fn a_record_that_cannot_be_understood_refuses_the_start_and_stays() {
    let later = r#"{"options":[],"settings":{"lock-down":{"values":["true"],"source":"flag"}}}"#;
    for (text, words) in [
        ("{", "is corrupt"),
        (r#"{"version":2}"#, "format version 2"),
        (later, "\"lock-down\""),
    ] {
        let machine = Machine::new(None);
        let path = machine.paths.data.join(names::RECORD);
        std::fs::write(&path, text).unwrap();
        assert!(machine.refusal("").contains(words), "{text}");
        assert_eq!(std::fs::read_to_string(path).unwrap(), text);
    }
}

#[test]
fn a_server_and_an_agent_that_start_together_both_leave_their_settings() {
    for _ in 0..20 {
        let machine = Machine::new(None);
        let resolve = |line: &str, is_wanted: fn(&Key) -> bool| {
            let given = machine.given(line).unwrap().narrow(is_wanted);
            Start::resolve(&machine.paths, &given, Starter::Service, false).unwrap()
        };
        let starts = [
            resolve("--listen 127.0.0.1", Key::is_for_server),
            resolve("--kubelet-port off", |key| key.part == Part::Node),
        ];
        std::thread::scope(|scope| {
            for start in &starts {
                scope.spawn(|| start.record(&machine.paths));
            }
        });
        let record = Record::load(&machine.paths).unwrap();
        assert_eq!(flags(&record.settings), "--listen=127.0.0.1 --kubelet-port=off");
    }
}

const GOLDEN_PROTECTIONS: &str = "--audit-policy-file=/mnt/home/audit-policy.yaml --audit-log-path=/mnt/home/audit.log \
    --audit-log-maxsize=20 --audit-log-maxbackup=3 --audit-log-maxage=7 --authentication-config=/mnt/home/authentication.yaml \
    --backup-recipient=age1gl8lmz9hxmw0hu6rh3pttfwgfhhznxck0khf9jdcansp490hj38qtp8ykn --local-only";

#[test]
fn the_flags_that_release_0_4_0_wrote_down_are_kept() {
    for (name, file) in [(None, "unnamed-up.json"), (Some("shop"), "named-up.json")] {
        let machine = Machine::new(name);
        std::fs::copy(
            Path::new(GOLDEN).join(file),
            machine.paths.data.join(names::RECORD),
        )
        .unwrap();
        let record = Record::load(&machine.paths).unwrap();
        let assignment = Assignment::unused(record.slots);
        let recall = Recall::Remembered;
        let start = Start::from_record(&machine.given("").unwrap(), record, recall, assignment).unwrap();
        let mut kept = start.unit_settings();
        kept.retain(|_, entry| entry.source == Source::Flag);
        assert_eq!(flags(&kept), format!("{GOLDEN_PROTECTIONS} --max-pods=37"));
        assert!(start.settings.server.listen.is_loopback());
    }
}

#[test]
fn the_flags_in_the_units_of_release_0_4_0_are_recovered() {
    let flags_in_unit = |role: &str| {
        let unit = std::fs::read_to_string(format!("{GOLDEN}/skiff-{role}.service")).unwrap();
        flags(&earlier_releases::parse_unit(&unit, role).unwrap())
    };
    assert_eq!(flags_in_unit("server"), GOLDEN_PROTECTIONS);
    assert_eq!(flags_in_unit("agent"), "--local-only --max-pods=37");
}

/// Remove in the release after 0.6.0.
#[test]
fn the_record_has_the_field_that_a_running_server_of_0_5_0_requires() {
    let machine = Machine::new(None);
    machine.start("--local-only").unwrap();
    let written = std::fs::read(machine.paths.data.join(names::RECORD)).unwrap();
    let written: serde_json::Value = serde_json::from_slice(&written).unwrap();
    assert!(written["version"] == 1 && written["options"].is_array());
}

#[test]
fn a_record_that_has_only_flags_counts_for_the_next_start() {
    let machine = Machine::new(None);
    machine.start("--local-only").unwrap();
    let path = machine.paths.data.join(names::RECORD);
    std::fs::write(
        &path,
        r#"{"version":1,"slot":null,"range_slot":null,"options":["--kubelet-port=off"]}"#,
    )
    .unwrap();
    assert_eq!(
        flags(&machine.start("").unwrap().unit_settings()),
        "--kubelet-port=off"
    );
}

#[test]
fn an_agent_that_drops_local_only_leaves_it_to_the_server_until_that_drops_it_too() {
    let machine = Machine::new(None);
    std::fs::create_dir(machine.paths.pki()).unwrap();
    for file in [machine.paths.ca_key(), machine.paths.node_kubeconfig()] {
        std::fs::write(file, "").unwrap();
    }
    let start = |part: Part, line: &str, forget_flags: bool| {
        let given = machine.given(line).unwrap();
        let given =
            given.narrow(|key| [part, Part::Joining].contains(&key.part) || key.name == key::LOCAL_ONLY);
        let start = Start::resolve(&machine.paths, &given, Starter::Service, forget_flags).unwrap();
        start.check_join(false).unwrap();
        start.record(&machine.paths);
        start.settings.node.local_only
    };
    assert!(start(Part::Server, "--local-only", false));
    assert!(start(Part::Node, "--join https://127.0.0.1:6443", false));
    assert!(!start(Part::Node, "", true));
    assert!(start(Part::Server, "", false));
    assert!(!start(Part::Node, "", false));
    assert!(start(Part::Server, "", false));
    assert!(!start(Part::Server, "", true));
    assert!(!machine.start("").unwrap().settings.node.local_only);
}

#[test]
fn a_setting_that_only_a_running_process_has_is_recorded_before_it_stops() {
    use std::{
        io::Read as _,
        process::{Command, Stdio},
    };

    let machine = Machine::new(None);
    machine.start("--backup-keep 5").unwrap();
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        "echo; read line",
        "server",
        "--listen=127.0.0.1",
        "--port=7443",
    ]);
    let mut child = shell
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The child's arguments are readable once it has written.
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    std::fs::create_dir(&machine.paths.run).unwrap();
    let server = crate::process::Process::find(child.id().cast_signed()).unwrap();
    server
        .save(&crate::process::file(&machine.paths.run, "server"))
        .unwrap();
    Record::preserve(&machine.paths);
    child.wait().unwrap();
    assert_eq!(
        flags(&machine.start("").unwrap().unit_settings()),
        "--listen=127.0.0.1 --port=7443 --backup-keep=5"
    );
}

#[test]
fn a_failed_start_with_a_slip_in_a_path_keeps_the_remembered_file() {
    let machine = Machine::new(None);
    machine.start("--authentication-config /dev/null").unwrap();
    let given = machine
        .given("--authentication-config /slip --max-pods 7 --local-only")
        .unwrap();
    let start = Start::resolve(&machine.paths, &given, Starter::Service, false).unwrap();
    start
        .attempt::<()>(&machine.paths, || anyhow::bail!("failed"))
        .unwrap_err();
    let record = Record::load(&machine.paths).unwrap();
    assert_eq!(
        flags(&record.settings),
        "--authentication-config=/dev/null --local-only --max-pods=7"
    );
}

#[test]
fn ending_half_of_a_remembered_pair_is_refused_with_the_remedy() {
    let machine = Machine::new(None);
    machine
        .start("--audit-policy-file /dev/null --audit-log-path -")
        .unwrap();
    machine.configure("audit-log-path: []");
    let refusal = machine.refusal("");
    assert!(
        refusal.contains("--audit-log-path") && refusal.contains("--forget-flags"),
        "{refusal}"
    );
}

#[test]
fn a_restore_under_a_name_stays_on_loopback() {
    let original = Machine::new(None);
    original
        .start("--lan --listen 192.0.2.77 --port 7443 --kubelet-address 192.0.2.77 --backup-keep 5")
        .unwrap();
    let copy = Machine::new(Some("drill"));
    let restored = Record::restore(&copy.paths, &Record::load(&original.paths).unwrap().settings).unwrap();
    assert_eq!(
        flags(&restored),
        "--listen=127.0.0.1 --backup-keep=5 --kubelet-address=127.0.0.1"
    );
}

#[test]
fn an_overridden_value_of_the_file_stays_overridden_after_a_restore() {
    let machine = Machine::new(None);
    machine.start("--listen 127.0.0.2").unwrap();
    let backup = Record::load(&machine.paths).unwrap().settings;
    machine.configure("listen: 0.0.0.0");
    machine.start("--listen 127.0.0.1").unwrap();
    Record::restore(&machine.paths, &backup).unwrap();
    assert_eq!(
        flags(&machine.start("").unwrap().unit_settings()),
        "--listen=127.0.0.1"
    );
}

#[test]
fn a_flag_that_conflicts_with_the_file_is_refused_even_if_the_record_hid_that_key() {
    let machine = Machine::new(None);
    machine.configure("authentication-config: /dev/zero");
    machine.start("--authentication-config /dev/null").unwrap();
    let refusal = machine.refusal("--oidc-issuer-url https://id.test --oidc-client-id a");
    assert!(
        refusal.contains("line 1: the argument '--authentication-config"),
        "{refusal}"
    );
}
