//! `skiff kubectl`: runs kubectl against this cluster, and downloads it if none is installed.

use std::{
    ffi::OsString,
    fs::Permissions,
    io::Write as _,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use sha2::{Digest as _, Sha256};
use skiff_control::KubernetesVersion;
use skiff_http::outside::{Client, Deadline, Options};
use skiff_socket::tls::Authorities;

use crate::{choice::Choice, executor, kubeconfig, output, paths};

const RELEASES: &str = "https://dl.k8s.io/release";
/// Names a mirror of [`RELEASES`].
const MIRROR: &str = "SKIFF_KUBECTL_MIRROR";
/// Set while an installed kubectl is asked for its version: it may be a wrapper that calls `skiff kubectl`.
const PROBING: &str = "SKIFF_KUBECTL_PROBE";
/// The oldest kubectl that skiff is tested with.
const OLDEST_MINOR: u32 = 20;
const MAX_BINARY_BYTES: usize = 512 << 20;
const MAX_CHECKSUM_BYTES: usize = 4096;
const MAX_REDIRECTS: usize = 10;
/// For connecting, and for each read.
const TIMEOUT: Duration = Duration::from_secs(30);
/// For asking the server for its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces this process with kubectl, which talks to `cluster` if one is given.
pub fn run(cluster: Option<&Choice>, args: &[OsString]) -> Result<()> {
    ensure!(
        std::env::var_os(PROBING).is_none(),
        "kubectl is a wrapper of `skiff kubectl`"
    );
    let find_program = || installed().map_or_else(|| cached(cluster), Ok);
    let mut kubectl = match cluster {
        Some(cluster) => cluster.kubectl(find_program)?,
        None => Command::new(find_program()?),
    };
    let error = kubectl.args(args).exec();
    Err(error).with_context(|| format!("run {:?}", kubectl.get_program()))
}

/// Returns the first kubectl in `PATH` that is recent enough.
fn installed() -> Option<PathBuf> {
    let minor = |program: &Path| -> Option<u32> {
        let mut command = Command::new(program);
        command
            .args(["version", "--client", "--output=json"])
            .env(PROBING, "1")
            .stdin(Stdio::null());
        // A program that does not tell its version is not used.
        let version: serde_json::Value = serde_json::from_slice(&command.output().ok()?.stdout).ok()?;
        version["clientVersion"]["gitVersion"]
            .as_str()?
            .split('.')
            .nth(1)?
            .parse()
            .ok()
    };
    let mut candidates = paths::find_programs("kubectl").into_iter();
    candidates.find(|program| minor(program).is_some_and(|minor| minor >= OLDEST_MINOR))
}

/// Returns the version that this machine's server emulates, or `None` if there is none that answers.
fn server_version(cluster: &Choice) -> Option<KubernetesVersion> {
    if !cluster.paths.is_server() {
        return None;
    }
    let ask = async {
        let client = kubeconfig::client(&cluster.paths).await.ok()?;
        let info = client.apiserver_version().await.ok()?;
        Some(KubernetesVersion::nearest(info.minor.parse().ok()?))
    };
    let in_time = async { tokio::time::timeout(VERSION_TIMEOUT, ask).await.ok()? };
    executor::runtime().ok()?.block_on(in_time)
}

/// Returns the release that matches the API server, from the user's cache directory.
fn cached(cluster: Option<&Choice>) -> Result<PathBuf> {
    let dir = paths::xdg_dir("XDG_CACHE_HOME", ".cache")
        .context("HOME is not set")?
        .join("skiff");
    let program_of = |version| dir.join(format!("kubectl-v{version}.0"));
    // Without a server to match, any release that needs no download will do.
    let newest_cached = || {
        KubernetesVersion::all()
            .filter(|version| program_of(*version).exists())
            .max()
    };
    let version = cluster.and_then(server_version).or_else(newest_cached);
    let version = version.unwrap_or(KubernetesVersion::LATEST);
    let program = program_of(version);
    if program.exists() {
        return Ok(program);
    }
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    };
    let base = std::env::var(MIRROR).ok().filter(|url| !url.is_empty());
    let base = base.as_deref().unwrap_or(RELEASES).trim_end_matches('/');
    let url = format!("{base}/v{version}.0/bin/linux/{architecture}/kubectl");
    eprintln!("skiff: kubectl is not installed; downloading {url}");
    let binary = executor::runtime()?.block_on(download(&url));
    let binary = binary.with_context(|| format!("cannot download kubectl (install it, or set {MIRROR})"))?;
    std::fs::create_dir_all(&dir).with_context(|| format!("create {dir:?}"))?;
    output::save(&program, |file| {
        file.write_all(&binary)
            .with_context(|| format!("write {program:?}"))?;
        Ok(file.set_permissions(Permissions::from_mode(0o755))?)
    })?;
    Ok(program)
}

async fn download(url: &str) -> Result<Vec<u8>> {
    let options = Options {
        connect_timeout: TIMEOUT,
        deadline: Deadline::Silence(TIMEOUT),
        max_redirects: MAX_REDIRECTS,
        is_https_only: url.starts_with("https:"),
    };
    let client = Client::new(Authorities::host().client().with_no_client_auth(), options)?;
    let checksum = get(&client, &format!("{url}.sha256"), MAX_CHECKSUM_BYTES).await?;
    let checksum = String::from_utf8_lossy(&checksum).to_lowercase();
    let binary = get(&client, url, MAX_BINARY_BYTES).await?;
    ensure!(
        checksum.split_whitespace().next() == Some(&hex::encode(Sha256::digest(&binary))),
        "{url} does not match its SHA-256 checksum"
    );
    Ok(binary)
}

async fn get(client: &Client, url: &str, limit: usize) -> Result<Vec<u8>> {
    let response = client.send(client.request(http::Method::GET, url)).await?;
    Ok(client
        .read(response.error_for_status()?, limit)
        .await?
        .into_body())
}
