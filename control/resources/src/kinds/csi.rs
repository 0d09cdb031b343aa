//! The objects of CSI drivers: CSIDriver, CSINode, CSIStorageCapacity, VolumeAttachment and
//! VolumeAttributesClass.

use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use super::{declared::DeclaredStrategy, persistent_volume, storage_class};
use crate::{
    print::{self, AGE, NAME, column},
    validate::{Errors, Path, counter, fields, labels, names, quantity, required_text, volume_source},
    value::{entries, flag, get, get_mut, has, int, list, set_default, text},
};

const SPEC: Path<'static> = Path::root("spec");

pub(crate) const DRIVER: DeclaredStrategy = DeclaredStrategy {
    name_rule: names::dns1123_subdomain,
    has_generation: true,
    starts_at_one: false,
    defaults: driver_defaults,
    validate: |errors, object, old| {
        driver(errors, &object["spec"]);
        if let Some(old) = old {
            let field = "spec.attachRequired";
            // Kubernetes misspells the field's path in this error.
            errors.immutable(
                &SPEC.field("attachedRequired"),
                get(object, field),
                get(old, field),
            );
        }
    },
    immutable: &["spec.volumeLifecycleModes"],
    columns: &[
        NAME,
        column(
            "AttachRequired",
            "boolean",
            "Whether volumes need an attach operation.",
        ),
        column(
            "PodInfoOnMount",
            "boolean",
            "Whether a mount gets the pod's details.",
        ),
        column(
            "StorageCapacity",
            "boolean",
            "Whether scheduling considers capacity.",
        ),
        column(
            "TokenRequests",
            "string",
            "Audiences of the tokens that the driver gets.",
        ),
        column(
            "RequiresRepublish",
            "boolean",
            "Whether volumes are published periodically.",
        ),
        column("Modes", "string", "The supported lifecycle modes."),
        AGE,
    ],
    cells: |object| {
        let spec = &object["spec"];
        vec![
            flag(spec, "attachRequired").into(),
            flag(spec, "podInfoOnMount").into(),
            flag(spec, "storageCapacity").into(),
            print::joined(list(spec, "tokenRequests"), "audience", "<unset>"),
            flag(spec, "requiresRepublish").into(),
            print::joined(list(spec, "volumeLifecycleModes"), "", "<none>"),
        ]
    },
    ..DeclaredStrategy::CLUSTER
};

pub(crate) const NODE: DeclaredStrategy = DeclaredStrategy {
    validate: |errors, object, old| {
        unchanged_drivers(errors, object, old.unwrap_or(&Value::Null));
        fields::unique(errors, &SPEC, &object["spec"], "drivers", "name");
        fields::each(errors, &SPEC, &object["spec"], "drivers", node_driver);
    },
    columns: &[
        NAME,
        column("Drivers", "integer", "The number of drivers on the node."),
        AGE,
    ],
    cells: |object| vec![list(object, "spec.drivers").len().into()],
    ..DeclaredStrategy::CLUSTER
};

pub(crate) const STORAGE_CAPACITY: DeclaredStrategy = DeclaredStrategy {
    validate: |errors, object, _| {
        labels::selector(errors, &Path::root("nodeTopology"), get(object, "nodeTopology"));
        fields::formatted(
            errors,
            &Path::root(""),
            object,
            "storageClassName",
            names::dns1123_subdomain,
        );
        if let Some(amount) = get(object, "capacity") {
            quantity::amount(errors, &Path::root("capacity"), amount);
        }
    },
    immutable: &["nodeTopology", "storageClassName"],
    columns: &[NAME, print::CREATED],
    ..DeclaredStrategy::NAMESPACED
};

pub(crate) const VOLUME_ATTACHMENT: DeclaredStrategy = DeclaredStrategy {
    status: Some(|errors, object| {
        for field in ["attachError", "detachError"] {
            fields::member(
                errors,
                &Path::root("status"),
                &object["status"],
                field,
                |errors, path, error| {
                    counter(errors, path, error, "errorCode");
                    fields::max_length(errors, path, error, "message", 1024);
                },
            );
        }
    }),
    validate: |errors, object, old| attachment(errors, &object["spec"], old.is_none()),
    immutable: &["spec"],
    columns: &[
        NAME,
        crate::Column {
            format: "name",
            ..column("Attacher", "string", "The driver that attaches the volume.")
        },
        column("PV", "string", "The PersistentVolume."),
        column("Node", "string", "The node to attach it to."),
        column("Attached", "boolean", "Whether it is attached."),
        AGE,
    ],
    cells: |object| {
        vec![
            text(object, "spec.attacher").into(),
            text(object, "spec.source.persistentVolumeName").into(),
            text(object, "spec.nodeName").into(),
            flag(object, "status.attached").into(),
        ]
    },
    ..DeclaredStrategy::CLUSTER
};

