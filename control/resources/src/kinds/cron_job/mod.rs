//! CronJob.

mod schedule;
mod syntax;
#[cfg(test)]
mod tests;

use serde_json::Value;

pub use schedule::{Schedule, time_zone};
pub use syntax::ScheduleError;

use super::{
    deployment::{CONTAINERS, IMAGES, SELECTOR},
    job,
};
use crate::{
    Column, Part, Strategy, age, meta,
    print::{self, AGE, NAME, column},
    validate::{
        Errors, Path, counter,
        meta::{self as metadata, Scope},
        names,
    },
    value::{flag, get, get_mut, list, make_object, set_default, set_default_text, text},
};

/// The longest name. A Job's name has 11 more characters, and must fit into a label value.
const MAX_NAME: usize = 52;

pub(crate) struct CronJob;

impl Strategy for CronJob {
    fn default(&self, object: &mut Value) {
        make_object(object, "spec.jobTemplate.metadata");
        make_object(object, "spec.jobTemplate.spec.template.spec");
        if let Some(spec) = get_mut(object, "spec") {
            set_default_text(spec, "concurrencyPolicy", "Allow");
            set_default(spec, "suspend", false);
            set_default(spec, "successfulJobsHistoryLimit", 3);
            set_default(spec, "failedJobsHistoryLimit", 1);
        }
        if let Some(spec) = get_mut(object, "spec.jobTemplate.spec") {
            job::default_nested(spec);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        meta::clear_status(object);
        meta::first_generation(object);
    }

    fn prepare_update(&self, part: Part, new: &mut Value, old: &Value) {
        meta::separate_status(part, new, old);
        meta::count_changes(new, old, &["spec"]);
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        validate(errors, object, &Value::Null);
    }

    fn check_update(&self, errors: &mut Errors, part: Part, new: &Value, old: &Value) {
        metadata::update(errors, new, old);
        if part == Part::Status {
            metadata::attachments(errors, &Path::root("metadata"), &new["metadata"]);
        } else {
            validate(errors, new, old);
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let nested = job::spec_warnings(&object["spec"]["jobTemplate"]).into_iter();
        let nested = nested.map(|warning| {
            if warning.starts_with("spec") {
                format!("spec.jobTemplate.{warning}")
            } else {
                warning
            }
        });
        job::name_warning(object).into_iter().chain(nested).collect()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            NAME,
            column("Schedule", "string", "The schedule in cron format."),
            column("Timezone", "string", "The time zone of the schedule."),
            column("Suspend", "boolean", "Whether new Jobs are held back."),
            column("Active", "integer", "Jobs that are running."),
            column(
                "Last Schedule",
                "string",
                "How long ago a Job was last scheduled.",
            ),
            AGE,
            CONTAINERS,
            IMAGES,
            SELECTOR,
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, now: i64) -> Vec<Value> {
        let last = match text(object, "status.lastScheduleTime") {
            "" => "<none>".to_owned(),
            time => age::since(time, now),
        };
        let mut cells = vec![
            text(object, "spec.schedule").into(),
            print::text_or(object, "spec.timeZone", "<none>"),
            if flag(object, "spec.suspend") {
                "True"
            } else {
                "False"
            }
            .into(),
            list(object, "status.active").len().into(),
            last.into(),
        ];
        cells.extend(job::wide_cells(&object["spec"]["jobTemplate"]));
        cells
    }
}

/// Validates a CronJob. `old` is null on create.
fn validate(errors: &mut Errors, object: &Value, old: &Value) {
    metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
    let path = Path::root("spec");
    let spec = &object["spec"];
    let at = path.field("schedule");
    match text(spec, "schedule") {
        "" => errors.required(&at, ""),
        schedule if schedule.contains("TZ") => {
            errors.invalid(
                &at,
                schedule,
                "cannot use TZ or CRON_TZ in schedule, use timeZone field instead",
            );
        }
        schedule => {
            if let Err(error) = syntax::parse(schedule) {
                errors.invalid(&at, schedule, &error.to_string());
            }
        }
    }
    counter(errors, &path, spec, "startingDeadlineSeconds");
    // An unchanged zone is accepted: another server can have known it.
    if let Some(zone) = spec["timeZone"]
        .as_str()
        .filter(|zone| old["spec"]["timeZone"] != *zone)
    {
        validate_time_zone(errors, &path.field("timeZone"), zone);
    }
    let policy = text(spec, "concurrencyPolicy");
    errors.one_of(
        &path.field("concurrencyPolicy"),
        policy,
        &["Allow", "Forbid", "Replace"],
    );
    let at = path.field("jobTemplate.spec");
    let job_spec = &spec["jobTemplate"]["spec"];
    job::validate::spec(errors, &at, job_spec);
    if let Some(selector) = get(job_spec, "selector") {
        errors.invalid(
            &at.field("selector"),
            selector.clone(),
            "`selector` will be auto-generated",
        );
    }
    if flag(job_spec, "manualSelector") {
        errors.not_supported_value(&at.field("manualSelector"), &true.into(), &["nil", "false"]);
    }
    counter(errors, &path, spec, "successfulJobsHistoryLimit");
    counter(errors, &path, spec, "failedJobsHistoryLimit");
    let name = text(object, "metadata.name");
    if name.len() > MAX_NAME {
        let detail = format!("must be no more than {MAX_NAME} characters");
        errors.invalid(&Path::root("metadata.name"), name, &detail);
    }
}

fn validate_time_zone(errors: &mut Errors, path: &Path<'_>, name: &str) {
    if name.is_empty() {
        errors.invalid(path, name, "timeZone must be nil or non-empty string");
    } else if name.eq_ignore_ascii_case("Local") {
        let detail = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        errors.invalid(path, name, detail);
    } else if let Err(error) = time_zone(name) {
        errors.invalid(path, name, &error.to_string());
    }
}
