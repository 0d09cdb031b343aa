use std::time::Duration;

use serde_json::{Value, json};

use super::Definition;
use crate::{DeleteOptions, testing::Cluster};

const SETTLE: Duration = Duration::from_secs(30);

fn definition(plural: &str, kind: &str) -> Value {
    let names = json!({"plural": plural, "singular": &plural[..plural.len() - 1], "kind": kind, "listKind": format!("{kind}List")});
    json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": {"group": "example.com", "names": names}})
}

#[tokio::test(start_paused = true)]
async fn one_of_two_definitions_with_one_kind_is_established_whichever_write_fails_and_the_other_follows_it()
{
    for writes in 0..12 {
        let mut cluster = Cluster::new();
        cluster.api.put::<Definition>(definition("cats", "Pet"));
        cluster.api.put::<Definition>(definition("dogs", "Pet"));
        cluster.api.die_after(Some(writes));
        cluster.start();
        cluster.settle(SETTLE).await;
        cluster.restart().await;
        cluster.settle(SETTLE).await;
        let status = |name: &str| cluster.api.one::<Definition>("", name).unwrap().status;
        assert!(status("cats.example.com").is_true("Established"));
        let second = status("dogs.example.com");
        assert!(!second.is_true("Established") && second.accepted_names.kind.is_empty());
        assert_eq!(
            second.conditions.unwrap()[0].message,
            "\"PetList\" is already in use"
        );

        cluster
            .api
            .remove::<Definition>("", "cats.example.com", &DeleteOptions::default());
        cluster.settle(SETTLE).await;
        assert!(status("dogs.example.com").is_true("Established"));
        cluster.stop().await;
    }
}
