//! Job.

mod indexes;
mod policies;
mod status;
#[cfg(test)]
pub(super) mod tests;
mod update;
pub(super) mod validate;

use serde_json::Value;

pub use indexes::{Indexes, IndexesError};

use super::{
    deployment::{CONTAINERS, IMAGES, SELECTOR},
    pod,
};
use crate::{
    Column, Part, Strategy, age, meta,
    print::{self, AGE, NAME, column},
    validate::{Errors, meta as metadata, names},
    value::{
        entries, flag, get, get_mut, has, int, list_mut, make_object, remove, set, set_default,
        set_default_text, text,
    },
};

/// The label that a generated selector selects.
const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";

/// The labels added to the template of a Job without `manualSelector`, and the field that each takes its
/// value from.
const GENERATED_LABELS: [(&str, &str); 4] = [
    ("controller-uid", "metadata.uid"),
    ("job-name", "metadata.name"),
    (UID_LABEL, "metadata.uid"),
    ("batch.kubernetes.io/job-name", "metadata.name"),
];

pub(crate) struct Job;

impl Strategy for Job {
    fn default(&self, object: &mut Value) {
        make_object(object, "spec.template.spec");
        let Some(spec) = get_mut(object, "spec") else {
            return;
        };
        if !has(spec, "parallelism") {
            set_default(spec, "completions", 1);
            set_default(spec, "parallelism", 1);
        }
        let per_index = has(spec, "backoffLimitPerIndex");
        set_default(spec, "backoffLimit", if per_index { i32::MAX } else { 6 });
        set_default(spec, "completionMode", "NonIndexed");
        set_default(spec, "suspend", false);
        set_default(spec, "manualSelector", false);
        let replacement = if has(spec, "podFailurePolicy") {
            "Failed"
        } else {
            "TerminatingOrFailed"
        };
        set_default(spec, "podReplacementPolicy", replacement);
        default_nested(spec);
        // A new Job has no generated selector yet, and inherits its labels once they are generated.
        if flag(object, "spec.manualSelector")
            || entries(object, "spec.selector.matchLabels").next().is_some()
        {
            inherit_labels(object);
        }
    }

    fn tracked_form(&self, object: &Value) -> Option<Value> {
        (!has(object, "metadata.labels")).then(|| {
            let mut job = object.clone();
            inherit_labels(&mut job);
            job
        })
    }

    /// In Kubernetes a Job without labels shares its template's map, and so gets the generated labels, until
    /// a mutation copies it.
    fn mutating_form(&self, object: &Value) -> Option<Value> {
        self.tracked_form(object)
    }

    fn validating_form(&self, object: &Value) -> Option<Value> {
        let labels = &object["metadata"]["labels"];
        let is_generated = labels.as_object()?.len() == GENERATED_LABELS.len()
            && labels[UID_LABEL] == object["metadata"]["uid"];
        is_generated.then(|| {
            let mut job = object.clone();
            remove(&mut job, "metadata.labels");
            job
        })
    }

