//! Control-plane membership: `skiff server list` and `remove`, and the commands that revoke nodes and rotate
//! keys.

use anyhow::Result;
use hyper::Request;
use serde_json::{Value, json};
use skiff_support::remedy;

use super::administration::connect;
use crate::{
    args::{Format, FormatArgs},
    choice::Choice,
    executor,
    members::{PATH, ask, remove_through, send},
    paths::Paths,
};

/// Prints a line per member.
pub fn print(members: &Value) {
    crate::output::say!(
        "{:<4} {:<20} {:<24} {:<10} {:<32} VERSION",
        "ID",
        "NAME",
        "ADDRESS",
        "ROLE",
        "STATE"
    );
    for member in members.as_array().into_iter().flatten() {
        let text = |field: &str| member[field].as_str().unwrap_or_default().to_owned();
        let mut state = vec![
            if member["alive"] == true {
                "online"
            } else {
                "unreachable"
            }
            .to_owned(),
        ];
        if member["leader"] == true {
            state.push("leader".into());
        }
        if let Some(lag) = member["lag"].as_u64().filter(|lag| *lag > 0) {
            state.push(format!("{lag} entries behind"));
        }
        if member["removing"] == true {
            state.push("being removed".into());
        }
        crate::output::say!(
            "{:<4} {:<20} {:<24} {:<10} {:<32} {}",
            member["id"].to_string(),
            text("name"),
            text("address"),
            text("role"),
            state.join(", "),
            text("version")
        );
    }
}

/// `skiff server list`.
pub fn list(choice: &Choice, args: &FormatArgs) -> Result<()> {
    let answer = executor::runtime()?.block_on(async { ask(&connect(choice).await?.client()).await })?;
    match args.output {
        Some(Format::Json) => crate::output::say!("{:#}", answer["members"]),
        None => print(&answer["members"]),
    }
    Ok(())
}

/// `skiff server remove`.
pub fn remove(choice: &Choice, id: u64) -> Result<()> {
    executor::local_runtime()?.block_on(async { remove_through(&connect(choice).await?.client(), id).await })
}

/// `skiff server revoke-node`.
pub fn revoke_node(paths: &Paths, node: &str) -> Result<()> {
    let body = serde_json::to_vec(&json!({ "node": node }))?;
    send(paths, Request::post(format!("{PATH}/revoke")).body(body)?)?;
    crate::output::say!("revoked the certificate of node {node}");
    Ok(())
}

/// `skiff server rotate-secrets-key`.
pub fn rotate_secrets_key(paths: &Paths) -> Result<()> {
    let request = Request::post(format!("{PATH}/rotate-secrets-key")).body(Vec::new())?;
    let answer = send(paths, request)?;
    crate::output::say!("re-encrypted {} Secrets with a new key", answer["secrets"]);
    Ok(())
}

/// `skiff server rotate-keys`.
pub fn rotate_keys(paths: &Paths) -> Result<()> {
    let body = serde_json::to_vec(&Value::Null)?;
    send(paths, Request::post(format!("{PATH}/rotate-keys")).body(body)?)?;
    crate::output::say!(
        "the cluster has new keys; the previous ones stay valid until {}.\nBefore that, replace every copy of the kubeconfig ({}) and of the \
         join tokens ({})",
        remedy!("server rotate-keys --finish"),
        remedy!("kubeconfig"),
        remedy!("token")
    );
    Ok(())
}

/// `skiff server rotate-keys --finish`.
pub fn finish_key_rotation(paths: &Paths, force: bool) -> Result<()> {
    let body = serde_json::to_vec(&json!({ "force": force }))?;
    let request = Request::post(format!("{PATH}/rotate-keys/finish"));
    send(paths, request.body(body)?)?;
    crate::output::say!("key rotation finished; the previous keys are no longer valid");
    Ok(())
}
