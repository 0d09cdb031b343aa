//! Checks the built-in provisioner's annotations on claims, and its parameters in classes. Only changed
//! values are checked, so that a stored object stays writable.

use jiff::Timestamp;
use serde_json::Value;
use skiff_formats::json::{entries, has, text};
use skiff_protocol::volume::{
    Action, BACKUP_KEEP, BACKUP_REPOSITORY, BACKUP_SCHEDULE, Choice, MAX_ABANDONED, REQUEST, RESTORE_FROM,
    Request, SETTING_KEYS, SNAPSHOT, STANDBY, STANDBY_NODE, Settings, VERIFY_SCHEDULE,
};
use skiff_resources::{
    kinds::{cron_job::Schedule, persistent_volume::class},
    local_volume::{PROVISIONER, backup_origin},
    validate::{Errors, Path, names},
};

use super::attributes::Attributes;
use crate::{
    status::Status,
    storage::{Storage, meta},
};

const ANNOTATIONS: &str = "metadata.annotations";
/// Keys, each with the setting that it needs.
const NEEDS: [(&str, &str); 5] = [
    (VERIFY_SCHEDULE, BACKUP_REPOSITORY),
    (BACKUP_SCHEDULE, BACKUP_REPOSITORY),
    (BACKUP_KEEP, BACKUP_REPOSITORY),
    (RESTORE_FROM, BACKUP_REPOSITORY),
    (STANDBY_NODE, STANDBY),
];

/// Refuses invalid values, and returns warnings about values without effect.
pub(super) fn check(attributes: &Attributes<'_>, object: &Value) -> Result<Vec<String>, Status> {
    let Attributes {
        storage,
        resource,
        old,
        ..
    } = *attributes;
    let is_claim = resource.is("", "persistentvolumeclaims");
    if !is_claim && !resource.is("storage.k8s.io", "storageclasses") {
        return Ok(Vec::new());
    }
    let old = old.unwrap_or(&Value::Null);
    let field = if is_claim { ANNOTATIONS } else { "parameters" };
    let mut errors = Errors::new();
    let mut warnings = Vec::new();
    for (key, value) in changed(object, old, field) {
        let effect = if SETTING_KEYS.contains(&key)
            || (is_claim && [REQUEST, SNAPSHOT, RESTORE_FROM].contains(&key))
        {
            let is_new_restore = key == RESTORE_FROM && old.is_null();
            let problem = match problem(object, key, value) {
                None if is_new_restore => why_not_restored(storage, object)?,
                problem => problem,
            };
            if let Some(problem) = problem {
                errors.invalid(&Path::root(field).key(key), value, &problem);
            }
            if is_on(value) {
                why_ignored(storage, object, is_claim, key)
            } else {
                None
            }
        } else {
            misspelt(key).map(|meant| format!("did you mean {meant}?"))
        };
        warnings.extend(effect.map(|why| format!("{field}[{key}]: has no effect: {why}")));
    }
    let misplaced =
        changed(object, old, ANNOTATIONS).filter(|(key, _)| !is_claim && SETTING_KEYS.contains(key));
    warnings.extend(
        misplaced.map(|(key, _)| format!("{ANNOTATIONS}[{key}]: has no effect: it belongs in parameters")),
    );
    match &errors.into_vec()[..] {
        [] => Ok(warnings),
        errors => Err(Status::invalid(resource, meta::name(object), errors)),
    }
}

fn changed<'a>(
    new: &'a Value,
    old: &'a Value,
    field: &'static str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let before = skiff_formats::json::get(old, field).unwrap_or(&Value::Null);
    entries(new, field)
        .filter(move |(key, value)| before[key] != **value)
        .filter_map(|(key, value)| Some((key, value.as_str()?)))
}

fn is_on(value: &str) -> bool {
    !matches!(value.trim(), "" | "off" | "false")
}