    fn prepare_create(&self, object: &mut Value) {
        if !flag(object, "spec.manualSelector") {
            drop_earlier_name(object);
            generate_selector(object);
        }
        inherit_labels(object);
        meta::clear_status(object);
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        inherit_labels(new);
        meta::separate_status(part, new, old);
        // A write to the status may bring no template, or one without labels, so the labels are inherited
        // again from the stored one.
        inherit_labels(new);
        meta::count_changes(new, old, &["spec"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate::job(errors, object);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        if part == Part::Status {
            metadata::status_update(errors, new, old);
            status::update(errors, new, old);
        } else {
            metadata::update(errors, new, old);
            validate::job(errors, new);
            update::spec(errors, new, old);
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        name_warning(object)
            .into_iter()
            .chain(spec_warnings(object))
            .collect()
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        (path == "status.successful").then(|| int(object, "status.succeeded").unwrap_or_default().to_string())
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Status", "string", "State of the Job."),
            column("Completions", "string", "Succeeded pods of those required."),
            column("Duration", "string", "Time from start to completion."),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, now: i64) -> Vec<Value> {
        let succeeded = int(object, "status.succeeded").unwrap_or_default();
        let completions = match (int(object, "spec.completions"), int(object, "spec.parallelism")) {
            (Some(completions), _) => format!("{succeeded}/{completions}"),
            (None, Some(parallelism @ 2..)) => format!("{succeeded}/1 of {parallelism}"),
            (None, _) => format!("{succeeded}/1"),
        };
        let end = age::parse(text(object, "status.completionTime")).unwrap_or(now);
        let duration = age::parse(text(object, "status.startTime")).map(|start| age::human(end - start));
        let mut cells = vec![
            state(object).into(),
            completions.into(),
            duration.unwrap_or_default().into(),
        ];
        cells.extend(wide_cells(object));
        cells
    }
}

/// Defaults the parts of a JobSpec that are also defaulted inside a CronJob.
pub(super) fn default_nested(spec: &mut Value) {
    for rule in list_mut(spec, "podFailurePolicy.rules") {
        for pattern in list_mut(rule, "onPodConditions") {
            set_default_text(pattern, "status", "True");
        }
    }
    pod::defaults::template(spec);
}

/// Gives a Job without labels those of its template.
fn inherit_labels(job: &mut Value) {
    let is_empty = |path| entries(job, path).next().is_none();
    if is_empty("metadata.labels") && !is_empty("spec.template.metadata.labels") {
        let labels = job["spec"]["template"]["metadata"]["labels"].clone();
        set(job, "metadata.labels", labels);
    }
}

/// Removes the labels of an earlier `prepare_create`. It runs again when a generated name is taken.
fn drop_earlier_name(job: &mut Value) {
    const LABELS: &str = "spec.template.metadata.labels";
    if !entries(job, LABELS).any(|(label, value)| label == UID_LABEL && *value == job["metadata"]["uid"]) {
        return;
    }
    if get(job, "metadata.labels") == get(job, LABELS) {
        remove(job, "metadata.labels");
    }
    if let Some(labels) = make_object(job, LABELS) {
        labels.retain(|label, _| GENERATED_LABELS.iter().all(|(generated, _)| generated != label));
    }
}

/// Adds the generated labels and selector. Conflicting values are kept for validation to report.
fn generate_selector(job: &mut Value) {
    let mut add = |to: &str, label: &str, from: &str| {
        let value = Value::from(text(job, from));
        if let Some(labels) = make_object(job, to) {
            labels.entry(label).or_insert(value);
        }
    };
    for (label, from) in GENERATED_LABELS {
        add("spec.template.metadata.labels", label, from);
    }
    add("spec.selector.matchLabels", UID_LABEL, "metadata.uid");
}

/// The Status column.
fn state(job: &Value) -> &'static str {
    let first = |types: &[&'static str]| types.iter().copied().find(|t| status::is_true(job, t));
    first(&["Complete", "Failed"])
        .or(has(job, "metadata.deletionTimestamp").then_some("Terminating"))
        .or_else(|| first(&["Suspended", "FailureTarget", "SuccessCriteriaMet"]))
        .unwrap_or("Running")
}

/// The Containers, Images and Selector cells of a Job or a job template.
pub(super) fn wide_cells(job: &Value) -> [Value; 3] {
    let (names, images) = print::containers(get(job, "spec.template.spec"));
    [names, images, print::label_selector(get(job, "spec.selector"))].map(Value::from)
}

/// Warns about a workload's name that is not a DNS label.
pub(super) fn name_warning(object: &Value) -> Option<String> {
    let problems = names::dns1123_label(text(object, "metadata.name"));
    (!problems.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended: [{}]",
            problems.join(" ")
        )
    })
}

/// Warnings about the spec of a Job or a job template. Each starts with the path of its field.
pub(super) fn spec_warnings(job: &Value) -> Vec<String> {
    let mut found = pod::warnings::template(job);
    if text(job, "spec.completionMode") == "Indexed"
        && int(job, "spec.completions") > Some(validate::MANY_INDEXES)
        && int(job, "spec.parallelism") > Some(validate::MAX_WITH_MANY_INDEXES)
    {
        found.push("spec: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail".into());
    }
    found
}
