//! The clusters that releases 0.3.0 to 0.5.0 left on disk (`tests/golden/record-clusters`, `record-lineage`
//! and `record-settings`).

mod lineage;
mod named;
mod settings;
mod single;

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use skiff_tests::{Host, Output, eventually, run_with_input, shell_pod};

use super::golden;
use crate::same;

/// The image of the recorded pods. The archives leave it out, so nodes pull it through [`mirror_flag`].
const IMAGE: &str = "golden.test/hello:v1";

/// Prints the text of a recorded volume, and then [`ATTRIBUTES`].
const DESCRIBE: &str = "cat link; stat -c '%a %h %Y' dir/fixed";
/// The mode, the number of links and the modification time of a file that every recorded volume has.
const ATTRIBUTES: &str = "640 2 1000000000";

/// A named cluster. Dropping it purges the cluster, before the host checks for leftovers.
struct NamedCluster<'h> {
    host: &'h Host,
    name: &'static str,
}

impl NamedCluster<'_> {
    fn data_dir(&self) -> PathBuf {
        self.host.data_dir().join("clusters").join(self.name)
    }

    fn skiff(&self, words: &str) -> Output {
        self.host.skiff(format!("--name {} {words}", self.name))
    }

    fn skiff_json(&self, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.skiff(&format!("{words} -o json")).succeeds()?,
        )?)
    }

    fn kubectl_words(&self, words: &str) -> String {
        format!("--kubeconfig {}/kubeconfig {words}", self.data_dir().display())
    }

    fn kubectl(&self, words: &str) -> Result<String> {
        self.host.kubectl(self.kubectl_words(words)).succeeds()
    }

    fn run_pod(&self, pod: &Value) -> Result<String> {
        run_pod(self.host, &self.data_dir().join("kubeconfig"), pod)
    }

    fn run_in(&self, claims: &[&str], script: &str) -> Result<String> {
        self.run_pod(&pod_in_claims("reader", claims, script))
    }
}

impl Drop for NamedCluster<'_> {
    fn drop(&mut self) {
        let _ = self.skiff("down --purge --yes");
    }
}

/// Returns the flag that makes a node pull [`IMAGE`] from the registry of the tests.
fn mirror_flag(host: &Host) -> Result<String> {
    Ok(format!(
        "--registry-mirror=golden.test=http://{}",
        host.registry()?.address()
    ))
}

/// Unpacks an archive into the host's home, with the data directory in `data` there.
fn unpack(host: &Host, archive: &str) -> Result<()> {
    let mut tar = host.user().command("tar")?;
    tar.args(["-xzp", "--no-same-owner", "--transform=s,^home,.,", "-C"])
        .arg(host.home());
    run_with_input(&mut tar, &fs::read(golden(&format!("{archive}.tar.gz")))?)?.succeeds()?;
    Ok(())
}

/// Unpacks an archive as if it had been recorded on this host: its JSON files get the host's paths.
fn install(host: &Host, archive: &str) -> Result<()> {
    unpack(host, archive)?;
    // The `root` of the archive's recording script.
    let root = if archive.starts_with("0.3.0/") {
        "/srv"
    } else {
        "/mnt"
    };
    for file in json_files(&host.home())? {
        let text = fs::read_to_string(&file)?
            .replace(&format!("{root}/home"), &host.home().display().to_string())
            .replace(&format!("{root}/data"), &host.data_dir().display().to_string())
            .replace(&format!("{root}/run"), &host.run_dir().display().to_string());
        fs::write(file, text)?;
    }
    Ok(fs::rename(host.home().join("data"), host.data_dir())?)
}

fn json_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let path = entry.path();
        if kind.is_dir() {
            files.extend(json_files(&path)?);
        } else if kind.is_file() && path.extension().is_some_and(|extension| extension == "json") {
            files.push(path);
        }
    }
    Ok(files)
}

/// Writes the change time of the unpacked store into the field of a JSON file that has the recorded one.
/// Otherwise the server takes the store for a restored copy, withdraws its moves and forgets its scheduled
/// backups.
fn set_store_origin(data_dir: &Path, file: &str, pointer: &str) -> Result<()> {
    let store = data_dir.join("store/FORMAT").metadata()?;
    let file = data_dir.join(file);
    let mut record = read_json(&file)?;
    *record.pointer_mut(pointer).context("the origin")? = json!([store.ctime(), store.ctime_nsec()]);
    Ok(fs::write(file, record.to_string())?)
}

fn read_json(file: &Path) -> Result<Value> {
    let bytes = fs::read(file).with_context(|| format!("read {file:?}"))?;
    Ok(serde_json::from_slice(&bytes)?)
}

/// Returns a claim's entry in the recorded output of `skiff volume status`.
fn recorded_status(host: &Host, claim: &str) -> Result<Value> {
    let recorded = read_json(&host.home().join("volumes.json"))?;
    let mut all = recorded.as_array().into_iter().flatten();
    let found = all.find(|status| status["claim"] == format!("default/{claim}"));
    found.cloned().with_context(|| format!("the claim {claim}"))
}

/// Returns a pod that runs a script in the volume of each of the claims in turn.
fn pod_in_claims(name: &str, claims: &[&str], script: &str) -> Value {
    let script = format!(
        "set -e; for claim in {}; do cd /v/$claim; {script}; done",
        claims.join(" ")
    );
    let mut pod = shell_pod(name, IMAGE, &script);
    pod["spec"]["volumes"] = claims
        .iter()
        .map(|claim| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}))
        .collect();
    pod["spec"]["containers"][0]["volumeMounts"] = claims
        .iter()
        .map(|claim| json!({"name": claim, "mountPath": format!("/v/{claim}")}))
        .collect();
    pod
}

/// Runs a pod to its end in the cluster of a kubeconfig, deletes it, and returns its output.
fn run_pod(host: &Host, kubeconfig: &Path, pod: &Value) -> Result<String> {
    let name = pod["metadata"]["name"].as_str().context("the pod's name")?;
    let words = |words: &str| format!("--kubeconfig {} {words}", kubeconfig.display());
    host.kubectl_with_input(words("create --validate=false -f -"), pod.to_string())
        .succeeds()?;
    eventually("the pod to succeed", || {
        let phase = host.kubectl(words(&format!("get pod {name} -o jsonpath={{.status.phase}}")));
        same(phase.succeeds()?.as_str(), "Succeeded")
    })
    .with_context(|| {
        format!(
            "{}\n{}",
            host.kubectl(words(&format!("logs {name}"))),
            host.kubectl(words("get events"))
        )
    })?;
    let output = host.kubectl(words(&format!("logs {name}"))).succeeds()?;
    host.kubectl(words(&format!("delete pod {name}"))).succeeds()?;
    Ok(output)
}
