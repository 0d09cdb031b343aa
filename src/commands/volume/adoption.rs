//! `skiff volume adopt-backups` hands a namespace the backups and the volume directories that another
//! namespace has left under its name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};
use http::Method;
use serde_json::{Value, json};
use skiff_backup_repository::{Adoption, ForeignBackups, catalog::Listing};
use skiff_formats::json;
use skiff_protocol::volume::{ADOPTED_BACKUPS, INVENTORY, Orphan, Ownership, RESTORES, UNRECORDED, encode};
use skiff_support::remedy;
use skiff_volume_plan::gaps::Restores;

use super::{
    backups,
    connection::{Connection, code},
};
use crate::{
    args::AdoptBackupsArgs,
    output::{confirm_change, printable, say},
};

pub async fn run(api: &Connection, args: &AdoptBackupsArgs) -> Result<()> {
    let name = &args.name;
    let path = format!("/api/v1/namespaces/{name}");
    let namespace = api.get(&path).await;
    let namespace = namespace.with_context(|| format!("read namespace {name}"))?;
    let listing = backups::find(api, "", name, "").await?;
    let backups = listing.foreign.iter();
    let mut foreign = Vec::from_iter(backups.map(|foreign| (foreign.owner.clone(), describe(foreign))));
    foreign.extend(foreign_directories(api, name, &namespace).await?);
    let found = BTreeSet::from_iter(foreign.iter().map(|(owner, _)| owner.clone()));
    let mut adoption = Adoption::from_namespace(&namespace);
    let mut wanted = BTreeSet::from_iter(args.from.iter().cloned());
    if wanted.is_empty() {
        backups::ensure_complete(&listing)?;
        ensure!(
            found.len() <= 1,
            "several namespaces have left backups under the name {name}; choose among them with --from: {}",
            Vec::from_iter(foreign.iter().map(|(_, text)| text.as_str())).join("; ")
        );
        wanted.clone_from(&found);
    }
    wanted.retain(|owner| !adoption.from.contains(owner));
    if let Some(owner) = wanted.difference(&found).next() {
        backups::ensure_complete(&listing)?;
        anyhow::bail!(
            "no namespace with the UID {owner} has left backups under the name {name}; see {}",
            remedy!("volume backups -n {name}")
        );
    }
    if wanted.is_empty() {
        say!("namespace {name} has all the backups under its name; nothing changes");
        return Ok(());
    }
    for (_, text) in foreign.iter().filter(|(owner, _)| wanted.contains(owner)) {
        say!("{text}");
    }
    if !args.yes {
        confirm_change(&format!("Let the users of namespace {name} read this data?"))?;
    }
    adoption.from.extend(wanted);
    let record = encode(&adoption);
    let version = &namespace["metadata"]["resourceVersion"];
    let patch = json!({"metadata": {"resourceVersion": version, "annotations": {ADOPTED_BACKUPS: record}}});
    let patched = api.send(Method::PATCH, &path, &patch).await;
    let patched = patched.with_context(|| format!("write to namespace {name}"))?;
    // The API server discards the annotation of any other user.
    ensure!(
        patched["metadata"]["annotations"][ADOPTED_BACKUPS] == record,
        "only a cluster administrator can hand backups over"
    );
    say!("handed the backups over to namespace {name}");
    Ok(())
}

/// Describes the directories that nodes have of other namespaces of this name, by their UID.
async fn foreign_directories(
    api: &Connection,
    name: &str,
    namespace: &Value,
) -> Result<Vec<(String, String)>> {
    let nodes = match api.get("/api/v1/nodes").await {
        // Such a user is no administrator, and is told so if there are backups to hand over.
        Err(error) if code(&error) == Some(403) => return Ok(Vec::new()),
        listed => listed.context("list the nodes")?,
    };
    let system = api.get("/api/v1/namespaces/kube-system").await;
    let system = system.context("read namespace kube-system")?;
    let restores: Restores = match system["metadata"]["annotations"][RESTORES].as_str() {
        Some(text) => {
            serde_json::from_str(text).with_context(|| format!("parse the annotation {RESTORES}"))?
        }
        None => Restores::default(),
    };
    let ownership = Ownership::from_namespace(namespace);
    let mut claims = BTreeMap::<_, BTreeSet<_>>::new();
    for node in json::list(&nodes, "items") {
        let inventory = node["metadata"]["annotations"][INVENTORY].as_str();
        for orphan in inventory.unwrap_or_default().split(' ').filter_map(Orphan::parse) {
            // Only a directory from a period that a restore has undone can become a claim's volume.
            let gaps = restores.gaps_of(&orphan.claim);
            let revision = orphan
                .predecessor
                .succession
                .map(|succession| succession.revision);
            if let Some((namespace, claim)) = orphan.claim.split_once('/')
                && namespace == name
                && revision.is_some_and(|revision| gaps.iter().any(|gap| gap.contains(revision)))
                && !ownership.owns(&orphan, &gaps)
            {
                let owner = orphan.namespace_uid.as_deref().unwrap_or(UNRECORDED);
                claims
                    .entry(owner.to_owned())
                    .or_default()
                    .insert(claim.to_owned());
            }
        }
    }
    let describe = |(owner, claims): (String, BTreeSet<String>)| {
        let claims = Vec::from_iter(claims).join(", ");
        let text = format!("volume directories of namespace {name} (UID {owner}), for {claims}");
        (owner, printable(&text))
    };
    Ok(claims.into_iter().map(describe).collect())
}

fn describe(foreign: &ForeignBackups) -> String {
    let ForeignBackups {
        repository,
        namespace,
        owner,
        count,
        latest,
        claims,
    } = foreign;
    let noun = if *count == 1 { "backup" } else { "backups" };
    let mut text = format!(
        "{count} {noun} of namespace {namespace} (UID {owner}) in {repository}, the latest of {latest:.0}"
    );
    if !claims.is_empty() {
        text += &format!(", for {}", Vec::from_iter(claims.iter().cloned()).join(", "));
    }
    printable(&text)
}

/// Names the backups that a listing leaves out because they belong to other namespaces.
pub fn note_foreign(listing: &Listing) {
    for foreign in &listing.foreign {
        let name = printable(&foreign.namespace);
        eprintln!(
            "skiff: left out {}. That is an earlier namespace, or one of another cluster; an administrator can hand its \
             backups over with {}",
            describe(foreign),
            remedy!("volume adopt-backups {name}")
        );
    }
}
