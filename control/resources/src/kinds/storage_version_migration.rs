//! StorageVersionMigration.

use super::declared::DeclaredStrategy;
use crate::{
    print::{AGE, NAME, column},
    validate::{Path, fields, names},
    value::text,
};

pub(crate) const MIGRATION: DeclaredStrategy = DeclaredStrategy {
    status: Some(fields::conditions),
    validate: |errors, object, _| {
        let path = Path::root("spec.resource");
        let resource = &object["spec"]["resource"];
        fields::name(errors, &path, resource, "resource", names::dns1035_label);
        if !text(resource, "group").is_empty() {
            fields::optional_name(errors, &path, resource, "group", names::dns1123_subdomain);
        }
    },
    immutable: &["spec"],
    columns: &[
        NAME,
        column("Resource", "string", "The resource whose objects are migrated."),
        AGE,
    ],
    cells: |object| {
        let resource = &object["spec"]["resource"];
        let name = format!("{}.{}", text(resource, "resource"), text(resource, "group"));
        vec![name.trim_end_matches('.').into()]
    },
    ..DeclaredStrategy::CLUSTER
};
