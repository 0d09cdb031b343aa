//! The stream by which a server tells nodes to read TLS Secrets again.
//!
//! A node may not watch all Secrets, and a watch for each would cost a connection. So the server sends one
//! line of JSON for each batch of changed Secrets: `{"revision": 7, "buckets": [513]}`. A line holds neither
//! names nor content, so it needs no filter that could race with a change of an Ingress. A line without
//! `buckets` means that any Secret may have changed.

/// The API group of the stream. The stream has the form of a watch, so that authorization, flow control and
/// audit treat it as one.
pub const GROUP: &str = "internal.skiff.dev";
/// The API version of the stream.
pub const VERSION: &str = "v1";
/// The resource of the stream. The parameter `resourceVersion` resumes after the `revision` of a line.
pub const RESOURCE: &str = "secretchanges";

/// Returns the bucket of the Secret `namespace/name`.
pub fn bucket(key: &str) -> u16 {
    let hash = crate::ingress::stable_hash(&[key]);
    (hash ^ (hash >> 16) ^ (hash >> 32) ^ (hash >> 48)) as u16
}

#[cfg(test)]
mod tests {
    #[test]
    fn buckets_are_the_same_in_every_release() {
        assert_eq!(super::bucket("shop/site"), 35095);
    }
}
