//! No field of a PodSpec or a ServiceSpec is silently ignored: each is classified in `fields.txt`, and
//! behaves as it says there.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use serde_json::{Value, json};
use skiff_schema::openapi;

use crate::Part;

/// Copied whole into a PersistentVolumeClaim.
const COPIED: &str = "PersistentVolumeClaimTemplate";

/// The code that acts on pods and services, from this crate's directory. Validation is not part of it.
const ACTING: [&str; 11] = [
    "../api/src/registry",
    "../../node-agent/src",
    "../../node-agent/csi/src",
    "../../node-agent/pod/src",
    "../../node-agent/pull/src",
    "../../node-agent/spec/src",
    "../../node-agent/traffic/src",
    "../../node-agent/volume/src",
    "../controllers/src",
    "../api/src/admission",
    "src/kinds/pod/defaults.rs",
];

/// A field at one of the places where it can be set.
struct Place {
    /// `Pod` or `Service`.
    kind: &'static str,
    /// The name of the type that has the field, and the name of the field.
    key: (String, String),
    /// For example `spec.containers[0].tty`.
    path: String,
    schema: Value,
}

struct Schemas(BTreeMap<String, Value>);

impl Schemas {
    /// Loads the published schemas by the last part of their names.
    fn published() -> Self {
        let rows = [("Pod", "pods"), ("Service", "services")].map(|(kind, plural)| openapi::Row {
            group: "",
            version: "v1",
            kind,
            plural,
            namespaced: true,
            verbs: &["create", "get"],
            subresources: Vec::new(),
            custom: None,
        });
        let document: Value = serde_json::from_slice(&openapi::v3("", "v1", &rows)).unwrap();
        let all = document["components"]["schemas"].as_object().unwrap().iter();
        Self(
            all.map(|(name, schema)| (last_part(name).to_owned(), schema.clone()))
                .collect(),
        )
    }

    /// Lists the fields of the type `name`, and those below the fields that are honoured.
    fn walk(&self, kind: &'static str, name: &str, path: &str, classes: &Classes, found: &mut Vec<Place>) {
        for (field, schema) in self.0[name]["properties"].as_object().into_iter().flatten() {
            let key = (name.to_owned(), field.clone());
            let path = format!("{path}.{field}");
            let (inner, index) = schema.get("items").map_or((schema, ""), |items| (items, "[0]"));
            if let Some(inner) = type_name(inner).filter(|inner| *inner != COPIED)
                && classes.get(&key) == Some(&"honoured")
            {
                self.walk(kind, inner, &format!("{path}{index}"), classes, found);
            }
            let schema = schema.clone();
            found.push(Place {
                kind,
                key,
                path,
                schema,
            });
        }
    }

    /// Makes a value that sets everything in a schema.
    fn sample(&self, schema: &Value) -> Value {
        let schema = type_name(schema).map_or(schema, |name| &self.0[name]);
        match schema["type"].as_str() {
            Some("array") => json!([self.sample(&schema["items"])]),
            Some("object") => {
                let fields = schema["properties"].as_object().into_iter().flatten();
                Value::Object(
                    fields
                        .map(|(name, field)| (name.clone(), self.sample(field)))
                        .collect(),
                )
            }
            Some("boolean") => json!(true),
            Some("string") => json!("x"),
            _ => json!(1),
        }
    }
}

fn last_part(name: &str) -> &str {
    name.rsplit('.').next().unwrap()
}

fn type_name(schema: &Value) -> Option<&str> {
    schema["$ref"]
        .as_str()
        .or(schema["allOf"][0]["$ref"].as_str())
        .map(last_part)
}

type Classes = BTreeMap<(String, String), &'static str>;

fn classes() -> Classes {
    let mut classes = Classes::new();
    for line in include_str!("fields.txt")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let mut words = line.split(' ');
        let name = words.next().unwrap();
        let class = words.next().unwrap();
        assert!(matches!(class, "honoured" | "warned" | "refused"), "{line}");
        for field in words {
            assert_eq!(
                classes.insert((name.into(), field.into()), class),
                None,
                "{name}.{field}"
            );
        }
    }
    classes
}

fn places(schemas: &Schemas, classes: &Classes) -> Vec<Place> {
    let mut found = Vec::new();
    schemas.walk("Pod", "PodSpec", "spec", classes, &mut found);
    schemas.walk("Service", "ServiceSpec", "spec", classes, &mut found);
    found
}

/// Returns an object of `kind` with nothing but `value` at `path`.
fn with(kind: &str, path: &str, value: Value) -> Value {
    let mut object = path
        .rsplit('.')
        .fold(value, |value, step| match step.strip_suffix("[0]") {
            Some(list) => json!({list: [value]}),
            None => json!({step: value}),
        });
    object["apiVersion"] = json!("v1");
    object["kind"] = json!(kind);
    object
}

fn warnings(object: &Value) -> Vec<String> {
    super::row(object).warnings(Part::Main, object)
}

fn assert_names(messages: &[String], path: &str) {
    let prefix = format!("{path}: ");
    assert!(
        messages.iter().any(|text| text.starts_with(&prefix)),
        "nothing about {path} in {messages:?}"
    );
}

/// Collects the identifiers of the code at `path` outside of comments and tests, in lower case and without
/// underscores.
fn identifiers(path: &Path, found: &mut BTreeSet<String>) {
    if path.file_name().unwrap().to_string_lossy().contains("tests") {
        return;
    }
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            identifiers(&entry.unwrap().path(), found);
        }
        return;
    }
    let text = fs::read_to_string(path).unwrap();
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
    let code = code.filter(|line| !line.trim_start().starts_with("//"));
    let words = code.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    found.extend(words.map(|word| word.replace('_', "").to_lowercase()));
}

