//! `skiff check`: checks this machine's requirements, and prints the commands that add missing ones.

mod apparmor;
mod cgroups;
mod distribution;
mod environment;
mod namespaces;
mod network;
mod selinux;
mod stop_timeout;

use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use nix::unistd::getuid;
use skiff_node_agent::OverlayError;

use crate::{
    args::CheckArgs,
    host::login,
    output::shell_word,
    paths::Paths,
    settings::{ConfigFile, FixedSettings, GivenSettings, Settings, Start, Starter},
};
use distribution::Distribution;
use environment::Environment;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Ok,
    /// skiff works with limitations.
    Limited,
    /// skiff does not work.
    Missing,
}

struct Finding {
    level: Level,
    what: &'static str,
    text: String,
    /// The command that fixes the problem, to be run as root.
    remedy: Option<String>,
}

impl Finding {
    /// Creates a finding without a remedy.
    fn new(level: Level, what: &'static str, text: impl Into<String>) -> Self {
        Self {
            level,
            what,
            text: text.into(),
            remedy: None,
        }
    }

    fn ok(what: &'static str, text: impl Into<String>) -> Self {
        Self::new(Level::Ok, what, text)
    }

    fn limited(what: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            remedy: Some(remedy.into()),
            ..Self::new(Level::Limited, what, text)
        }
    }

    fn missing(what: &'static str, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            remedy: Some(remedy.into()),
            ..Self::new(Level::Missing, what, text)
        }
    }
}

/// Prints all findings and the remedies together; fails when something essential is missing.
pub fn run(paths: &Paths, args: &CheckArgs, file: &ConfigFile, given: &GivenSettings) -> Result<()> {
    let api_port = given.alone()?.settings.server.port;
    if args.apparmor_profile {
        let profile = namespaces::apparmor_profile(&crate::process::own_program());
        crate::output::write(format_args!("{profile}"));
        return Ok(());
    }
    if args.container_apparmor_profile {
        crate::output::write(format_args!("{}", skiff_runtime::apparmor::DEFAULT_TEXT));
        return Ok(());
    }
    let namespaces = namespaces::check();
    let has_namespaces = namespaces.level == Level::Ok;
    let mut findings = vec![kernel(), namespaces, id_ranges()];
    let directories = paths.check_pair().and_then(|()| paths.check_creatable());
    findings.extend(refusal("directories", directories));
    findings.extend(refusal("settings", try_settings(paths, file, given)));
    findings.push(overlay(paths));
    if has_namespaces {
        findings.push(containers());
        findings.extend(network::check());
    }
    findings.extend([cgroups::check(), ca_roots(), tun()]);
    findings.extend(stop_timeout::check());
    findings.extend(apparmor::check());
    findings.extend(selinux::check());
    findings.extend([port(api_port), address_ranges(paths), disk(paths)]);
    for finding in &findings {
        let mark = match finding.level {
            Level::Ok => "ok     ",
            Level::Limited => "limited",
            Level::Missing => "MISSING",
        };
        crate::output::say!("{mark}  {:16} {}", finding.what, finding.text);
    }
    let mut remedies = Vec::new();
    for remedy in findings.iter().filter_map(|finding| finding.remedy.as_ref()) {
        if !remedies.contains(&remedy) {
            remedies.push(remedy);
        }
    }
    if !remedies.is_empty() {
        crate::output::say!("\nAs root, once:");
        for remedy in remedies {
            crate::output::say!("  {remedy}");
        }
    }
    ensure!(
        findings.iter().all(|f| f.level != Level::Missing),
        "skiff cannot run here until the missing requirements are met"
    );
    Ok(())
}

/// Warns an ordinary user who has no subordinate IDs.
pub fn warn_of_single_id() {
    if !nix::unistd::geteuid().is_root() && skiff_node_agent::check_subordinate_ids().is_err() {
        eprintln!(
            "skiff: warning: you have no subordinate IDs, so pods have only one user; `skiff check` has the remedy"
        );
    }
}

/// Warns if this binary is the quick build, for `skiff status` and `skiff install`.
pub fn warn_if_unoptimized() {
    if cfg!(unoptimized) {
        eprintln!(
            "skiff: warning: this binary is not optimised, so it is slow and needs more memory; for lasting use, \
             install a package or run ./build"
        );
    }
}

/// Resolves and checks the settings of the next start: those of the file, and those that are remembered.
fn try_settings(paths: &Paths, file: &ConfigFile, given: &GivenSettings) -> Result<()> {
    let start = Start::resolve(paths, &given.widen(file)?, Starter::Service, false)?;
    require_settings(paths, &start.settings)
}

