use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::*;

fn pod(name: &str, uid: &str, revision: u64, owner: Option<&str>) -> Value {
    let owners: Vec<Value> = owner
        .iter()
        .map(|uid| json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": uid, "controller": true}))
        .collect();
    json!({"metadata": {"namespace": "d", "name": name, "uid": uid, "resourceVersion": revision.to_string(),
           "ownerReferences": owners, "managedFields": [{"manager": "x"}]}})
}

fn json(object: Value) -> Bytes {
    object.to_string().into()
}

#[test]
fn own_writes_are_seen_at_once_and_by_owner() {
    let cache = Cache::<Pod>::default();
    cache.written(&pod("a", "1", 5, Some("o"))).unwrap();
    assert_eq!(cache.owned_by("d", "o").len(), 1);
    assert!(cache.get("d", "a").unwrap().metadata.managed_fields.is_none());
    cache.applied(json(pod("a", "1", 4, None)));
    assert_eq!(
        cache.owned_by("d", "o").len(),
        1,
        "an older watch event is ignored"
    );
    cache.applied(json(pod("a", "1", 6, None)));
    assert_eq!(
        (cache.owned_by("d", "o").len(), cache.orphans("d", |_| true).len()),
        (0, 1)
    );
}

#[test]
fn a_write_that_the_watch_never_shows_is_forgotten_with_its_object() {
    let cache = Cache::<Pod>::default();
    cache.written(&pod("a", "1", 5, None)).unwrap();
    cache.forget(&Key::new("d", "a"), "1");
    assert!(cache.state.read().unconfirmed.is_empty());
}

#[test]
fn an_owner_reference_does_not_reach_into_another_namespace() {
    let cache = Cache::<Pod>::default();
    let mut foreign = pod("b", "2", 2, Some("o"));
    foreign["metadata"]["namespace"] = "other".into();
    cache.applied(json(pod("a", "1", 1, Some("o"))));
    cache.applied(json(foreign));
    assert_eq!(
        (cache.owned_by("d", "o").len(), cache.members("d", "o").len()),
        (1, 1)
    );
}

#[test]
fn a_former_revision_is_not_kept_decoded() {
    let cache = Cache::<Pod>::default();
    cache.applied(json(pod("a", "1", 5, None)));
    let former = Arc::downgrade(&cache.get("d", "a").unwrap());
    assert_eq!(former.strong_count(), 1);
    cache.applied(json(pod("a", "1", 6, None)));
    assert_eq!(former.strong_count(), 0);
}

#[test]
fn an_undecodable_object_keeps_its_last_version_until_it_is_deleted() {
    let cache = Cache::<Pod>::default();
    cache.applied(json(pod("a", "1", 5, None)));
    let mut odd = pod("a", "1", 6, None);
    odd["spec"] = json!(1);
    cache.take(WatchEvent::Listing);
    assert!(cache.take(WatchEvent::Applied(json(odd.clone()))).is_some());
    cache.take(WatchEvent::Synced);
    assert_eq!(cache.get("d", "a").unwrap().revision(), 5);
    cache.take(WatchEvent::Deleted(json(odd)));
    assert_eq!(cache.len(), 0);
}

#[test]
fn a_late_write_result_does_not_bring_back_a_deleted_object() {
    let cache = Cache::<Pod>::default();
    cache.applied(json(pod("a", "1", 5, None)));
    cache.removed(&json(pod("a", "1", 5, None)));
    cache.written(&pod("a", "1", 5, None)).unwrap();
    assert_eq!(cache.len(), 0);
}

#[test]
fn the_deletion_of_an_earlier_object_leaves_its_successor() {
    let cache = Cache::<Pod>::default();
    cache.applied(json(pod("a", "1", 5, None)));
    cache.written(&pod("a", "2", 8, None)).unwrap();
    cache.removed(&json(pod("a", "1", 7, None)));
    assert_eq!(cache.get("d", "a").unwrap().uid(), "2");
}

#[test]
fn what_a_new_listing_lacks_is_gone_unless_it_was_written_since() {
    let cache = Cache::<Pod>::default();
    let gone = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let seen = gone.clone();
    cache.listen(move |old, new| {
        if let (Some(old), None) = (old, new) {
            seen.lock().push(old.name().to_owned());
        }
    });
    let list = |names: &[&str]| {
        cache.take(WatchEvent::Listing);
        for name in names {
            cache.take(WatchEvent::Applied(json(pod(name, name, 5, None))));
        }
    };
    list(&["a", "b", "c"]);
    cache.take(WatchEvent::Synced);
    assert_eq!((cache.len(), gone.lock().len()), (3, 0));
    list(&["a", "c"]);
    cache.written(&pod("new", "new", 9, None)).unwrap();
    cache.take(WatchEvent::Synced);
    assert_eq!(*gone.lock(), ["b"]);
    let names: Vec<_> = cache.all().iter().map(|pod| pod.name().to_owned()).collect();
    assert_eq!(names, ["a", "c", "new"]);
}

#[test]
fn more_objects_than_stay_decoded_are_all_there() {
    let cache = Cache::<Pod>::default();
    let padding = "x".repeat(100_000);
    for number in 0..200 {
        let mut pod = pod(
            &format!("p{number:03}"),
            &number.to_string(),
            number + 1,
            Some("o"),
        );
        pod["metadata"]["annotations"] = json!({"padding": padding});
        pod["metadata"]["labels"] = json!({"parity": (number % 2).to_string()});
        cache.applied(json(pod));
    }
    let first = cache.get("d", "p000").unwrap();
    assert_eq!(
        (first.uid(), first.annotations()["padding"].len()),
        ("0", padding.len())
    );
    assert!(
        Arc::ptr_eq(&first, &cache.get("d", "p000").unwrap()),
        "what somebody holds is not decoded twice"
    );
    assert_eq!(cache.owned_by("d", "o").len(), 200);
    let odd = cache.labelled("d", |labels| labels["parity"] == "1");
    assert_eq!((odd.len(), odd[0].name()), (100, "p001"));
}

#[test]
fn objects_are_found_among_those_of_other_owners_and_have_no_managed_fields() {
    let cache = Cache::<Pod>::default();
    for (name, owner) in [("a", "x"), ("b", "o"), ("c", "o"), ("d", "x"), ("e", "o")] {
        cache.applied(json(pod(name, name, 1, Some(owner))));
    }
    let owned = cache.owned_by("d", "o");
    assert_eq!(owned.iter().map(|pod| pod.name()).collect::<String>(), "bce");
    assert_eq!(owned[0].metadata.managed_fields, None);
}

#[test]
fn the_label_index_and_the_members_follow_changes_and_deletions() {
    let cache = Cache::<Pod>::default().indexed_by_labels(|pod| Some(pod.labels()));
    let labels = |text: &str| -> Labels { text.chars().map(|key| (key.into(), "1".into())).collect() };
    let apply = |name: &str, revision, text| {
        let mut pod = pod(name, name, revision, Some("o"));
        pod["metadata"]["labels"] = json!(labels(text));
        cache.applied(json(pod));
    };
    let names = |pods: Vec<Arc<Pod>>| pods.iter().map(|pod| pod.name()).collect::<String>();
    apply("a", 1, "xy");
    apply("b", 2, "x");
    apply("c", 3, "z");
    assert_eq!(names(cache.with_all("d", &labels("x"))), "ab");
    assert_eq!(names(cache.with_all("d", &labels("xy"))), "a");
    assert_eq!(names(cache.with_all("d", &labels("xq"))), "");
    assert_eq!(names(cache.with_all("other", &labels("x"))), "");
    assert_eq!(names(cache.with_any("d", &labels("xyq"))), "ab");
    apply("a", 4, "z");
    cache.forget(&Key::new("d", "b"), "b");
    assert_eq!(names(cache.with_any("d", &labels("xy"))), "");
    assert_eq!(names(cache.with_all("d", &labels("z"))), "ac");
    cache.mark_deleting("c");
    let members = cache.members("d", "o");
    let members: Vec<_> = members.iter().map(|m| (&*m.key.name, m.is_deleting)).collect();
    assert_eq!(members, [("a", false), ("c", true)]);
}
