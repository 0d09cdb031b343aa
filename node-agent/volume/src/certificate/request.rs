//! Creates and reads the PodCertificateRequests of one `podCertificate` source.

use std::path::Path;

use k8s_openapi::{
    ByteString,
    api::{
        certificates::v1::{PodCertificateRequest, PodCertificateRequestSpec},
        core::v1::{Node, Pod, PodCertificateProjection, ServiceAccount},
    },
};
use kube::{
    Api, Client, Resource as _,
    api::{ObjectMeta, PostParams},
};
use skiff_pod_spec::pod;

use super::key::Key;
use crate::error::Error;

/// One source of one pod, with the means to ask for its certificate.
pub(crate) struct Requester<'a> {
    pub client: &'a Client,
    pub node: &'a str,
    pub pod: &'a Pod,
    /// The pod's data directory.
    pub pod_dir: &'a Path,
    pub source: &'a PodCertificateProjection,
    /// Records a warning event on the pod, with a reason and a message.
    pub warn: &'a (dyn Fn(&str, String) + Sync),
}

impl Requester<'_> {
    fn requests(&self) -> Api<PodCertificateRequest> {
        Api::namespaced(self.client.clone(), pod::namespace(self.pod))
    }

    /// Creates a request, which the pod owns, and returns its name.
    pub(super) async fn create(&self, key: &Key) -> Result<String, Error> {
        let Self {
            client,
            node,
            pod,
            source,
            ..
        } = *self;
        let account = pod
            .spec
            .as_ref()
            .and_then(|spec| spec.service_account_name.as_deref())
            .unwrap_or("default");
        let accounts = Api::<ServiceAccount>::namespaced(client.clone(), pod::namespace(pod));
        let nodes = Api::<Node>::all(client.clone());
        let request = PodCertificateRequest {
            metadata: ObjectMeta {
                generate_name: Some("req-".into()),
                owner_references: pod.owner_ref(&()).map(|owner| vec![owner]),
                ..ObjectMeta::default()
            },
            spec: PodCertificateRequestSpec {
                signer_name: source.signer_name.clone(),
                max_expiration_seconds: source.max_expiration_seconds,
                unverified_user_annotations: source.user_annotations.clone(),
                pod_name: pod::name(pod).into(),
                pod_uid: pod::uid(pod).into(),
                service_account_name: account.into(),
                service_account_uid: accounts.get(account).await?.metadata.uid.unwrap_or_default(),
                node_name: node.into(),
                node_uid: nodes.get(node).await?.metadata.uid.unwrap_or_default(),
                stub_pkc_s10_request: ByteString(key.stub_request.clone()),
            },
            status: None,
        };
        let created = self.requests().create(&PostParams::default(), &request).await?;
        Ok(created.metadata.name.unwrap_or_default())
    }

    /// Returns a request, or `None` if it was deleted.
    pub(super) async fn read(&self, name: &str) -> Result<Option<PodCertificateRequest>, Error> {
        match self.requests().get_opt(name).await {
            // The Node authorizer allows only the requests that exist and name this node.
            Err(kube::Error::Api(status)) if status.code == 403 => Ok(None),
            answer => Ok(answer?),
        }
    }
}