fn problem(object: &Value, key: &str, value: &str) -> Option<String> {
    match key {
        REQUEST => match serde_json::from_str(value).map(|request: Request| request.action) {
            Ok(Action::Choose { abandons, .. }) if abandons.len() > MAX_ABANDONED => {
                Some(format!("must give up at most {MAX_ABANDONED} copies"))
            }
            Ok(Action::Choose {
                choice:
                    Choice::Backup {
                        repository: Some(name),
                        ..
                    },
                ..
            }) if !names::dns1123_subdomain(&name).is_empty() => {
                Some("must have a valid repository name".into())
            }
            Ok(
                Action::Move(node)
                | Action::Recover { node: Some(node) }
                | Action::Choose {
                    choice: Choice::Copy { node, .. } | Choice::Backup { node: Some(node), .. },
                    ..
                },
            ) => (!names::dns1123_subdomain(&node).is_empty()).then(|| "must have a valid node name".into()),
            Ok(_) => None,
            Err(error) => Some(format!("must be a request of `skiff volume`: {error}")),
        },
        SNAPSHOT if value == "false" => None,
        SNAPSHOT if value != "true" => Some("must be true or false".into()),
        SNAPSHOT => (text(object, "spec.dataSource.kind") != "PersistentVolumeClaim")
            .then(|| "needs a claim as spec.dataSource".into()),
        RESTORE_FROM if has(object, "spec.dataSource") => {
            Some("cannot be combined with spec.dataSource".into())
        }
        RESTORE_FROM => backup_origin(value)
            .is_none()
            .then(|| "must be CLAIM or CLAIM@ID, for a claim of this namespace".into()),
        _ => match Settings::parse(&|asked| (asked == key).then_some(value)) {
            Err(error) => Some(format!("must be {}", error.expected)),
            Ok(settings) => match Schedule::new(
                &settings.backup_schedule.or(settings.verify_schedule)?,
                None,
                Timestamp::now(),
            ) {
                Err(error) => Some(error.to_string()),
                Ok(schedule) => schedule
                    .next_after(Timestamp::now())
                    .is_none()
                    .then(|| "has no future run".into()),
            },
        },
    }
}

/// Tells why a new claim would get a volume without the data of its backup.
fn why_not_restored(storage: &Storage, claim: &Value) -> Result<Option<String>, Status> {
    if !text(claim, "spec.volumeName").is_empty() {
        return Ok(Some("cannot be combined with spec.volumeName".into()));
    }
    super::volume_source::provisioner_mismatch(storage, claim)
}

fn why_ignored(storage: &Storage, object: &Value, is_claim: bool, key: &str) -> Option<String> {
    let volume = storage.peek("", "persistentvolumes", "", text(object, "spec.volumeName"));
    // An unreadable class costs only this warning.
    let stored = super::volumes::class_named(storage, class(object)).ok().flatten();
    let (provisioner, inherited) = match (&volume, &stored) {
        _ if !is_claim => (&object["provisioner"], &object["parameters"]),
        (Some(_), _) if matches!(key, SNAPSHOT | RESTORE_FROM) => {
            return Some("the claim already has a volume".into());
        }
        (Some(volume), _) => {
            let annotations = &volume["metadata"]["annotations"];
            (&annotations["pv.kubernetes.io/provisioned-by"], annotations)
        }
        (None, Some(class)) => (&class["provisioner"], &class["parameters"]),
        (None, None) => return None,
    };
    if provisioner != PROVISIONER {
        return Some(format!("the provisioner is not {PROVISIONER}"));
    }
    let (_, needed) = NEEDS.into_iter().find(|(dependent, _)| *dependent == key)?;
    let value = object["metadata"]["annotations"][needed]
        .as_str()
        .or(inherited[needed].as_str());
    (!value.is_some_and(is_on)).then(|| format!("{needed} is not set"))
}

/// Returns the known key that is most like an unknown one, if they share much of their beginnings and ends.
fn misspelt(key: &str) -> Option<&'static str> {
    let name = match key.split_once('/') {
        Some((domain, name)) => domain.starts_with("skiff.").then_some(name)?,
        None => key,
    };
    let likeness = |known: &str| {
        let known = known.trim_start_matches("skiff.dev/").bytes();
        let head = known.clone().zip(name.bytes()).take_while(|(a, b)| a == b);
        let tail = known.rev().zip(name.bytes().rev()).take_while(|(a, b)| a == b);
        head.count() + tail.count()
    };
    let best = SETTING_KEYS
        .into_iter()
        .chain([SNAPSHOT, RESTORE_FROM])
        .rev()
        .max_by_key(|known| likeness(known))?;
    let is_close = if name == key {
        best.strip_prefix("skiff.dev/") == Some(key)
    } else {
        likeness(best) >= 5
    };
    (is_close && best != key).then_some(best)
}
