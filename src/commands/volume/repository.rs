//! `skiff volume repository`: the Secrets that define backup repositories.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context as _, Result, bail, ensure};
use http::Method;
use serde_json::{Value, json};
use skiff_backup_repository::{Definition, SECRET_NAMESPACE, SECRET_PREFIX, key};
use skiff_formats::{json, text_file};
use skiff_support::remedy;

use super::connection::{Connection, code};
use crate::{
    args::{AddRepositoryArgs, RepositoryCommand},
    backup::read_s3_credentials,
    output::{aligned, confirm_change, printable, say},
};

const MAX_FILE_BYTES: u64 = 512 << 10;

pub async fn run(api: &Connection, command: &RepositoryCommand) -> Result<()> {
    match command {
        RepositoryCommand::Add(args) => add(api, args).await,
        RepositoryCommand::Init { name } => {
            let secret = secret(api, name).await?;
            let id = initialize(Definition::from_secret(&secret)?).await?;
            let patch = json!({"metadata": {"resourceVersion": secret["metadata"]["resourceVersion"]}, "stringData": {key::ID: id}});
            api.send(Method::PATCH, &path(name), &patch).await.map(drop)
        }
        RepositoryCommand::List => list(api).await,
        RepositoryCommand::Remove { name, yes } => {
            secret(api, name).await?;
            let question = format!(
                "Backups in {name} cannot be read without its password. Remove that from the cluster?"
            );
            if !yes {
                confirm_change(&question)?;
            }
            api.send(Method::DELETE, &path(name), &Value::Null).await?;
            say!("removed repository {name}; its backups stay");
            Ok(())
        }
    }
}

fn secrets() -> String {
    format!("/api/v1/namespaces/{SECRET_NAMESPACE}/secrets")
}

fn path(name: &str) -> String {
    format!("{}/{SECRET_PREFIX}{name}", secrets())
}

pub async fn secret(api: &Connection, name: &str) -> Result<Value> {
    api.get(&path(name))
        .await
        .with_context(|| format!("read repository {name}"))
}

async fn add(api: &Connection, args: &AddRepositoryArgs) -> Result<()> {
    let name = &args.name;
    ensure!(name != "off", "`off` turns backups off; choose another name");
    let read = |file: &Path| text_file::read(file, MAX_FILE_BYTES).with_context(|| format!("read {file:?}"));
    let password = read(&args.password_file)?.trim().to_owned();
    ensure!(
        password.lines().count() == 1,
        "{:?} must have the password as its only line",
        args.password_file
    );
    let mut data = BTreeMap::from([(key::LOCATION, args.location.clone()), (key::PASSWORD, password)]);
    match &args.s3_credentials_file {
        Some(file) => {
            let credentials = read_s3_credentials(file)?;
            data.extend([
                (key::ACCESS_KEY, credentials.key().into()),
                (key::SECRET_KEY, credentials.secret().into()),
            ]);
            data.extend(credentials.token().map(|token| (key::TOKEN, token.into())));
        }
        None => ensure!(
            !args.location.starts_with("s3:"),
            "a bucket needs --s3-credentials-file"
        ),
    }
    data.extend(args.s3_region.clone().map(|region| (key::REGION, region)));
    if let Some(file) = &args.s3_ca_file {
        data.insert(key::CA, read(file)?);
    }
    if !args.namespaces.is_empty() {
        data.insert(key::NAMESPACES, args.namespaces.join(","));
    }
    let definition = Definition::parse(data.clone())?;
    match secret(api, name).await {
        Ok(_) => bail!("repository {name} exists; to change it, remove it and add it again"),
        Err(error) if code(&error) != Some(404) => return Err(error),
        Err(_) => {}
    }
    data.insert(key::ID, initialize(definition).await?);
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": format!("{SECRET_PREFIX}{name}")}, "stringData": data});
    api.send(Method::POST, &secrets(), &secret).await?;
    say!("added it as {name}; keep its password outside the cluster");
    Ok(())
}

/// Opens or creates a repository from this machine, and returns its ID.
async fn initialize(mut definition: Definition) -> Result<String> {
    let work = move || {
        let verb = if definition.initialize()? {
            "created an empty"
        } else {
            "found a"
        };
        say!("{verb} repository in {}", definition.location);
        Ok(definition.id.unwrap_or_default())
    };
    tokio::task::spawn_blocking(work).await?
}

async fn list(api: &Connection) -> Result<()> {
    let mut rows = vec![["NAME", "NAMESPACES", "LOCATION"].map(String::from)];
    for secret in json::list(&api.get(&secrets()).await?, "items") {
        if let Some(name) = secret["metadata"]["name"]
            .as_str()
            .and_then(|name| name.strip_prefix(SECRET_PREFIX))
        {
            let (namespaces, location) = match Definition::from_secret(secret) {
                Ok(Definition { id: None, .. }) => (
                    "-".into(),
                    format!("unusable until {}", remedy!("volume repository init {name}")),
                ),
                Ok(found) => (
                    found.namespaces.map_or("*".into(), |names| names.join(",")),
                    found.location.to_string(),
                ),
                Err(error) => ("-".into(), format!("unusable: {error}")),
            };
            rows.push([name.into(), namespaces, printable(&location)]);
        }
    }
    say!("{}", aligned(&rows).join("\n"));
    Ok(())
}
