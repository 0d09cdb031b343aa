//! Watches the objects that a plan is made from. The Gateway API's kinds may come and go.

use std::{collections::HashMap, sync::Arc};

use futures::{FutureExt as _, StreamExt as _, future::select_all, stream::BoxStream};
use skiff_control_client::{Api, ResourceKind};

use super::source::Input;
use crate::mirror::Mirror;

pub struct Inputs {
    api: Arc<dyn Api>,
    kind_changes: BoxStream<'static, ()>,
    mirrors: HashMap<Arc<ResourceKind>, Mirror<Input>>,
}

impl Inputs {
    pub fn new(api: Arc<dyn Api>) -> Self {
        let mut inputs = Self {
            kind_changes: api.kind_changes().fuse().boxed(),
            mirrors: HashMap::new(),
            api,
        };
        inputs.follow_kinds();
        inputs
    }

    /// Returns all objects, or `None` until every kind is listed, because a host would look unclaimed.
    pub fn complete(&self) -> Option<Vec<&Input>> {
        let is_synced = self.mirrors.values().all(|mirror| mirror.is_synced);
        is_synced.then(|| {
            self.mirrors
                .values()
                .flat_map(|mirror| mirror.objects.values())
                .collect()
        })
    }

    /// Waits for a change. Cancel-safe.
    pub async fn changed(&mut self) {
        tokio::select! {
            _ = select_all(self.mirrors.values_mut().map(|mirror| mirror.changed().boxed())) => return,
            Some(()) = self.kind_changes.next() => {}
        }
        self.follow_kinds();
    }

    fn follow_kinds(&mut self) {
        let mut kinds = self.api.kinds();
        kinds.retain(|kind| {
            matches!(
                (kind.group.as_str(), kind.kind.as_str()),
                ("networking.k8s.io", "Ingress" | "IngressClass")
                    | (
                        skiff_gateway::GROUP,
                        "GatewayClass" | "Gateway" | "ListenerSet" | "HTTPRoute" | "GRPCRoute" | "TLSRoute"
                    )
            )
        });
        self.mirrors
            .retain(|kind, mirror| mirror.is_synced && kinds.contains(kind));
        for kind in kinds {
            self.mirrors.entry(kind).or_insert_with_key(|kind| {
                Mirror::new(self.api.watch(kind.name(), |_| true), Input::from_object)
            });
        }
    }
}
