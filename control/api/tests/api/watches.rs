//! Watches over HTTP when there are many watchers, and slow ones.

use serde_json::{Value, json};
use skiff_api::registry::Change;
use tokio::task::JoinSet;

use crate::support::{Client, Cluster, Frames};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// So many that changes reach them in rounds.
const WATCHERS: usize = 90;
const CHANGES: usize = 200;

/// The forms that the watchers use, in rotation.
const FORMS: [(&str, &str); 3] = [
    ("", "application/json"),
    ("&labelSelector=half%3D1", "application/json"),
    ("", "application/json;as=Table;v=v1;g=meta.k8s.io"),
];

async fn change(client: &Client, number: usize) -> anyhow::Result<()> {
    let labels = json!({"number": number.to_string(), "half": (number / 2 % 2).to_string()});
    let patch = json!({"metadata": {"labels": labels}});
    let name = format!("m{}", number % 2);
    let answer = client
        .patch(&format!("{MAPS}/{name}"), "merge-patch+json", &patch)
        .await?;
    anyhow::ensure!(answer.code == 200, "{}", answer.code);
    Ok(())
}

/// Returns the event type of a frame and the number of its change.
fn seen(frame: &Value) -> (String, usize) {
    let object = &frame["object"];
    let object = if object["kind"] == "Table" {
        &object["rows"][0]["object"]
    } else {
        object
    };
    let number = object["metadata"]["labels"]["number"]
        .as_str()
        .and_then(|n| n.parse().ok());
    let kind = frame["type"].as_str().unwrap_or_default();
    (kind.to_owned(), number.unwrap_or(usize::MAX))
}