pub(crate) const VOLUME_ATTRIBUTES_CLASS: DeclaredStrategy = DeclaredStrategy {
    validate: |errors, object, old| {
        fields::name(errors, &Path::root(""), object, "driverName", |name| {
            names::qualified_name(&name.to_lowercase())
        });
        if entries(object, "parameters").next().is_none() {
            errors.required(
                &Path::root("parameters"),
                "must contain at least one key/value pair",
            );
        }
        storage_class::parameters(errors, object);
        for field in ["driverName", "parameters"] {
            if old.is_some_and(|old| old[field] != object[field]) {
                errors.forbidden(&Path::root(field), &format!("updates to {field} are forbidden."));
            }
        }
    },
    columns: &[NAME, column("DriverName", "string", "The CSI driver."), AGE],
    cells: |object| vec![text(object, "driverName").into()],
    ..DeclaredStrategy::CLUSTER
};

fn driver_defaults(object: &mut Value) {
    let Some(spec) = get_mut(object, "spec") else {
        return;
    };
    set_default(spec, "attachRequired", true);
    for field in [
        "podInfoOnMount",
        "storageCapacity",
        "requiresRepublish",
        "seLinuxMount",
    ] {
        set_default(spec, field, false);
    }
    set_default(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    set_default(spec, "volumeLifecycleModes", json!(["Persistent"]));
}

fn driver(errors: &mut Errors, spec: &Value) {
    const TOKEN_SECONDS: (i64, i64) = (600, 1 << 32);
    fields::supported(
        errors,
        &SPEC,
        spec,
        "fsGroupPolicy",
        &["File", "None", "ReadWriteOnceWithFSType"],
    );
    fields::each(errors, &SPEC, spec, "volumeLifecycleModes", |errors, _, mode| {
        errors.enumerated(
            &SPEC.field("volumeLifecycleModes"),
            Some(mode),
            &["Persistent", "Ephemeral"],
        );
    });
    fields::unique(errors, &SPEC, spec, "tokenRequests", "audience");
    fields::each(errors, &SPEC, spec, "tokenRequests", |errors, path, request| {
        let field = "expirationSeconds";
        errors.within(
            &path.field(field),
            int(request, field),
            TOKEN_SECONDS.0,
            TOKEN_SECONDS.1,
        );
    });
    let period = "nodeAllocatableUpdatePeriodSeconds";
    if let Some(seconds) = int(spec, period).filter(|seconds| *seconds < 10) {
        errors.invalid(
            &SPEC.field(period),
            seconds,
            "must be greater than or equal to 10 seconds",
        );
    }
}

fn node_driver(errors: &mut Errors, path: &Path<'_>, driver: &Value) {
    volume_source::driver(errors, path, driver, "name");
    if text(driver, "nodeID").len() > 256 {
        errors.invalid(
            &path.field("nodeID"),
            text(driver, "nodeID"),
            "must be 256 characters or less",
        );
    }
    required_text(errors, path, driver, "nodeID");
    counter(errors, path, driver, "allocatable.count");
    let mut seen = HashSet::new();
    for key in list(driver, "topologyKeys").iter().map(|key| text(key, "")) {
        if key.is_empty() {
            errors.required(path, "");
        }
        if !seen.insert(key) {
            errors.duplicate(path, key);
        }
        errors.invalid_each(path, key, names::qualified_name(key));
    }
}

/// Requires that a driver which stays on a node changes only its `allocatable`.
fn unchanged_drivers(errors: &mut Errors, new: &Value, old: &Value) {
    let stored: HashMap<&str, &Value> = list(old, "spec.drivers")
        .iter()
        .map(|driver| (text(driver, "name"), driver))
        .collect();
    for driver in list(new, "spec.drivers") {
        let differs = |old: &&Value| {
            ["nodeID", "topologyKeys"]
                .iter()
                .any(|field| old[field] != driver[field])
        };
        if stored.get(text(driver, "name")).is_some_and(differs) {
            errors.invalid(&SPEC.field("drivers"), driver.clone(), "field is immutable");
        }
    }
}

fn attachment(errors: &mut Errors, spec: &Value, is_new: bool) {
    if is_new {
        volume_source::driver(errors, &SPEC, spec, "attacher");
    } else {
        required_text(errors, &SPEC, spec, "attacher");
    }
    fields::formatted(errors, &SPEC, spec, "nodeName", names::dns1123_subdomain);
    let path = SPEC.field("source");
    let source = &spec["source"];
    let why = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (
        has(source, "inlineVolumeSpec"),
        has(source, "persistentVolumeName"),
    ) {
        (true, true) => {
            errors.forbidden(&path, why);
            return;
        }
        (false, false) => {
            errors.required(&path, why);
            return;
        }
        _ => {}
    }
    fields::member(
        errors,
        &path,
        source,
        "inlineVolumeSpec",
        persistent_volume::validate::inline_spec,
    );
    fields::optional_name(
        errors,
        &path,
        source,
        "persistentVolumeName",
        names::dns1123_subdomain,
    );
}
