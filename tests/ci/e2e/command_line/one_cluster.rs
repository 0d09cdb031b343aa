//! A day with one cluster, whose settings last until the user drops them.

use std::{fs, io::ErrorKind, net::TcpStream};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{API_PORT, Host, Lan, User, eventually};

use super::{save_image, transcript::Transcript};
use crate::same;

skiff_tests::cases! {
    ordinary: protections_outlast_restarts_and_a_restore;
}

const POLICY: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: Metadata\n";

fn protections_outlast_restarts_and_a_restore(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let host = lan.host(user)?;
    save_image(&host)?;
    let audit_log = host.home().join("audit.log");
    let check_protected = || {
        ensure!(!is_api_open(&lan, &host)?, "the API is open to the network");
        eventually("an audit event", || {
            ensure!(fs::metadata(&audit_log)?.len() > 0, "the audit log is empty");
            Ok(())
        })
    };
    let mut shell = Transcript::new(&host)?;

    shell.write("policy.yaml", POLICY)?;
    shell
        .skiff(
            "up --node-name laptop --local-only --audit-policy-file policy.yaml --audit-log-path audit.log",
        )?
        .succeeds()?;
    check_protected()?;
    check_settings_as_json(&host)?;
    for words in [
        "up",
        "status",
        "clusters",
        "config",
        "kubeconfig --merge",
        "image import web.tar --name web:v1",
        "image list",
        "volume list",
        "why",
        "backup cluster.backup",
        "down",
    ] {
        shell.skiff(words)?.succeeds()?;
    }

    fs::remove_file(&audit_log)?;
    shell.skiff("up")?.succeeds()?;
    check_protected()?;
    shell.skiff("down")?.succeeds()?;
    shell.skiff("up --service-cidr 10.100.0.0/16")?;
    shell.skiff("install server --dry-run")?;

    shell.note("The user removes policy.yaml.");
    fs::remove_file(host.home().join("policy.yaml"))?;
    shell.skiff("up")?;
    shell.skiff("up --forget-flags --lan")?.succeeds()?;
    ensure!(
        is_api_open(&lan, &host)?,
        "the API is still closed to the network"
    );
    shell.skiff("down --purge")?.succeeds()?;

    fs::remove_file(&audit_log)?;
    shell.write("policy.yaml", POLICY)?;
    shell.skiff("restore cluster.backup")?.succeeds()?;
    shell.skiff("up --node-name laptop")?.succeeds()?;
    ensure!(
        !fs::read(&audit_log).is_ok_and(|events| !events.is_empty()),
        "the unconfirmed copy writes to the original's audit log"
    );
    shell.skiff("server confirm-restore --yes")?.succeeds()?;
    check_protected()?;
    shell.check("one_cluster")
}

/// Whether another machine of the network can connect to the host's API server.
fn is_api_open(lan: &Lan, host: &Host) -> Result<bool> {
    match lan
        .switch()
        .inside(|| TcpStream::connect((host.address(), API_PORT)))
    {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(false),
        Err(error) => Err(error).context("connect to the API server"),
    }
}

/// Checks one setting of each source in `skiff config -o json`. The snapshot has all settings as a table.
fn check_settings_as_json(host: &Host) -> Result<()> {
    let config: Value = serde_json::from_str(&host.skiff("config -o json").succeeds()?)?;
    same(&config["running"], &json!(true))?;
    same(&config["dataDir"], &json!(host.data_dir()))?;
    let settings = config["settings"].as_array().context("the settings")?;
    for expected in [
        json!({"name": "local-only", "values": ["true"], "source": "flag", "lifetime": "remembered"}),
        json!({"name": "service-cidr", "values": ["10.96.0.0/16"], "source": "cluster", "lifetime": "fixed"}),
        json!({"name": "max-pods", "values": ["250"], "source": "default", "lifetime": "remembered"}),
    ] {
        let found = settings
            .iter()
            .find(|setting| setting["name"] == expected["name"]);
        same(found, Some(&expected))?;
    }
    Ok(())
}
