//! Control-plane membership: `skiff server list` and `remove`, and the commands that revoke nodes and rotate
//! keys.

use anyhow::Result;
use serde_json::{Value, json};
use skiff_formats::json::{flag, list as items, text};
use skiff_support::remedy;

use super::administration::connect;
use crate::{
    args::{Format, FormatArgs},
    choice::Choice,
    executor,
    members::{ask, remove_through, request},
    output::say,
    paths::Paths,
};

/// Prints a line per member.
pub fn print(members: &Value) {
    let print_row = |[id, name, address, role, state, version]: [&str; 6]| {
        say!("{id:<4} {name:<20} {address:<24} {role:<10} {state:<32} {version}");
    };
    print_row(["ID", "NAME", "ADDRESS", "ROLE", "STATE", "VERSION"]);
    for member in items(members, "") {
        let is_alive = flag(member, "alive");
        let mut state = vec![if is_alive { "online" } else { "unreachable" }.to_owned()];
        if flag(member, "leader") {
            state.push("leader".into());
        }
        if let Some(lag) = member["lag"].as_u64().filter(|lag| *lag > 0) {
            state.push(format!("{lag} entries behind"));
        }
        if flag(member, "removing") {
            state.push("being removed".into());
        }
        let id = member["id"].to_string();
        let [name, address, role, version] =
            ["name", "address", "role", "version"].map(|field| text(member, field));
        print_row([&id, name, address, role, &state.join(", "), version]);
    }
}

/// `skiff server list`.
pub fn list(choice: &Choice, args: &FormatArgs) -> Result<()> {
    let answer = executor::runtime()?.block_on(async { ask(&connect(choice).await?.client()).await })?;
    match args.output {
        Some(Format::Json) => say!("{:#}", answer["members"]),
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
    request(paths, "revoke", &json!({ "node": node }))?;
    say!("revoked the certificate of node {node}");
    Ok(())
}

/// `skiff server rotate-secrets-key`.
pub fn rotate_secrets_key(paths: &Paths) -> Result<()> {
    let answer = request(paths, "rotate-secrets-key", &Value::Null)?;
    say!("re-encrypted {} Secrets with a new key", answer["secrets"]);
    Ok(())
}

/// `skiff server rotate-keys`.
pub fn rotate_keys(paths: &Paths) -> Result<()> {
    request(paths, "rotate-keys", &Value::Null)?;
    say!(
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
    request(paths, "rotate-keys/finish", &json!({ "force": force }))?;
    say!("key rotation finished; the previous keys are no longer valid");
    Ok(())
}
