//! Event, in two shapes: core/v1 (stored) and events.k8s.io/v1.

use serde_json::{Map, Value};

use crate::{
    Column, Part, Strategy, age,
    print::{NAME, column, wide},
    validate::{
        Errors, Path,
        meta::{self as metadata, Scope},
        names,
    },
    value::{get, int, set_default, text},
};

/// Events of both groups; stored in the shape of core/v1.
pub(crate) struct Event {
    /// Whether this row is events.k8s.io/v1.
    pub(crate) modern: bool,
}

/// Fields that changed their names from core/v1 to events.k8s.io/v1.
const RENAMED: [(&str, &str); 7] = [
    ("involvedObject", "regarding"),
    ("message", "note"),
    ("reportingComponent", "reportingController"),
    ("source", "deprecatedSource"),
    ("firstTimestamp", "deprecatedFirstTimestamp"),
    ("lastTimestamp", "deprecatedLastTimestamp"),
    ("count", "deprecatedCount"),
];

fn rename(event: &mut Map<String, Value>, from: &str, to: &str) {
    if let Some(value) = event.remove(from) {
        event.insert(to.to_owned(), value);
    }
}

/// Turns an events.k8s.io/v1 Event into the shape of core/v1.
pub fn to_core(event: &mut Value) {
    if let Some(map) = event.as_object_mut() {
        map.insert("apiVersion".to_owned(), "v1".into());
        for (core, modern) in RENAMED {
            rename(map, modern, core);
        }
    }
}

/// Turns a core/v1 Event into the shape of events.k8s.io/v1.
pub fn from_core(event: &mut Value) {
    if let Some(map) = event.as_object_mut() {
        map.insert("apiVersion".to_owned(), "events.k8s.io/v1".into());
        for (core, modern) in RENAMED {
            rename(map, core, modern);
        }
        // Only the core version shows the `reporting*` fields when they are empty.
        map.retain(|field, value| !field.starts_with("reporting") || value != "");
    }
}

impl Event {
    /// Validates the metadata. A core/v1 Event is named after its object, which may have any name.
    fn validate_metadata(&self, errors: &mut Errors, object: &Value) {
        if self.modern {
            metadata::object(errors, object, Scope::Namespaced, names::dns1123_subdomain);
        } else {
            metadata::extension_object(errors, object, Scope::Namespaced, names::path_segment);
        }
    }
}

impl Strategy for Event {
    fn to_storage(&self, object: &mut Value) {
        if self.modern {
            to_core(object);
        }
    }

    fn from_storage(&self, object: &mut Value) {
        if self.modern {
            from_core(object);
        }
    }

    fn is_storage_form(&self) -> bool {
        !self.modern
    }

    fn default(&self, object: &mut Value) {
        for field in ["reportingComponent", "reportingInstance"] {
            set_default(object, field, "");
        }
    }

    fn check_create(&self, errors: &mut Errors, object: &Value) {
        self.validate_metadata(errors, object);
        validate_involved_object(errors, object);
        details(errors, object, self.modern);
        if self.modern {
            validate_events_v1(errors, object);
        }
    }

    fn check_update(&self, errors: &mut Errors, _part: Part, new: &Value, old: &Value) {
        self.validate_metadata(errors, new);
        metadata::update(errors, new, old);
        validate_involved_object(errors, new);
        details(errors, new, self.modern);
        if self.modern {
            // Only the series of an events.k8s.io/v1 Event may change.
            for field in [
                "involvedObject",
                "reason",
                "action",
                "related",
                "message",
                "type",
                "eventTime",
                "reportingComponent",
                "reportingInstance",
                "source",
                "firstTimestamp",
                "lastTimestamp",
                "count",
            ] {
                let shown = if field == "reportingComponent" {
                    "reportingController"
                } else {
                    field
                };
                errors.immutable(&Path::root(shown), get(new, field), get(old, field));
            }
            series(errors, new);
        }
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        // Read from either shape; the selectable names are those of core/v1, and of `regarding` in the other
        // group.
        let at = |core: &str| {
            let modern = RENAMED
                .iter()
                .find_map(|(old, new)| core.strip_prefix(old).map(|rest| format!("{new}{rest}")));
            let value = match text(object, core) {
                "" => modern.map_or("", |m| text(object, &m)),
                value => value,
            };
            value.to_owned()
        };
        if let Some(rest) = path
            .strip_prefix("involvedObject.")
            .or_else(|| path.strip_prefix("regarding."))
        {
            let known = matches!(
                rest,
                "kind" | "namespace" | "name" | "uid" | "apiVersion" | "resourceVersion" | "fieldPath"
            );
            return known.then(|| at(&format!("involvedObject.{rest}")));
        }
        match path {
            "reason" | "type" => Some(text(object, path).to_owned()),
            "reportingComponent" | "reportingController" => Some(at("reportingComponent")),
            "source" => {
                let source = at("source.component");
                Some(if source.is_empty() {
                    at("reportingComponent")
                } else {
                    source
                })
            }
            _ => None,
        }
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("Last Seen", "string", "When this was last observed."),
            column("Type", "string", "Normal or Warning."),
            column("Reason", "string", "Why, in one word."),
            column("Object", "string", "What it is about."),
            wide("Subobject", "string", "The part of the object."),
            wide("Source", "string", "Who reports it."),
            column("Message", "string", "What happened."),
            wide("First Seen", "string", "When this was first observed."),
            wide("Count", "string", "How often it was observed."),
            Column { priority: 1, ..NAME },
        ];
        COLUMNS
    }

    fn own_cells(&self, object: &Value, now: i64) -> Vec<Value> {
        let mut converted;
        let object = if self.modern && object.get("regarding").is_some() {
            converted = object.clone();
            to_core(&mut converted);
            &converted
        } else {
            object
        };
        let since = |path: &str| age::since(text(object, path), now);
        let first = match text(object, "firstTimestamp") {
            "" => since("eventTime"),
            _ => since("firstTimestamp"),
        };
        let mut last = match text(object, "lastTimestamp") {
            "" => first.clone(),
            _ => since("lastTimestamp"),
        };
        let mut count = int(object, "count").unwrap_or_default();
        if let Some(series) = get(object, "series") {
            last = age::since(text(series, "lastObservedTime"), now);
            count = int(series, "count").unwrap_or_default();
        } else if count == 0 {
            count = 1;
        }
        let kind = text(object, "involvedObject.kind").to_lowercase();
        let about = match text(object, "involvedObject.name") {
            "" => kind,
            name => format!("{kind}/{name}"),
        };
        vec![
            last.into(),
            text(object, "type").into(),
            text(object, "reason").into(),
            about.into(),
            text(object, "involvedObject.fieldPath").into(),
            source(object).into(),
            text(object, "message").trim().into(),
            first.into(),
            count.into(),
        ]
    }
}