/// Fails for the settings with which a start on this machine would fail.
pub fn require_settings(paths: &Paths, settings: &Settings) -> Result<()> {
    crate::node::check_settings(&settings.node)?;
    if paths.is_node_only() {
        return Ok(());
    }
    crate::settings::virtual_ip::check(&settings.server, settings.node.node_ip)?;
    let is_new = !paths.ca_key().exists();
    match crate::backup::Schedule::new(paths, &settings.server.backups)?.check() {
        // A missing backup disk must not keep an existing cluster down.
        Err(error) if !is_new => eprintln!("skiff: warning: scheduled backups will fail: {error:#}"),
        checked => checked?,
    }
    // Labels and manifests are checked only for a new cluster. An existing Node may have the label already,
    // and a server reports on the folder itself.
    if is_new {
        crate::node::check_labels(settings.node.node_label.iter().map(|(key, _)| key))?;
        if let Some(dir) = &settings.server.manifests {
            skiff_manifests::read_whole(dir).context("--manifests")?;
        }
    }
    Ok(())
}

/// Fails if this machine cannot run a node with these directories.
pub fn require_node(paths: &Paths) -> Result<()> {
    let explanation = "this machine can't run skiff yet (`skiff check` explains)";
    require(&kernel()).context(explanation)?;
    require(&namespaces::check()).context(explanation)?;
    skiff_node_agent::check_overlay(&paths.data.join("agent"))?;
    require(&containers()).context(explanation)
}

/// Fails if the pod network cannot come up. `skiff up` leaves this to the agent, which saves it three network
/// namespaces at every start.
pub fn require_network() -> Result<()> {
    require(&network::essentials()).context("this machine can't run skiff yet (`skiff check` explains)")
}

/// Fails with a finding and its remedy if it keeps skiff from working.
fn require(finding: &Finding) -> Result<()> {
    let Finding {
        level,
        what,
        text,
        remedy,
    } = finding;
    let remedy = remedy.as_deref().unwrap_or_default().trim_start_matches("# ");
    ensure!(*level != Level::Missing, "{what}: {text}; {remedy}");
    Ok(())
}

/// Returns the finding for a check of the start that has failed. Its error names the remedy.
fn refusal(what: &'static str, checked: Result<()>) -> Option<Finding> {
    let error = checked.err()?;
    Some(Finding::new(Level::Missing, what, format!("{error:#}")))
}

fn containers() -> Finding {
    let what = "containers";
    match skiff_node_agent::check_container() {
        Ok(()) => Finding::ok(what, "the runtime can create one"),
        Err(reason) => Finding::missing(what, reason, Environment::detect().grant()),
    }
}

fn kernel() -> Finding {
    let uname = rustix::system::uname();
    let release = uname.release().to_string_lossy();
    let mut parts = release
        .split(|c: char| !c.is_ascii_digit())
        .filter_map(|p| p.parse::<u32>().ok());
    let version = (parts.next().unwrap_or(0), parts.next().unwrap_or(0));
    if version >= (5, 13) {
        Finding::ok("kernel", &*release)
    } else {
        Finding::missing(
            "kernel",
            format!("{release} is older than 5.13"),
            "# upgrade to a newer kernel or a newer release of the distribution, and reboot",
        )
    }
}

/// Returns the command that loads kernel modules now and at every boot.
fn load_modules(names: &str) -> String {
    let command = format!("modprobe -a {names} && printf '%s\\n' {names} >>/etc/modules-load.d/skiff.conf");
    Environment::detect().on_host(&command)
}

fn ca_roots() -> Finding {
    match skiff_socket::tls::host_roots().len() {
        0 => Finding::limited(
            "CA roots",
            "none found: images cannot be pulled from public registries",
            Distribution::detect().install("ca-certificates"),
        ),
        count => Finding::ok("CA roots", format!("{count} certificates")),
    }
}

/// Warns of the findings that limit pods, for `skiff install`.
pub fn warn_about_limits() {
    warn([id_ranges(), cgroups::check()]);
    warn(stop_timeout::check());
    warn(apparmor::check());
}

/// Warns if SELinux is likely to keep systemd from executing this binary, for `skiff install`.
pub fn warn_about_label() {
    warn(selinux::check());
}

fn warn(findings: impl IntoIterator<Item = Finding>) {
    for finding in findings.into_iter().filter(|finding| finding.level != Level::Ok) {
        eprintln!(
            "skiff: warning: {}: {} (`skiff check` prints the remedy)",
            finding.what, finding.text
        );
    }
}

