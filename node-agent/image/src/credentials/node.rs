//! The logins of the user who runs the node: the files of `docker login` and `podman login`, and credential
//! helpers. Source: containers-auth.json(5); the README of docker-credential-helpers.

use std::{io::ErrorKind, path::Path, process::Stdio, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use tokio::{io::AsyncWriteExt, process::Command};

use super::{Credentials, DockerConfig, Keyring, Scope, parse_json};
use crate::{HostUser, ImageStore, LoginSharing, reference::docker_hub};

/// The timeout of a credential helper, which may be waiting for a passphrase that never comes.
const HELPER_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of looking for logins.
#[derive(Default)]
pub struct Logins {
    pub credentials: Vec<Credentials>,
    /// Files and helpers that failed. They do not stop a pull, but may explain why it is denied.
    pub problems: Vec<String>,
}

/// The output of a credential helper.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HelperOutput {
    username: String,
    secret: String,
}

/// Reads the user's logins that a pull may use for a repository of the registry at `host`. Also returns the
/// rule that has selected them.
pub async fn node_logins(store: &ImageStore, host: &str, repository: &str) -> (LoginSharing, Logins) {
    select_logins(store, host, repository, LoginSharing::allows).await
}

/// Returns whether the user may have a login for this repository that pulls must not use.
pub async fn has_unlent_login(store: &ImageStore, host: &str, repository: &str) -> bool {
    let (_, logins) = select_logins(store, host, repository, |sharing, file| !sharing.allows(file)).await;
    !logins.credentials.is_empty() || !logins.problems.is_empty()
}

async fn select_logins(
    store: &ImageStore,
    host: &str,
    repository: &str,
    is_selected: fn(LoginSharing, &Path) -> bool,
) -> (LoginSharing, Logins) {
    let wanted = (host.to_owned(), repository.to_owned());
    let select = move |store: &ImageStore| {
        let sharing = store.login_sharing(&wanted.0, &wanted.1);
        let mut files = store.inner.config.user_files.logins.clone();
        files.retain(|file| is_selected(sharing, file));
        (sharing, files)
    };
    let (sharing, files) = store.on_disk(select).await;
    let user = store.inner.config.user_files.user;
    let mut logins = Logins::default();
    for file in &files {
        if let Err(error) = read(file, user, host, repository, &mut logins.credentials).await {
            let problem = format!("{}: {error:#}", file.display());
            tracing::warn!(problem, "cannot use a registry login");
            logins.problems.push(problem);
        }
    }
    (sharing, logins)
}

async fn read(
    file: &Path,
    user: Option<HostUser>,
    host: &str,
    repository: &str,
    found: &mut Vec<Credentials>,
) -> Result<()> {
    let config = match tokio::fs::read(file).await {
        Ok(text) if text.trim_ascii().is_empty() => return Ok(()),
        Ok(text) => DockerConfig::parse(&text)?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        // A directory on the way is closed to this user, as is podman's of another user, or the home of
        // root. Its logins are not this user's.
        Err(_) if !file.exists() => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    let mut result = Ok(());
    if let Some((helper, server)) = helper_for(&config, host, repository) {
        let asked = ask_helper(helper, &server, user).await;
        let asked = asked.with_context(|| format!("docker-credential-{helper}"));
        result = asked.map(|credentials| found.extend(credentials));
    }
    let mut keyring = Keyring::default();
    let added = keyring.add_auths(&config);
    found.extend(keyring.lookup(host, repository));
    result.and(added)
}

/// The helper for a registry, and the name under which `docker login` has stored the credentials there.
fn helper_for<'a>(config: &'a DockerConfig, host: &str, repository: &str) -> Option<(&'a str, String)> {
    let covers = |key: &str| Scope::parse(key).covers(host, repository);
    let own = config.cred_helpers.iter().find(|(key, _)| covers(key));
    let helper = own.map_or(config.creds_store.as_str(), |(_, helper)| helper.as_str());
    if helper.is_empty() {
        return None;
    }
    let hub = docker_hub();
    let server = match config.auths.iter().flatten().find(|(key, _)| covers(key)) {
        Some((key, _)) if !super::is_glob(key) => key.clone(),
        _ if host == hub.registry() => format!("https://{}/v1/", hub.resolve_registry()),
        _ => host.to_owned(),
    };
    Some((helper, server))
}

/// Prepares a program to run with the user's own IDs. GnuPG and D-Bus find the user's session by them.
fn command_as(program: &str, user: Option<HostUser>) -> Command {
    let mut command = Command::new(program);
    if let Some(user) = user {
        skiff_sys::process::run_with_ids(command.as_std_mut(), user.uid, user.gid);
    }
    command
}

async fn ask_helper(helper: &str, server: &str, user: Option<HostUser>) -> Result<Option<Credentials>> {
    ensure!(
        !helper.contains('/'),
        "the name of a helper cannot contain a slash"
    );
    let mut child = command_as(&format!("docker-credential-{helper}"), user)
        .arg("get")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("cannot run it from PATH")?;
    if let Some(mut input) = child.stdin.take() {
        // A helper that does not read its input still answers.
        let _ = input.write_all(server.as_bytes()).await;
    }
    let Ok(output) = tokio::time::timeout(HELPER_TIMEOUT, child.wait_with_output()).await else {
        bail!("timed out after {HELPER_TIMEOUT:?}");
    };
    let output = output?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        // The protocol of credential helpers has only this text to say that there is no login.
        ensure!(
            text.contains("credentials not found"),
            "{}: {}",
            output.status,
            text.trim()
        );
        return Ok(None);
    }
    let HelperOutput { username, secret } = parse_json(&output.stdout).context("parse its output")?;
    Ok(match username.as_str() {
        _ if secret.is_empty() => None,
        "<token>" => Some(Credentials::IdentityToken(secret)),
        _ => Some(Credentials::Basic(username, secret)),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_helper_has_the_ids_of_the_user() {
        let mut command = command_as("sh", Some(HostUser { uid: 7, gid: 8 }));
        match command.args(["-c", "id -u; id -g"]).output().await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                skiff_test_skip::unmet("this user cannot create a user namespace");
            }
            output => assert_eq!(output.unwrap().stdout, b"7\n8\n"),
        }
    }

    #[test]
    fn a_registry_has_its_own_helper_or_the_default_store() {
        let config = json!({
            "auths": {"https://b.test": {}},
            "credHelpers": {"a.test": "cloud", "plain.test": ""},
            "credsStore": "pass",
        });
        let config = DockerConfig::parse(config.to_string().as_bytes()).unwrap();
        let helper = |host| helper_for(&config, host, "app");
        assert_eq!(helper("a.test"), Some(("cloud", "a.test".into())));
        assert_eq!(helper("b.test"), Some(("pass", "https://b.test".into())));
        assert_eq!(helper("plain.test"), None);
        let hub = docker_hub();
        assert!(helper(hub.registry()).unwrap().1.ends_with("/v1/"));
    }
}