/// `component, host`; events of the newer kind name a controller and its instance instead.
fn source(event: &Value) -> String {
    let pick = |old: &str, new: &str| match text(event, old) {
        "" => text(event, new).to_owned(),
        value => value.to_owned(),
    };
    let component = pick("source.component", "reportingComponent");
    match pick("source.host", "reportingInstance") {
        host if host.is_empty() => component,
        host => format!("{component}, {host}"),
    }
}

/// Requires the involved object to be in the event's namespace; events of cluster-scoped objects are in
/// `default` or `kube-system`. An event with `eventTime` may refer to another namespace.
fn validate_involved_object(errors: &mut Errors, event: &Value) {
    let own = text(event, "metadata.namespace");
    let theirs = text(event, "involvedObject.namespace");
    let path = Path::root("involvedObject.namespace");
    if theirs.is_empty() {
        if !matches!(own, "default" | "kube-system") {
            errors.invalid(&path, theirs, "does not match event.namespace");
        }
    } else if own != theirs && get(event, "eventTime").is_none() {
        errors.invalid(&path, theirs, "does not match event.namespace");
    }
}

/// Validates a new events.k8s.io/v1 Event, with the field names of that version.
fn validate_events_v1(errors: &mut Errors, event: &Value) {
    if get(event, "eventTime").is_none() {
        errors.required(&Path::root("eventTime"), "");
    }
    series(errors, event);
    let kind = text(event, "type");
    if !matches!(kind, "Normal" | "Warning") {
        errors.invalid(
            &Path::root("type"),
            kind,
            "has invalid value: should be Normal or Warning",
        );
    }
    for field in ["firstTimestamp", "lastTimestamp"] {
        if get(event, field).is_some() {
            errors.invalid(&Path::root(field), text(event, field), "needs to be unset");
        }
    }
    if int(event, "count").unwrap_or_default() != 0 {
        errors.invalid(
            &Path::root("count"),
            int(event, "count").unwrap_or_default(),
            "needs to be unset",
        );
    }
    for field in ["source.component", "source.host"] {
        if !text(event, field).is_empty() {
            errors.invalid(&Path::root("source"), text(event, field), "needs to be unset");
        }
    }
}

/// Validates the fields that an Event with an `eventTime` needs.
fn details(errors: &mut Errors, event: &Value, is_modern: bool) {
    if get(event, "eventTime").is_none() {
        return;
    }
    let component = text(event, "reportingComponent");
    let at = Path::root(if is_modern {
        "reportingController"
    } else {
        "reportingComponent"
    });
    if component.is_empty() {
        errors.required(&at, "");
    }
    errors.invalid_each(&at, component, names::qualified_name(component));
    for (field, max) in [
        ("reportingInstance", 128),
        ("action", 128),
        ("reason", 128),
        ("message", 1024),
    ] {
        match text(event, field) {
            "" if field != "message" => errors.required(&Path::root(field), ""),
            value if value.len() > max => errors.invalid(
                &Path::root(field),
                "",
                &format!("can have at most {max} characters"),
            ),
            _ => {}
        }
    }
}

fn series(errors: &mut Errors, event: &Value) {
    let Some(series) = get(event, "series") else {
        return;
    };
    if int(series, "count") < Some(2) {
        errors.invalid(&Path::root("series.count"), "", "should be at least 2");
    }
    crate::validate::required_text(errors, &Path::root("series"), series, "lastObservedTime");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_an_event_with_event_time_may_be_about_another_namespace() {
        let strategy = Event { modern: false };
        let mut event =
            json!({"metadata": {"name": "e", "namespace": "a"}, "involvedObject": {"namespace": "b"}});
        assert_eq!(strategy.validate(&event).len(), 1);
        event["eventTime"] = json!("2026-01-01T00:00:00.000000Z");
        for field in ["reportingComponent", "reportingInstance", "action", "reason"] {
            event[field] = json!("a");
        }
        assert_eq!(strategy.validate(&event), []);
    }
}