fn id_ranges() -> Finding {
    let what = "user id range";
    if getuid().is_root() {
        return Finding::ok(what, "not needed as root");
    }
    let user = login();
    let without = "pods run with a single user id: images that switch users will fail";
    let is_installed = |name: &&str| !crate::paths::find_programs(name).is_empty();
    let mut problems = Vec::new();
    let mut remedies = Vec::new();
    if !["newuidmap", "newgidmap"].iter().all(is_installed) {
        let distribution = Distribution::detect();
        problems.push("newuidmap is not installed".to_owned());
        remedies.push(distribution.install(distribution.uidmap()));
    }
    if let Err(reason) = skiff_node_agent::check_subordinate_ids() {
        let free = skiff_node_agent::free_subordinate_range();
        let range = format!("{}-{}", free.start, free.end - 1);
        problems.push(reason);
        remedies.push(format!(
            "usermod --add-subuids {range} --add-subgids {range} {}",
            shell_word(&user)
        ));
    }
    if problems.is_empty()
        && let Err(reason) = skiff_node_agent::check_id_map()
    {
        problems.push(reason);
        remedies.push(match Environment::detect() {
            Environment::Host => "# newuidmap and newgidmap must be able to gain their capabilities".into(),
            Environment::Docker | Environment::Podman => {
                "# leave the container the capabilities SETUID and SETGID, and give them to newuidmap and newgidmap with setcap".into()
            }
        });
    }
    if problems.is_empty() {
        return Finding::ok(what, format!("{user} has a subordinate ID range"));
    }
    Finding::limited(
        what,
        format!("{}: {without}", problems.join(", and ")),
        remedies.join("\n  "),
    )
}

fn overlay(paths: &Paths) -> Finding {
    let what = "overlay";
    match skiff_node_agent::check_overlay(&paths.data.join("agent")) {
        Ok(true) => Finding::ok(what, format!("works under {}", paths.data.display())),
        Ok(false) => Finding::ok(
            what,
            format!("not tried: cannot mount under {}", paths.data.display()),
        ),
        Err(error @ OverlayError::Unsupported) => {
            Finding::missing(what, error.to_string(), load_modules("overlay"))
        }
        Err(error) => Finding::new(Level::Missing, what, error.to_string()),
    }
}

/// Checks the cluster's address ranges, or those that a new cluster would get.
fn address_ranges(paths: &Paths) -> Finding {
    let what = "address ranges";
    let limited = |text| Finding::new(Level::Limited, what, text);
    let fixed = match FixedSettings::read(&paths.data) {
        Ok(Some(fixed)) => fixed,
        Ok(None) => FixedSettings::proposed(&Settings::defaults().server, &paths.data),
        Err(error) => return limited(error.to_string()),
    };
    let ranges = format!("pods {}, services {}", fixed.cluster_cidr, fixed.service_cidr);
    match fixed.overlap() {
        Some(overlap) => limited(overlap),
        None => Finding::ok(what, ranges),
    }
}

fn tun() -> Finding {
    match std::fs::File::options()
        .read(true)
        .write(true)
        .open("/dev/net/tun")
    {
        Ok(_) => Finding::ok("/dev/net/tun", "accessible"),
        // A single node does not need the device, and several nodes have a fallback.
        Err(error) => Finding::ok("/dev/net/tun", format!("not accessible ({error}); not needed")),
    }
}

fn port(port: u16) -> Finding {
    match TcpListener::bind(("0.0.0.0", port)) {
        Ok(_) => Finding::ok("port", format!("{port} is free")),
        Err(error) => Finding::new(
            Level::Limited,
            "port",
            format!(
                "{port}: {error} (fine if skiff is already running; otherwise choose another with --port)"
            ),
        ),
    }
}

fn disk(paths: &Paths) -> Finding {
    let existing = crate::paths::nearest_existing(&paths.data);
    match nix::sys::statvfs::statvfs(existing) {
        Ok(stat) => {
            let free = stat.blocks_available() * stat.fragment_size() / (1 << 20);
            if free < 1024 {
                let text = format!("{free} MiB free under {}: images need more", paths.data.display());
                return Finding::limited("disk", text, "free disk space, or choose another --data-dir");
            }
            Finding::ok("disk", format!("{free} MiB free under {}", paths.data.display()))
        }
        Err(error) => Finding::limited(
            "disk",
            format!("{}: {error}", existing.display()),
            "choose another --data-dir",
        ),
    }
}
