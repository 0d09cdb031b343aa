//! `skiff support-bundle`: logs, versions, conditions and events in one archive.
//!
//! [`logs`] and [`objects`] select by allow-list, and [`redact`] masks credentials in the free text that
//! remains.

mod logs;
mod objects;
mod redact;

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use flate2::{Compression, write::GzEncoder};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    administration::{self, Query},
    status,
};
use crate::{
    choice::Choice,
    executor,
    output::{self, say},
    paths::{self, Paths},
    settings::FixedSettings,
    systemd,
};

/// The size at which a log or a list is cut off.
const MAX_FILE_BYTES: usize = 8 << 20;

#[derive(Default, Deserialize, Serialize)]
struct Bundle {
    files: Vec<(String, String)>,
    /// One line for each part that could not be collected.
    missing: String,
}

impl Bundle {
    /// Collects the state and the logs of this machine.
    fn for_machine(paths: &Paths) -> Self {
        let mut bundle = Self::default();
        bundle.add("host.json", Ok(format!("{:#}\n", host(paths))));
        logs::collect(paths, &mut bundle);
        bundle
    }

    /// Warns of the missing parts, and returns the relative path and the content of each file.
    fn finish(mut self) -> Vec<(String, String)> {
        for line in self.missing.lines() {
            eprintln!("skiff: warning: left out {line}");
        }
        self.files.push(("missing.txt".into(), self.missing));
        self.files
    }

    fn add(&mut self, name: &str, content: Result<String>) {
        match content {
            Ok(text) => self.files.push((name.to_owned(), text)),
            Err(error) => {
                // Only the first line is kept. In further lines a parser may quote its input, such as a
                // kubeconfig.
                let chain = output::error_chain(&error);
                let reason = redact::text(chain.lines().next().unwrap_or_default());
                self.missing.push_str(&format!("{name}: {reason}\n"));
            }
        }
    }
}

/// Writes the archive. A part that is unavailable is named in `missing.txt`, and is no failure.
pub fn run(choice: &Choice, file: &Path) -> Result<()> {
    let paths = &choice.paths;
    ensure!(
        choice.is_api_only() || paths::is_marked(&paths.data),
        "skiff has not run in {:?}: pass the cluster's --data-dir or --kubeconfig",
        paths.data
    );
    let target = output::regular_file(file, "give the path of a regular file for the archive")?;
    let files = if choice.is_api_only() {
        executor::runtime()?.block_on(collect_remote(choice))?
    } else {
        collect(paths)?
    };
    output::save(&target, |out| {
        pack(out, &files).with_context(|| format!("write {target:?}"))
    })?;
    say!(
        "saved {}\nIt contains names, addresses and error messages: read it before you share it.",
        file.display()
    );
    Ok(())
}

/// Returns the relative path and the content of each file of the archive.
pub fn collect(paths: &Paths) -> Result<Vec<(String, String)>> {
    let mut bundle = Bundle::for_machine(paths);
    if let Err(error) = executor::runtime()?.block_on(objects::collect_local(paths, &mut bundle)) {
        bundle.add("API objects", Err(error));
    }
    Ok(bundle.finish())
}

/// Returns the files that [`collect`] would on the server that answers. Nothing of this machine is among
/// them.
async fn collect_remote(choice: &Choice) -> Result<Vec<(String, String)>> {
    let servers = administration::connect(choice).await?;
    let client = servers.client();
    let mut bundle = Bundle::default();
    match administration::ask(choice, &client, &Query::Logs).await {
        Ok(of_server) => {
            bundle = of_server;
            say!(
                "The logs are those of the machine at {}. For another machine's, run this command there.",
                servers.address()
            );
        }
        Err(error) => bundle.add("logs", Err(error)),
    }
    if let Err(error) = objects::collect(&client, None, &mut bundle).await {
        bundle.add("API objects", Err(error));
    }
    Ok(bundle.finish())
}

/// Returns this machine's part of a bundle, as a server sends it.
pub(super) fn machine_part(paths: &Paths) -> Value {
    json!(Bundle::for_machine(paths))
}

fn host(paths: &Paths) -> Value {
    // A bundle is needed most on a broken machine, so a fact that cannot be read is null.
    let release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let os = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    let uname = rustix::system::uname();
    json!({
        "time": jiff::Timestamp::now(),
        "skiff": env!("CARGO_PKG_VERSION"),
        "commit": env!("SKIFF_COMMIT"),
        "os": os.map(|name| name.trim_matches('"')),
        "kernel": uname.release().to_string_lossy(),
        "architecture": std::env::consts::ARCH,
        "root": nix::unistd::getuid().is_root(),
        "cluster": FixedSettings::read(&paths.data).ok().flatten(),
        "processes": status::running(paths),
        "services": status::services(paths),
        "serviceExits": service_exits(paths),
    })
}

/// Returns how each service last ended. An OOM kill leaves no line in skiff's own log.
fn service_exits(paths: &Paths) -> Value {
    let show = |unit| systemd::systemctl(&["show", "--property=Result,ExecMainStatus,NRestarts", unit]);
    let units = systemd::installed(paths).into_iter();
    // The entry is null if systemd does not answer.
    units.map(|unit| (unit, show(unit).ok())).collect()
}

fn pack(out: impl std::io::Write, files: &[(String, String)]) -> std::io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(out, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(jiff::Timestamp::now().as_second().unsigned_abs());
        archive.append_data(&mut header, format!("skiff-support/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish().map(drop)
}
