//! `skiff volume adopt-backups` hands a namespace the backups that another namespace has left under its name.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use http::Method;
use serde_json::json;
use skiff_backup_repository::{Adoption, ForeignBackups, catalog::Listing};
use skiff_protocol::volume::{ADOPTED_BACKUPS, encode};
use skiff_support::remedy;

use super::{backups, connection::Connection};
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
    let found = BTreeSet::from_iter(listing.foreign.iter().map(|foreign| foreign.owner.clone()));
    let mut adoption = Adoption::of_namespace(&namespace);
    let mut wanted = BTreeSet::from_iter(args.from.iter().cloned());
    if wanted.is_empty() {
        backups::ensure_complete(&listing)?;
        ensure!(
            found.len() <= 1,
            "several namespaces have left backups under the name {name}; choose among them with --from: {}",
            Vec::from_iter(listing.foreign.iter().map(describe)).join("; ")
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
    for foreign in listing.foreign.iter().filter(|it| wanted.contains(&it.owner)) {
        say!("{}", describe(foreign));
    }
    if !args.yes {
        confirm_change(&format!("Let the users of namespace {name} read these backups?"))?;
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
