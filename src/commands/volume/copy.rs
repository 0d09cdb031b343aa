//! `skiff volume snapshot` and `clone`.

use anyhow::{Result, bail, ensure};
use serde_json::json;
use skiff_protocol::volume::{MAX_PAUSE, QUIESCE, Quiesce, SNAPSHOT, Settings};
use skiff_volume_plan::summary::{Activity, SELECTED_NODE};

use super::{claim::Claim, class, connection::Connection, fill, inheritance};
use crate::{
    args::CopyArgs,
    output::{printable, say},
};

/// Whether the new claim is a read-only snapshot or a writable clone.
#[derive(PartialEq)]
pub enum Kind {
    Snapshot,
    Clone,
}

/// Creates a claim from a source claim, on the source's node.
pub async fn run(api: &Connection, args: &CopyArgs, kind: Kind) -> Result<()> {
    let is_snapshot = kind == Kind::Snapshot;
    let mut annotations = json!({});
    for (key, value) in [(QUIESCE, &args.quiesce), (MAX_PAUSE, &args.max_pause)] {
        if let Some(value) = value {
            annotations[key] = json!(value);
        }
    }
    if let Err(invalid) = Settings::parse(&|key| annotations[key].as_str()) {
        bail!(
            "{} must be {}",
            invalid.key.replace("skiff.dev/", "--"),
            invalid.expected
        );
    }
    let source = Claim::find_bound(api, &args.source.claim).await?;
    let (namespace, name) = args
        .name
        .split_once('/')
        .unwrap_or((source.namespace(), &args.name));
    ensure!(
        namespace == source.namespace(),
        "a copy of {source} must be in the same namespace"
    );
    if let Some(activity) = Activity::from_status(&source.status) {
        bail!("{source} is {activity}; wait until that has ended");
    }
    source.check_data()?;
    // The node cannot tell the default method from none, and would use the source's.
    ensure!(
        args.quiesce.as_deref() != Some("freeze")
            || source.status.placement.settings.quiesce == Quiesce::Freeze,
        "--quiesce freeze cannot override the {QUIESCE} of {source}; change that setting"
    );
    let mut inherited = inheritance::pass_on(api, &source, name, &mut annotations).await?;
    if is_snapshot {
        annotations[SNAPSHOT] = json!("true");
        inherited.clear();
    } else if !source.status.owner.is_empty() {
        annotations[SELECTED_NODE] = json!(source.status.owner);
    }
    inheritance::apply(&mut annotations, &inherited);
    let mut spec = fill::spec_like(&source);
    spec["storageClassName"] = class::for_copy(api, &source).await?;
    spec["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": source.name()});
    let mut claim = fill::create(api, namespace, name, annotations, spec).await?;
    let kind = if is_snapshot { "snapshot" } else { "clone" };
    if !is_snapshot && source.status.owner.is_empty() {
        say!(
            "ordered clone {claim}; it is filled for its first pod, because {source} does not name its node"
        );
    } else if args.source.no_wait {
        say!("ordered {kind} {claim} of {source}");
    } else {
        fill::complete(api, &mut claim).await?;
        let node = &claim.status.owner;
        let pause = match claim.status.owner_report().and_then(|report| report.pause_millis) {
            Some(millis) => format!("; writers were paused for {millis} ms"),
            None => String::new(),
        };
        say!("created {kind} {claim} of {source} on {}{pause}", printable(node));
    }
    inheritance::report(&claim, &inherited);
    if !is_snapshot && source.status.placement.is_snapshot && inherited.is_empty() {
        eprintln!(
            "skiff: {claim} has only the settings of its class; annotate it for a standby copy or backups"
        );
    }
    Ok(())
}