/// Returns the events that a watcher of a form must see from `first` on. Each object's changes move it in and
/// out of the selection in pairs.
fn expected(form: usize, first: usize) -> Vec<(String, usize)> {
    let selected = |number: usize| number / 2 % 2 == 1;
    let see = |number: usize| match form {
        1 if selected(number) => Some(("ADDED".to_owned(), number)),
        // The deletion shows the last state that matched the selector.
        1 if number >= 2 => Some(("DELETED".to_owned(), number - 2)),
        1 => None,
        _ => Some(("MODIFIED".to_owned(), number)),
    };
    (first..CHANGES).filter_map(see).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_many_watchers_that_share_what_they_see_sees_every_change_once_and_in_order()
-> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    for name in ["m0", "m1"] {
        client.post(MAPS, &json!({"metadata": {"name": name}})).await?;
    }
    let mut watchers = JoinSet::new();
    let mut started = 0;
    for number in 0..CHANGES {
        // The watchers start during the changes, each from its own revision.
        while started < WATCHERS && started * CHANGES / 2 <= number * WATCHERS {
            let form = started % FORMS.len();
            let (selector, accept) = FORMS[form];
            let version = client.get(MAPS).await?.json()["metadata"]["resourceVersion"].clone();
            let version = version.as_str().unwrap_or_default();
            let path = format!("{MAPS}?watch=true&resourceVersion={version}{selector}&timeoutSeconds=60");
            let mut frames = Frames::open_as(&client, &path, accept).await?;
            let expected = expected(form, number);
            watchers.spawn(async move {
                for (at, wanted) in expected.iter().enumerate() {
                    let frame = frames.next().await?;
                    let frame = frame.ok_or_else(|| anyhow::anyhow!("it ended"))?;
                    anyhow::ensure!(
                        seen(&frame) == *wanted,
                        "event {at} of form {form}: {frame}, not {wanted:?}"
                    );
                }
                anyhow::Ok(())
            });
            started += 1;
        }
        change(&client, number).await?;
    }
    assert_eq!(started, WATCHERS);
    while let Some(done) = watchers.join_next().await {
        done??;
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_that_does_not_read_is_cut_off_and_others_are_not() -> anyhow::Result<()> {
    const LARGE: usize = 60;
    let cluster = Cluster::start_with(|config| config.history_revisions = 5).await?;
    let client = cluster.admin()?;
    client.post(MAPS, &json!({"metadata": {"name": "large"}})).await?;
    let path = format!("{MAPS}?watch=true&resourceVersion=0&timeoutSeconds=60");
    let mut slow = Frames::open(&client, &path).await?;
    let mut quick = Frames::open(&client, &path).await?;
    assert_eq!(quick.next().await?.expect("a frame")["type"], "ADDED");
    // More than all buffers of a connection hold.
    for number in 0..LARGE {
        let patch = json!({"data": {"number": number.to_string(), "rest": "x".repeat(500_000)}});
        client
            .patch(&format!("{MAPS}/large"), "merge-patch+json", &patch)
            .await?;
        let frame = quick.next().await?.expect("a frame");
        assert_eq!(frame["object"]["data"]["number"], number.to_string());
    }
    let mut last = slow.next().await?.expect("a frame");
    let mut count = 0;
    while last["type"] != "ERROR" {
        count += 1;
        last = slow.next().await?.expect("the last frame says why");
    }
    assert_eq!(last["object"]["code"], 410, "{last}");
    assert!(count <= LARGE, "it was not behind");
    assert!(slow.next().await?.is_none());
    cluster.stop().await;
    Ok(())
}

/// Tests the in-process `Follower`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_is_told_of_what_it_wants_until_it_is_so_no_more() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    for name in ["m0", "m1"] {
        client.post(MAPS, &json!({"metadata": {"name": name}})).await?;
    }
    change(&client, 3).await?;
    let registry = cluster.server.registry();
    let maps = registry.built_in("", "configmaps").expect("a row");
    let mut follower = registry.follow(maps, |json| json.contains(r#""half":"1""#));
    let mut next = async || {
        let changes = follower.next().await.expect("the store is open");
        let show = |change| {
            let (kind, json) = match change {
                Change::Applied(json) => ("applied", json),
                Change::Deleted(json) => ("deleted", json),
                Change::Listing => return "listing".to_owned(),
                Change::Synced => return "synced".to_owned(),
            };
            let object: Value = serde_json::from_slice(&json).expect("JSON");
            let number = &object["metadata"]["labels"]["number"];
            format!("{kind} {}", number.as_str().unwrap_or_default())
        };
        changes.into_iter().map(show).collect::<Vec<_>>()
    };
    assert_eq!(next().await, ["listing", "applied 3", "synced"]);
    change(&client, 0).await?;
    assert!(next().await.is_empty());
    for number in [2, 4, 8, 1, 5] {
        change(&client, number).await?;
    }
    client.delete(&format!("{MAPS}/m1"), &json!({})).await?;
    assert_eq!(next().await, ["applied 2", "applied 4", "applied 1", "deleted 5"]);
    // A follower receives any number of changes.
    for number in 1..=CHANGES {
        change(&client, 2 * number).await?;
    }
    assert_eq!(next().await.len(), CHANGES);
    cluster.stop().await;
    Ok(())
}

/// Only feeds with many watchers and no secrets are compressed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_who_take_gzip_get_it_and_each_sees_every_change() -> anyhow::Result<()> {
    const GZIP: &[(&str, &str)] = &[("accept-encoding", "gzip")];
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    client.post(MAPS, &json!({"metadata": {"name": "m0"}})).await?;
    client.post(MAPS, &json!({"metadata": {"name": "m1"}})).await?;
    let mut watchers = Vec::new();
    let path = format!("{MAPS}?watch=true");
    for _ in 0..WATCHERS {
        watchers.push(Frames::open_with(&client, &path, GZIP).await?);
    }
    watchers.push(Frames::open(&client, &path).await?);
    let packed: Vec<bool> = watchers.iter().map(Frames::is_in_gzip).collect();
    assert!(!packed[0], "one watcher is not many");
    assert!(packed[WATCHERS - 1]);
    assert!(!packed[WATCHERS], "it did not ask for it");

    for number in 0..CHANGES {
        change(&client, number).await?;
    }
    for frames in &mut watchers {
        for name in ["m0", "m1"] {
            let frame = frames.next().await?.expect("what is there");
            assert_eq!(frame["type"], "ADDED");
            assert_eq!(frame["object"]["metadata"]["name"], name);
        }
        for number in 0..CHANGES {
            let frame = frames.next().await?.expect("a change");
            assert_eq!(seen(&frame), ("MODIFIED".to_owned(), number));
        }
    }
    cluster.stop().await;
    for mut frames in watchers {
        assert!(frames.next().await?.is_none());
    }
    Ok(())
}

/// The compressed length of a watch would leak the content of its Secrets.
#[tokio::test]
async fn secrets_are_not_compressed_however_many_watch_them() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        let path = "/api/v1/secrets?watch=true";
        let frames = Frames::open_with(&client, path, &[("accept-encoding", "gzip")]).await?;
        assert!(!frames.is_in_gzip());
        watchers.push(frames);
    }
    cluster.stop().await;
    Ok(())
}

/// Objects are scanned in batches of some hundreds, and the first batches match nothing.
#[tokio::test]
async fn a_watch_begins_with_the_last_of_many_objects_when_it_selects_no_other() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let client = cluster.admin()?;
    for number in 100..700 {
        let metadata = json!({"name": format!("m{number}"), "labels": {"number": number.to_string()}});
        client.post(MAPS, &json!({"metadata": metadata})).await?;
    }
    let initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let path = format!("{MAPS}?watch=true&labelSelector=number%3D699&{initial}");
    let mut frames = Frames::open(&client, &path).await?;
    let first = frames.next().await?.expect("the object");
    assert_eq!(seen(&first), ("ADDED".to_owned(), 699));
    assert_eq!(frames.next().await?.expect("their end")["type"], "BOOKMARK");
    cluster.stop().await;
    Ok(())
}
