//! The memory of OpenAPI documents. The test is here because only this crate links the counting allocator.

use serde_json::{Map, json};
use skiff_schema::openapi::{self, CustomRow, Edition, Row};

#[test]
fn building_an_openapi_document_takes_a_small_multiple_of_its_size() {
    let field = json!({"type": "string", "description": "One of many fields."});
    let properties: Map<_, _> = (0..200).map(|n| (format!("field{n}"), field.clone())).collect();
    let schema = json!({"type": "object", "properties": properties}).to_string();
    let names: Vec<_> = (0..60)
        .map(|n| [format!("Kind{n}"), format!("Kind{n}List"), format!("kinds{n}")])
        .collect();
    let rows = names.iter().map(|[kind, list_kind, plural]| Row {
        group: "example.com",
        version: "v1",
        kind,
        plural,
        namespaced: true,
        verbs: &["create", "delete", "get", "list", "patch", "update"],
        subresources: Vec::new(),
        custom: Some(CustomRow {
            schema: schema.as_bytes(),
            list_kind,
        }),
    });
    let rows: Vec<_> = rows.collect();
    let builds: [&dyn Fn() -> _; 3] = [
        &|| openapi::v2(&rows, Edition::LATEST),
        &|| openapi::v2_protobuf(&rows, Edition::LATEST),
        &|| openapi::v3("example.com", "v1", &rows, Edition::LATEST),
    ];
    for build in builds {
        let (document, counts) = skiff_counters::count(|| build().unwrap());
        let (size, peak) = (document.len(), counts.peak_bytes);
        // The buffer doubles as it grows, and the encoded paths exist beside it.
        assert!(
            (size..4 * size).contains(&peak),
            "{peak} bytes for a document of {size}"
        );
    }
}
