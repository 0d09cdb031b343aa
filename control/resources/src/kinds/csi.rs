//! The objects of CSI drivers: CSIDriver, CSINode, CSIStorageCapacity, VolumeAttachment and VolumeAttributesClass.

use serde_json::{Value, json};

use super::{declared::Declared, storage_class};
use crate::{
    print::{self, AGE, NAME, column},
    validate::{Errors, Path, counter, exactly_one, fields, labels, names, quantity, required_text},
    value::{entries, flag, get, get_mut, int, list, set_default, text},
};

const SPEC: Path<'static> = Path::root("spec");
const MAX_DRIVER_NAME: usize = 63;

pub(crate) const DRIVER: Declared = Declared {
    name_rule: driver_name,
    has_generation: true,
    defaults: driver_defaults,
    validate: |errors, object, _| driver(errors, &object["spec"]),
    immutable: &["spec.attachRequired", "spec.volumeLifecycleModes"],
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
    ..Declared::CLUSTER
};

pub(crate) const NODE: Declared = Declared {
    validate: |errors, object, _| {
        fields::unique(errors, &SPEC, &object["spec"], "drivers", "name");
        fields::each(errors, &SPEC, &object["spec"], "drivers", node_driver);
    },
    columns: &[
        NAME,
        column("Drivers", "integer", "The number of drivers on the node."),
        AGE,
    ],
    cells: |object| vec![list(object, "spec.drivers").len().into()],
    ..Declared::CLUSTER
};

pub(crate) const STORAGE_CAPACITY: Declared = Declared {
    validate: |errors, object, _| {
        labels::selector(errors, &Path::root("nodeTopology"), get(object, "nodeTopology"));
        top_level_name(errors, object, "storageClassName", names::dns1123_subdomain);
        for field in ["capacity", "maximumVolumeSize"] {
            if let Some(amount) = get(object, field) {
                quantity::amount(errors, &Path::root(field), amount);
            }
        }
    },
    immutable: &["nodeTopology", "storageClassName"],
    columns: &[
        NAME,
        column(
            "StorageClassName",
            "string",
            "The StorageClass that has the capacity.",
        ),
        column("Capacity", "string", "The available capacity."),
        AGE,
    ],
    cells: |object| {
        vec![
            text(object, "storageClassName").into(),
            print::text_or(object, "capacity", "<unset>"),
        ]
    },
    ..Declared::NAMESPACED
};

pub(crate) const VOLUME_ATTACHMENT: Declared = Declared {
    status: Some(|errors, object| {
        for field in ["attachError.errorCode", "detachError.errorCode"] {
            counter(errors, &Path::root("status"), &object["status"], field);
        }
    }),
    validate: |errors, object, _| attachment(errors, &object["spec"]),
    immutable: &["spec"],
    columns: &[
        NAME,
        column("Attacher", "string", "The driver that attaches the volume."),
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
    ..Declared::CLUSTER
};

pub(crate) const VOLUME_ATTRIBUTES_CLASS: Declared = Declared {
    validate: |errors, object, _| {
        top_level_name(errors, object, "driverName", |name| {
            names::qualified_name(&name.to_lowercase())
        });
        if entries(object, "parameters").next().is_none() {
            errors.required(
                &Path::root("parameters"),
                "must contain at least one key/value pair",
            );
        }
        storage_class::parameters(errors, object);
    },
    immutable: &["driverName", "parameters"],
    columns: &[NAME, column("DriverName", "string", "The CSI driver."), AGE],
    cells: |object| vec![text(object, "driverName").into()],
    ..Declared::CLUSTER
};

/// Checks the name of a CSI or device driver: a short DNS subdomain in any case.
pub(super) fn driver_name(name: &str) -> Vec<String> {
    let mut problems = names::dns1123_subdomain(&name.to_lowercase());
    if name.len() > MAX_DRIVER_NAME {
        problems.push(format!("must be no more than {MAX_DRIVER_NAME} characters"));
    }
    problems
}

fn top_level_name(errors: &mut Errors, object: &Value, field: &str, rule: fn(&str) -> Vec<String>) {
    match text(object, field) {
        "" => errors.required(&Path::root(field), ""),
        name => errors.invalid_each(&Path::root(field), name, rule(name)),
    }
}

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
    fields::choice(
        errors,
        &SPEC,
        spec,
        "fsGroupPolicy",
        &["File", "None", "ReadWriteOnceWithFSType"],
    );
    fields::each(
        errors,
        &SPEC,
        spec,
        "volumeLifecycleModes",
        |errors, path, mode| {
            errors.one_of(path, text(mode, ""), &["Persistent", "Ephemeral"], true);
        },
    );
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
    fields::name(errors, path, driver, "name", driver_name);
    required_text(errors, path, driver, "nodeID");
    counter(errors, path, driver, "allocatable.count");
    fields::each(errors, path, driver, "topologyKeys", |errors, path, key| {
        errors.invalid_each(path, text(key, ""), names::qualified_name(text(key, "")));
    });
}

fn attachment(errors: &mut Errors, spec: &Value) {
    fields::name(errors, &SPEC, spec, "attacher", driver_name);
    fields::name(errors, &SPEC, spec, "nodeName", names::dns1123_subdomain);
    let (path, source) = (SPEC.field("source"), &spec["source"]);
    let why = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    exactly_one(
        errors,
        &path,
        source,
        &["inlineVolumeSpec", "persistentVolumeName"],
        why,
        why,
    );
    fields::optional_name(
        errors,
        &path,
        source,
        "persistentVolumeName",
        names::dns1123_subdomain,
    );
}
