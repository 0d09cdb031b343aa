//! `skiff token`: prints the permanent join tokens, and creates, lists and revokes expiring ones.

use anyhow::{Context as _, Result, bail, ensure};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use kube::{
    Api,
    api::{DeleteParams, ListParams, PostParams},
};
use serde_json::json;
use skiff_control::pki::join_token::{self, Record, Role};
use skiff_support::remedy;

use super::administration::{self, JoinInfo, NewToken, Query, TokenRequest};
use crate::{
    args::{FormatArgs, TokenAction, TokenArgs, TokenKind},
    choice::Choice,
    executor,
    output::{self, say},
};

pub fn run(choice: &Choice, args: &TokenArgs) -> Result<()> {
    let has_keys = choice.server_paths().is_none_or(|paths| paths.ca_key().exists());
    let is_waiting = !choice.is_api_only() && crate::server_state::is_waiting(&choice.paths);
    ensure!(
        has_keys && !(is_waiting && choice.paths.is_node_only()),
        "no server has been started here yet (start one with {})",
        crate::advice::start(&choice.paths)
    );
    executor::runtime()?.block_on(async {
        match &args.action {
            None => print_permanent(choice, &args.kind).await,
            Some(action) => manage(choice, action).await,
        }
    })
}

async fn print_permanent(choice: &Choice, kind: &TokenKind) -> Result<()> {
    let query = Query::PermanentToken(role(kind));
    let (info, token): (JoinInfo, String) =
        match (administration::connect(choice).await, choice.server_paths()) {
            (Ok(servers), _) => administration::ask(choice, &servers.client(), &query).await?,
            // A restored cluster has its keys before it has a kubeconfig.
            (Err(_), Some(paths)) => administration::ask_offline(paths, &query)?,
            (Err(error), None) => return Err(error),
        };
    say!("{}{token}", prefix(choice, &info, kind)?);
    Ok(())
}

async fn manage(choice: &Choice, action: &TokenAction) -> Result<()> {
    let client = administration::connect(choice).await?.client();
    let info: JoinInfo = administration::ask(choice, &client, &Query::Join).await?;
    let secrets = Api::namespaced(client.clone(), join_token::NAMESPACE);
    match action {
        TokenAction::Create {
            kind,
            ttl,
            description,
        } => {
            let prefix = prefix(choice, &info, kind)?;
            let request = TokenRequest {
                expires: expiry(info.now, *ttl)?,
                description: description.clone(),
            };
            delete_ended(&secrets, &info).await?;
            let query = Query::NewToken(role(kind), request);
            let NewToken { token, secret } = administration::ask(choice, &client, &query).await?;
            let stored = secrets.create(&PostParams::default(), &secret).await;
            stored.context("store the token")?;
            say!("{prefix}{token}");
            Ok(())
        }
        TokenAction::List(format) => list(&secrets, &info, format).await,
        TokenAction::Revoke { token } => revoke(&secrets, token.trim()).await,
    }
}

/// Fails if no machine could join with a token, because the cluster is closed to the network.
fn require_open(choice: &Choice, info: &JoinInfo) -> Result<()> {
    if !info.is_closed {
        return Ok(());
    }
    let remedy = match choice.server_paths().map(crate::systemd::installed) {
        None => "its server with --lan".to_owned(),
        Some(units) if units.is_empty() => format!("{} and then {}", remedy!("down"), remedy!("up --lan")),
        Some(units) if units.contains(&crate::systemd::units::AGENT) => {
            remedy!("install server --lan").to_string()
        }
        Some(_) => remedy!("install server --lan --no-node").to_string(),
    };
    bail!("this cluster listens only on loopback, so no other machine can join it; to open it, run {remedy}")
}

fn role(kind: &TokenKind) -> Role {
    if kind.server { Role::Server } else { Role::Agent }
}

/// Returns the join command up to the token, if it was asked for. Fails if no machine can join.
fn prefix(choice: &Choice, info: &JoinInfo, kind: &TokenKind) -> Result<String> {
    require_open(choice, info)?;
    if !kind.print_join_command {
        return Ok(String::new());
    }
    ensure!(
        !info.has_local_nodes,
        "other machines cannot join a cluster of several nodes on one machine: use {}",
        remedy!("node add")
    );
    let address = info.address;
    let address = address.context("the server's address is unknown, because it is not running")?;
    ensure!(
        !address.ip().is_loopback(),
        "the server advertises {}, which other machines cannot reach; start it with --advertise ADDRESS",
        address.ip()
    );
    let url = output::shell_word(&format!("https://{address}"));
    Ok(format!(
        "skiff install {} --join {url} --token ",
        role(kind).name()
    ))
}

/// Deletes the tokens that have expired, or that a rotation of the keys has ended.
async fn delete_ended(secrets: &Api<Secret>, info: &JoinInfo) -> Result<()> {
    let all = records(secrets).await?;
    for ended in all
        .iter()
        .filter(|record| !record.is_current(&info.pin, info.now))
    {
        // The next `create` tries again.
        let _ = secrets
            .delete(&join_token::secret_name(&ended.id), &DeleteParams::default())
            .await;
    }
    Ok(())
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

async fn list(secrets: &Api<Secret>, info: &JoinInfo, format: &FormatArgs) -> Result<()> {
    let mut records = records(secrets).await?;
    records.retain(|record| record.is_current(&info.pin, info.now));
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
