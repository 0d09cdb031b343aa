//! Creates the ServiceAccount `default` in every namespace.

use std::sync::Arc;

use k8s_openapi::{
    api::core::v1::{Namespace, ServiceAccount},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use crate::machinery::{Client, Context, Key, Object, ObjectController, Outcome, listen};

const NAME: &str = "default";

pub fn controller(client: Client) -> ObjectController<Namespace> {
    let queue = listen::queue::<Namespace>(&client.caches);
    let q = queue.clone();
    client.caches.service_accounts.listen(move |old, new| {
        let gone = old.filter(|o| new.is_none() && o.name() == NAME);
        gone.into_iter().for_each(|a| q.add(Key::new("", a.namespace())));
    });
    ObjectController::new(client, queue, 8, reconcile)
}

async fn reconcile(context: Arc<Context>, namespace: Arc<Namespace>) -> Outcome {
    let client = &context.client;
    if namespace.is_terminating()
        || client
            .caches
            .service_accounts
            .get(namespace.name(), NAME)
            .is_some()
    {
        return Ok(None);
    }
    let account = ServiceAccount {
        metadata: ObjectMeta {
            name: Some(NAME.to_owned()),
            namespace: namespace.metadata.name.clone(),
            ..ObjectMeta::default()
        },
        ..ServiceAccount::default()
    };
    match client.create(&account).await {
        Err(error) if !error.is_already_exists() && !error.is_namespace_terminating() => Err(error),
        _ => Ok(None),
    }
}