#[test]
fn every_field_is_classified() {
    let classes = classes();
    let fields: BTreeSet<_> = places(&Schemas::published(), &classes)
        .into_iter()
        .map(|place| place.key)
        .collect();
    let listed: BTreeSet<_> = classes.into_keys().collect();
    let differing: Vec<_> = fields.symmetric_difference(&listed).collect();
    assert!(
        differing.is_empty(),
        "only in the schema or only in fields.txt: {differing:?}"
    );
}

/// Searches the source text for the honoured fields. They belong to the types of `k8s-openapi` or to untyped
/// JSON, so neither the lint for unread fields nor a type can tell that no code reads one.
#[test]
fn every_field_behaves_as_classified_wherever_it_is_set() {
    let schemas = Schemas::published();
    let classes = classes();
    let mut used = BTreeSet::new();
    for path in ACTING {
        identifiers(&Path::new(env!("CARGO_MANIFEST_DIR")).join(path), &mut used);
    }
    let mut unused = BTreeSet::new();
    for Place {
        kind,
        key,
        path,
        schema,
    } in places(&schemas, &classes)
    {
        let object = || with(kind, &path, schemas.sample(&schema));
        match classes.get(&key).copied() {
            Some("warned") => assert_names(&warnings(&object()), &path),
            Some("refused") => {
                let mut errors = super::errors(object());
                errors.retain(|error| error.contains(": Forbidden: "));
                assert_names(&errors, &path);
            }
            // Only a necessary condition; the tests of each feature show what it does.
            _ => unused.extend((!used.contains(&key.1.to_lowercase())).then_some(key)),
        }
    }
    assert!(unused.is_empty(), "no code reads {unused:?}");
}

#[test]
fn unsupported_values_of_honoured_fields_are_warned_about() {
    for (kind, path, warned, quiet) in [
        (
            "Pod",
            "spec.volumes[0].hostPath.path",
            json!("/opt/cni/bin"),
            json!("/opt"),
        ),
        (
            "PersistentVolume",
            "spec",
            json!({"iscsi": {"lun": 0}}),
            json!({"nfs": {"path": "/"}}),
        ),
        (
            "Pod",
            "spec.volumes[0].projected.sources[0].podCertificate.keyType",
            json!("ECDSAP521"),
            json!("ED25519"),
        ),
        (
            "Pod",
            "spec.volumes[0].emptyDir.medium",
            json!("Tape"),
            json!("HugePages-2Mi"),
        ),
        (
            "Pod",
            "spec.securityContext.seLinuxOptions",
            json!({"level": "s0"}),
            json!({}),
        ),
        (
            "Pod",
            "spec.containers[0].ports[0]",
            json!({"protocol": "SCTP", "hostPort": 1}),
            json!({"protocol": "SCTP"}),
        ),
        ("Service", "spec.ports[0].protocol", json!("SCTP"), json!("UDP")),
        ("Service", "spec.externalName", json!("example.test"), json!("")),
        (
            "Service",
            "spec",
            json!({"clusterIP": "None", "sessionAffinity": "ClientIP"}),
            json!({"sessionAffinity": "ClientIP"}),
        ),
        (
            "Service",
            "metadata.annotations",
            json!({"service.kubernetes.io/topology-mode": "Auto"}),
            json!({}),
        ),
    ] {
        let found = warnings(&with(kind, path, warned));
        assert!(
            found.len() == 1 && found[0].starts_with(path),
            "{path}: {found:?}"
        );
        assert_eq!(warnings(&with(kind, path, quiet)), [""; 0], "{path}");
    }
}

#[test]
fn every_workload_warns_about_its_template() {
    for (kind, template) in [
        ("DaemonSet", "spec.template"),
        ("Deployment", "spec.template"),
        ("Job", "spec.template"),
        ("ReplicaSet", "spec.template"),
        ("ReplicationController", "spec.template"),
        ("StatefulSet", "spec.template"),
        ("CronJob", "spec.jobTemplate.spec.template"),
        ("PodTemplate", "template"),
    ] {
        let mut object = super::samples()
            .into_iter()
            .find(|sample| sample["kind"] == kind)
            .unwrap();
        let path = format!("{template}.spec.schedulingGroup");
        crate::value::set(&mut object, &path, json!({"podGroupName": "g"}));
        assert_names(&warnings(&object), &path);
    }
}

#[test]
fn env_files_are_in_empty_dirs_and_sub_paths_may_begin_with_dots() {
    let errors = |volume: Value| {
        let reference = json!({"volumeName": "v", "path": "./env", "key": "A"});
        let container = json!({"name": "c", "image": "i", "env": [{"name": "A", "valueFrom": {"fileKeyRef": reference}}],
            "volumeMounts": [{"name": "v", "mountPath": "v", "subPath": "..data/file"}]});
        let mut pod = with(
            "Pod",
            "spec",
            json!({"containers": [container], "volumes": [volume]}),
        );
        pod["metadata"] = json!({"name": "p", "namespace": "n"});
        super::errors(pod)
    };
    assert_eq!(errors(json!({"name": "v", "emptyDir": {}})), [""; 0]);
    let found = errors(json!({"name": "v", "hostPath": {"path": "/"}}));
    assert_names(
        &found,
        "spec.containers[0].env[0].valueFrom.fileKeyRef.volumeName",
    );
}
