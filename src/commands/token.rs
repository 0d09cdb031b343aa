//! `skiff token`: prints the permanent join tokens, and creates, lists and revokes expiring ones.

use anyhow::{Context as _, Result, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api,
    api::{DeleteParams, ListParams, PostParams},
};
use serde_json::json;
use skiff_control::pki::{
    Pki,
    join_token::{self, Record, Role},
};
use skiff_support::remedy;

use crate::{
    args::{FormatArgs, TokenAction, TokenArgs, TokenKind},
    executor, kubeconfig,
    local_server::LocalServer,
    output::{self, say},
    paths::Paths,
    settings,
};

pub fn run(paths: &Paths, args: &TokenArgs) -> Result<()> {
    ensure!(
        !paths.is_node_only() || crate::server_state::is_waiting(paths),
        "this machine has an agent and no server: run this command on a server"
    );
    ensure!(
        paths.ca_key().exists(),
        "no server has been started here yet (start one with {})",
        crate::advice::start(paths)
    );
    if matches!(args.action, None | Some(TokenAction::Create { .. })) {
        require_open(paths)?;
    }
    let pki = Pki::open(&paths.pki())?;
    let Some(action) = &args.action else {
        let token = if args.kind.server {
            pki.server_token()
        } else {
            pki.join_token()
        };
        say!("{}{token}", prefix(paths, &args.kind)?);
        return Ok(());
    };
    executor::runtime()?.block_on(async {
        let secrets = Api::namespaced(kubeconfig::client(paths).await?, join_token::NAMESPACE);
        match action {
            TokenAction::Create {
                kind,
                ttl,
                description,
            } => {
                let prefix = prefix(paths, kind)?;
                say!(
                    "{prefix}{}",
                    create(&secrets, &pki, role(kind), *ttl, description).await?
                );
                Ok(())
            }
            TokenAction::List(format) => list(&secrets, &pki, format).await,
            TokenAction::Revoke { token } => revoke(&secrets, token.trim()).await,
        }
    })
}

/// Fails if no machine could join with a token, because the cluster is closed to the network.
fn require_open(paths: &Paths) -> Result<()> {
    // Opening a cluster of several nodes on this machine would not let another join.
    if crate::topology::Layout::exists(&paths.data) || !settings::Record::load(paths)?.is_server_closed() {
        return Ok(());
    }
    let units = crate::systemd::installed(paths);
    let remedy = if units.is_empty() {
        format!("{} and then {}", remedy!("down"), remedy!("up --lan"))
    } else if units.contains(&crate::systemd::units::AGENT) {
        remedy!("install server --lan").to_string()
    } else {
        remedy!("install server --lan --no-node").to_string()
    };
    bail!("this cluster listens only on loopback, so no other machine can join it; to open it, run {remedy}")
}

fn role(kind: &TokenKind) -> Role {
    if kind.server { Role::Server } else { Role::Agent }
}

/// Returns the join command up to the token, if it was asked for.
fn prefix(paths: &Paths, kind: &TokenKind) -> Result<String> {
    if !kind.print_join_command {
        return Ok(String::new());
    }
    ensure!(
        !crate::topology::Layout::exists(&paths.data),
        "other machines cannot join a cluster of several nodes on this machine: use {}",
        remedy!("node add")
    );
    let server =
        LocalServer::load(paths).context("the server's address is unknown, because it is not running")?;
    ensure!(
        !server.advertise.ip().is_loopback(),
        "the server advertises {}, which other machines cannot reach; start it with --advertise ADDRESS",
        server.advertise.ip()
    );
    let address = server.shared_address().unwrap_or(server.advertise);
    let url = output::shell_word(&format!("https://{address}"));
    Ok(format!(
        "skiff install {} --join {url} --token ",
        role(kind).name()
    ))
}

/// Stores a new token, and deletes expired ones.
async fn create(
    secrets: &Api<Secret>,
    pki: &Pki,
    role: Role,
    ttl: SignedDuration,
    description: &str,
) -> Result<String> {
    let now = Timestamp::now();
    let expires = expiry(now, ttl)?;
    for ended in records(secrets)
        .await?
        .iter()
        .filter(|record| !record.is_current(pki, now))
    {
        // The next `create` tries again.
        let _ = secrets
            .delete(&join_token::secret_name(&ended.id), &DeleteParams::default())
            .await;
    }
    let (token, record) = join_token::create(pki, role, expires, description.to_owned());
    let stored = secrets.create(&PostParams::default(), &record.to_secret()).await;
    stored.context("store the token")?;
    Ok(token)
}

/// Counts from the start of the current second, so that no token outlives its `--ttl`. A TTL of zero never
/// expires.
fn expiry(now: Timestamp, ttl: SignedDuration) -> Result<Option<Timestamp>> {
    let expires = Timestamp::from_second(now.as_second())?.checked_add(ttl);
    Ok((!ttl.is_zero()).then_some(expires.context("--ttl is too long")?))
}

async fn records(secrets: &Api<Secret>) -> Result<Vec<Record>> {
    let selector = ListParams::default().fields(&format!("type={}", join_token::SECRET_TYPE));
    let listed = secrets.list(&selector).await.context("list the tokens")?;
    Ok(listed.items.iter().filter_map(Record::from_secret).collect())
}

async fn list(secrets: &Api<Secret>, pki: &Pki, format: &FormatArgs) -> Result<()> {
    let mut records = records(secrets).await?;
    records.retain(|record| record.is_current(pki, Timestamp::now()));
    if format.output.is_some() {
        let object = |record: &Record| json!({"id": record.id, "role": record.role.name(), "expires": record.expires, "description": record.description});
        say!("{:#}", records.iter().map(object).collect::<serde_json::Value>());
        return Ok(());
    }
    let mut rows = vec![["ID", "ROLE", "EXPIRES", "DESCRIPTION"].map(str::to_owned)];
    for record in records {
        let expires = record.expires.map_or("never".into(), |time| time.to_string());
        let description = record.description.replace(char::is_control, " ");
        rows.push([record.id, record.role.name().into(), expires, description]);
    }
    say!("{}", output::aligned(&rows).join("\n"));
    Ok(())
}

async fn revoke(secrets: &Api<Secret>, given: &str) -> Result<()> {
    let id = match join_token::id_of(given) {
        Some(id) => id,
        None if given.contains("::") => {
            bail!(
                "this is not a token of `skiff token create`; {} replaces the permanent ones",
                remedy!("server rotate-keys")
            )
        }
        None => given,
    };
    let is_known = records(secrets).await?.iter().any(|record| record.id == id);
    ensure!(
        is_known,
        "there is no token with the ID {id:?}; see {}",
        remedy!("token list")
    );
    let deleted = secrets
        .delete(&join_token::secret_name(id), &DeleteParams::default())
        .await;
    deleted.context("delete the token")?;
    say!("token {id} is revoked");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_does_not_outlive_its_ttl() {
        let now = Timestamp::from_millisecond(100_250).unwrap();
        let after = |seconds| expiry(now, SignedDuration::from_secs(seconds)).unwrap();
        assert_eq!(after(2), Timestamp::from_second(102).ok());
        assert_eq!(after(0), None);
    }
}
