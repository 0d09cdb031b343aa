//! The built-in kinds that own pods and have a `scale` subresource.

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet, StatefulSet},
    core::v1::{PodTemplateSpec, ReplicationController},
};

use super::{Cached, selector::Labels};

pub trait Scalable: Cached {
    fn replicas(&self) -> Option<i32>;
    fn template(&self) -> Option<&PodTemplateSpec>;

    fn pod_labels(&self) -> Option<&Labels> {
        self.template()?.metadata.as_ref()?.labels.as_ref()
    }
}

macro_rules! scalable {
    ($($kind:ty: $object:ident => $replicas:expr, $template:expr;)*) => {$(
        impl Scalable for $kind {
            fn replicas(&self) -> Option<i32> {
                let $object = self;
                $replicas
            }

            fn template(&self) -> Option<&PodTemplateSpec> {
                let $object = self;
                $template
            }
        }
    )*};
}

scalable! {
    Deployment: it => it.spec.replicas, Some(&it.spec.template);
    StatefulSet: it => it.spec.replicas, Some(&it.spec.template);
    ReplicaSet: it => it.spec.replicas, it.spec.template.as_ref();
    ReplicationController: it => it.spec.as_ref()?.replicas, it.spec.as_ref()?.template.as_ref();
}
