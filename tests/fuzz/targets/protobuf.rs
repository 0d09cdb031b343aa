//! Kubernetes protobuf. The first byte chooses a kind; the rest is read as a whole body and as the object
//! inside one.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../control/api/src/request/protobuf/mod.rs"]
mod protobuf;

/// Together they have every kind of field.
const KINDS: [(&str, &str); 8] = [
    ("v1", "Pod"),
    ("v1", "Secret"),
    ("v1", "Service"),
    ("v1", "DeleteOptions"),
    ("apps/v1", "ControllerRevision"),
    ("coordination.k8s.io/v1", "Lease"),
    ("authorization.k8s.io/v1", "SubjectAccessReview"),
    ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
];

libfuzzer_sys::fuzz_target!(|data: &[u8]| check(data));

fn check(data: &[u8]) {
    let [choice, rest @ ..] = data else { return };
    let (api_version, kind) = KINDS[usize::from(*choice) % KINDS.len()];
    // Field 2, with a varint length of two bytes.
    let header = [0x12, rest.len() as u8 | 0x80, (rest.len() >> 7) as u8];
    for header in [&[][..], &header] {
        if let Ok(object) = protobuf::decode(&[b"k8s\0", header, rest].concat(), api_version, kind) {
            check_round_trip(&object);
        }
    }
}

/// An object that the server would store must reach a protobuf client unchanged.
fn check_round_trip(object: &serde_json::Value) {
    let text = |field: &str| object[field].as_str().unwrap_or_default();
    let Some(ty) = skiff_schema::lookup(text("apiVersion"), text("kind")) else {
        return;
    };
    let mut object = object.clone();
    if skiff_schema::prune(&mut object, ty).is_err() {
        return;
    }
    skiff_schema::canonicalize(&mut object, ty);
    if skiff_schema::verify(object.to_string().as_bytes(), Some(ty)).is_ok() {
        let bytes = protobuf::encode_with_items(&object, std::iter::empty())
            .unwrap_or_else(|error| panic!("{error}: {object}"));
        assert_eq!(protobuf::decode(&bytes, "", ""), Ok(object));
    }
}

#[cfg(not(feature = "libfuzzer"))]
fn main() {
    skiff_fuzz::replay(check);
}
