//! Volume claims: their usage, copies and backups.

use std::{cell::RefCell, collections::HashMap, time::Duration};

use jiff::Timestamp;
use maud::{Html, html};
use serde_json::Value;
use skiff_objects::Conditions as _;
use skiff_volume_plan::{
    inventory::{Inventory, Sight},
    summary::{Summary, age, claim_status},
};

use super::{
    Context,
    table::{Table, by_amount, newest_first},
    widgets::{self, fact},
};
use crate::{
    api::{CLAIMS, NODES, VOLUMES},
    format,
    object::{Object as _, Tone, printed},
};

const USAGE_POLL: Duration = Duration::from_secs(10);

/// The used bytes of claims by `namespace/name`, as one node reports them.
type UsedBytes = HashMap<String, Option<f64>>;

/// The reports of the nodes by name, each of which one rendering reads only once.
#[derive(Default)]
pub struct VolumeUsage(RefCell<HashMap<String, UsedBytes>>);

fn used_bytes(cx: &Context, node: &str) -> UsedBytes {
    let mut used = UsedBytes::new();
    // A tenant can write any name into the status, so only a real node is asked.
    if !cx.nodes().data.get("", node).is_some_and(|node| node.is_ready()) {
        return used;
    }
    let stats = cx.document(
        &format!("{}/proxy/stats/summary", NODES.object("", node)),
        USAGE_POLL,
    );
    if stats.failure.is_some() {
        return used;
    }
    for volume in stats
        .data
        .items("pods")
        .iter()
        .flat_map(|pod| pod.items("volume"))
    {
        let claim = [volume.text("pvcRef.namespace"), volume.text("pvcRef.name")].join("/");
        used.entry(claim).or_insert(volume["usedBytes"].as_f64());
    }
    used
}

pub struct Claim<'a> {
    object: &'a Value,
    summary: Summary,
    now: Timestamp,
}

impl<'a> Claim<'a> {
    pub fn new(object: &'a Value) -> Self {
        let now = Timestamp::now();
        Self {
            object,
            summary: Summary::new(
                &Inventory::new(&claim_status(object), Sight::Records),
                &object.key(),
                now,
            ),
            now,
        }
    }

    /// Returns the status that kubectl prints, followed by what only skiff knows.
    pub fn state(&self) -> (Tone, String) {
        let status = printed(&CLAIMS, self.object, "Status");
        match (&*status, self.summary.problems.first()) {
            ("Terminating", _) => (Tone::Idle, status),
            ("Lost", _) => (Tone::Bad, status),
            (_, Some(problem)) => (Tone::Warn, format!("{status}, {}", problem.reason)),
            ("Bound", _) if self.summary.is_snapshot => (Tone::Good, format!("{status}, Snapshot")),
            ("Bound", _) => (Tone::Good, status),
            _ => (Tone::Idle, status),
        }
    }

    fn node(&self) -> &str {
        self.summary.node.as_deref().unwrap_or_default()
    }

    /// Returns the used bytes as measured by the claim's node, which measures only while a pod uses the
    /// volume.
    fn used(&self, cx: &Context) -> Option<f64> {
        let mut reports = cx.volume_usage.0.borrow_mut();
        let report = reports
            .entry(self.node().into())
            .or_insert_with_key(|node| used_bytes(cx, node));
        *report.get(&self.object.key())?
    }

    fn usage(&self, cx: &Context) -> Html {
        let capacity = self.object.quantity("status.capacity.storage");
        match self.used(cx) {
            Some(used) => widgets::gauge(used, capacity, format::bytes),
            None => html! { @if capacity > 0.0 { span.muted { "– of " (format::bytes(capacity)) } } },
        }
    }

    fn copies(&self, cx: &Context) -> Html {
        html! {
            (cx.link(&NODES, "", self.node()))
            @for standby in &self.summary.standbys { div {
                (cx.link(&NODES, "", &standby.node))
                span.muted { " standby, " @if let Some(time) = standby.time { (age(time, self.now)) " old" } @else { "incomplete" } }
            } }
            @if let Some(activity) = &self.summary.activity { div { span.gauge {
                (activity.to_string())
                @if activity.total_bytes > 0 {
                    @let share = (activity.bytes as f64 / activity.total_bytes as f64).min(1.0);
                    (widgets::bar(Tone::Idle, share, 1.0)) span.muted { (format::percent(share)) }
                }
            } } }
        }
    }

    fn backup_time(&self) -> Option<Timestamp> {
        self.summary.last_backup.as_ref().map(|backup| backup.time)
    }

    fn last_backup(&self) -> Html {
        html! { @if let Some(time) = self.backup_time() { span title=(time.to_string()) { (age(time, self.now)) " ago" } } @else { "–" } }
    }

    /// Returns the facts for the claim's page.
    pub fn facts(&self, cx: &Context) -> Html {
        let Self { object, summary, .. } = self;
        html! {
            (fact("Usage", self.usage(cx)))
            (fact("Copies", self.copies(cx)))
            (fact("Last backup", self.last_backup()))
            @if let Some(verified) = &summary.last_verified { (fact("Last verified", format!("{} ago", age(verified.time, self.now)))) }
            @if let Some(time) = summary.snapshot_time { (fact("Taken at", format!("{time:.0}"))) }
            @if let Some(millis) = summary.pause_millis { (fact("Last pause", format!("{millis} ms"))) }
            @if let Some(outcome) = &summary.last_outcome { (fact("Last outcome", cx.filtered(outcome, object))) }
            @if object.at("spec.dataSource").is_object() { (fact("Source", cx.link_reference(object.namespace(), object.at("spec.dataSource")))) }
            (fact("Volume", cx.link(&VOLUMES, "", object.text("spec.volumeName"))))
            (fact("Class", object.text("spec.storageClassName")))
            (fact("Volume mode", object.text("spec.volumeMode")))
            (fact("Access modes", html! { @for mode in object.items("spec.accessModes") { span.chip { (mode.as_str().unwrap_or_default()) } } }))
        }
    }
}

pub fn page(cx: &Context) -> Html {
    let objects = cx.list(&CLAIMS);
    let claims: Vec<_> = objects.data.iter().map(Claim::new).collect();
    let matches = |claim: &&Claim| {
        let object = claim.object;
        let fields = ["spec.storageClassName", "spec.volumeName"].map(|field| object.text(field).to_owned());
        cx.finds(object, || {
            [[claim.state().1, claim.node().into()], fields].concat()
        })
    };
    let table = Table::<&Claim>::new(cx, |claim| claim.object)
        .name(|claim| cx.link_to(&CLAIMS, claim.object))
        .when(cx.namespace.is_empty(), Table::namespace)
        .state("Status", Claim::state)
        .column(
            "Usage",
            |claim| by_amount(claim.used(cx)),
            |claim| claim.usage(cx),
        )
        .column(
            "Copies",
            |claim| (0, claim.node().into()),
            |claim| claim.copies(cx),
        )
        .column(
            "Last backup",
            |claim| newest_first(claim.backup_time()),
            Claim::last_backup,
        )
        .text("Class", |claim| claim.object.text("spec.storageClassName").into())
        .age();
    html! {
        (widgets::heading("Volume claims", "Usage, copies and backups"))
        section.card { (widgets::unavailable(&objects).unwrap_or_else(|| table.render(claims.iter().filter(matches).collect(), "volume claims"))) }
    }
}
