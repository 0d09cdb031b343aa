//! Pulls an image from its registry or, while that is down, from the nodes that have pulled it before.

use k8s_openapi::api::core::v1::Pod;
use skiff_image::{Answers, Image, ImageStore, Keyring, Progress, Reader};
use skiff_pod_spec::pod;
use skiff_protocol::image::{Access, PullReport, Recall, Recalled};
use skiff_support::chain;

use crate::share::Cluster;

/// One pull for a pod.
pub(crate) struct RegistryPull<'a> {
    pub cluster: Cluster,
    pub images: &'a ImageStore,
    pub pod: &'a Pod,
    /// The image as the pod names it.
    pub image: &'a str,
    /// The name to pull. It has a digest in place of a tag that belongs to an import.
    pub full_name: &'a str,
    pub policy: &'a str,
}

/// A successful pull.
pub(crate) struct RegistryImage {
    pub image: Image,
    /// The registry's failure, if the image came from peers instead.
    pub outage: Option<skiff_image::Error>,
}

/// A failed pull.
pub(crate) struct RegistryFailure {
    /// The registry's failure.
    pub error: Box<skiff_image::Error>,
    /// Why no peer stood in for the registry. It is empty, or starts with a separator.
    pub hint: String,
}

impl RegistryPull<'_> {
    pub async fn run(&self, keyring: &Keyring) -> Result<RegistryImage, RegistryFailure> {
        let mut answers = Answers::default();
        let progress = Progress::default();
        let result = self
            .images
            .pull_noting(self.full_name, keyring, &progress, &mut answers)
            .await;
        self.report(answers.access);
        let error = match result {
            Ok(image) => return Ok(RegistryImage { image, outage: None }),
            Err(error) => Box::new(error),
        };
        let mut recalled = None;
        if answers.is_outage && may_skip_registry(self.full_name, self.policy) {
            recalled = self.recall(answers.unrefused).await;
        }
        let Some((recalled, reader)) = recalled else {
            let hint = String::new();
            return Err(RegistryFailure { error, hint });
        };
        match self
            .images
            .pull_from_peers(self.full_name, &recalled.digest, recalled.nodes, reader)
            .await
        {
            Ok(image) => {
                self.report(Access {
                    digests: vec![recalled.digest],
                    ..Access::default()
                });
                let outage = Some(*error);
                Ok(RegistryImage { image, outage })
            }
            Err(cause) => {
                let hint = format!("; other nodes could not stand in: {}", chain(&cause));
                Err(RegistryFailure { error, hint })
            }
        }
    }

    /// Asks the servers for the image: first with the credentials that every pod of the node has, and then
    /// with those of each Secret, because the store must know which of them gave access.
    async fn recall(&self, unrefused: Vec<(String, Option<Reader>)>) -> Option<(Recalled, Option<Reader>)> {
        let mut attempts: Vec<(Option<Reader>, Vec<String>)> = vec![(None, Vec::new())];
        for (fingerprint, reader) in unrefused {
            match attempts.iter_mut().find(|(known, _)| *known == reader) {
                Some((_, fingerprints)) => fingerprints.push(fingerprint),
                None => attempts.push((reader, vec![fingerprint])),
            }
        }
        for (reader, fingerprints) in attempts {
            let name = self.full_name.to_owned();
            if let Some(recalled) = self.cluster.recall(&Recall { name, fingerprints }).await {
                return Some((recalled, reader));
            }
        }
        None
    }

    fn report(&self, access: Access) {
        if access == Access::default() {
            return;
        }
        self.cluster.report(PullReport {
            namespace: pod::namespace(self.pod).to_owned(),
            pod: pod::name(self.pod).to_owned(),
            image: self.image.to_owned(),
            name: self.full_name.to_owned(),
            access,
        });
    }
}

/// Whether an earlier answer of the registry may serve a pull. The policy `Always` asks for a tag's current
/// image.
fn may_skip_registry(full_name: &str, policy: &str) -> bool {
    full_name.contains('@') || policy == "IfNotPresent"
}
