//! The files of volumes that are made from API objects: configMap, secret, downwardAPI, projected.

use std::{collections::BTreeSet, sync::Arc};

use k8s_openapi::api::{
    authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::v1::{KeyToPath, Pod, ServiceAccount, ServiceAccountTokenProjection, Volume, VolumeProjection},
};
use kube::{Api, api::PostParams};
use skiff_objects::PodFacts as _;
use skiff_pod_spec::{
    downward,
    pod::{name, namespace, uid},
};
use skiff_protocol::mounted_objects::{Kind, Object};

use crate::{
    atomic::Files,
    certificate::Requester,
    context::Context,
    error::Error,
    files::{Assembler, Content, Fields, Ownership, Part},
    fsgroup::FsGroup,
    ids::IdRanges,
    objects::{Freshness, Objects, Source},
    token::Token,
};

/// Returns whether a volume's files come from API objects.
pub(super) fn is_payload(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Returns whether a volume may hold secrets.
pub(super) fn is_secret(volume: &Volume) -> bool {
    volume.secret.is_some() || volume.projected.is_some()
}

/// Returns the files of a volume, and the bytes of space that are reserved for them.
pub(super) async fn collect(
    context: &Context,
    pod: &Pod,
    volume: &Volume,
    fields: &Fields,
    freshness: Freshness,
) -> Result<(Files, usize), Error> {
    let reader = Reader {
        objects: &context.objects,
        pod,
        freshness,
    };
    let credential = |index, source, defaults| credential(context, pod, volume, index, source, defaults);
    let parts = reader.parts(volume, credential).await?;
    let node = &context.node;
    let assembler = Assembler {
        pod,
        facts: &downward::Facts::new(&node.name, node.host_ips(), Vec::new(), &context.config.capacity),
        fields,
        space: &context.space,
    };
    let (files, bytes) = assembler.assemble(&volume.name, &parts)?;
    for owner in files
        .values()
        .filter_map(|file| file.owner)
        .collect::<BTreeSet<_>>()
    {
        IdRanges::for_pod(pod, context.config.rootless)
            .check_user(owner)
            .map_err(Error::Owner)?;
    }
    Ok((files, bytes))
}

/// Returns the token or the certificate of a projected source.
async fn credential<'a>(
    context: &Context,
    pod: &Pod,
    volume: &Volume,
    index: usize,
    source: &'a VolumeProjection,
    defaults: Ownership,
) -> Result<Part<'a>, Error> {
    let (texts, user): (Vec<(String, String)>, _) = if let Some(part) = &source.service_account_token {
        let token = token(context, pod, part).await?;
        (vec![(part.path.clone(), token.text)], part.user)
    } else if let Some(part) = &source.pod_certificate {
        let dirs = context.config.dirs.pod(pod);
        let requester = Requester {
            client: &context.node.client,
            node: &context.node.name,
            pod,
            source: part,
            pod_dir: &dirs.data,
            warn: &|reason, message| context.node.events.warn_pod(pod, reason, message),
        };
        let now = jiff::Timestamp::now();
        // The future is boxed, so that other sources do not pay for its size.
        let files = Box::pin(context.certificates.files(&requester, &volume.name, index, now)).await?;
        (files.into_iter().collect(), part.user)
    } else {
        return Err(Error::UnsupportedProjection);
    };
    let data = texts
        .into_iter()
        .map(|(path, text)| (path, text.into_bytes().into()));
    let ownership = credential_ownership(defaults.with(None, user), context, pod);
    Ok((Content::AllKeys(Arc::new(data.collect())), ownership))
}

/// Narrows the access to a token or a key. Source: Kubernetes, "Projected Volumes", SecurityContext
/// interactions.
fn credential_ownership(ownership: Ownership, context: &Context, pod: &Pod) -> Ownership {
    // A user that is out of range is reported when its container is created.
    let user = sole_user(pod).filter(|uid| {
        IdRanges::for_pod(pod, context.config.rootless)
            .check_user(*uid)
            .is_ok()
    });
    let is_private = user.is_some() || FsGroup::from_pod(pod).is_some();
    Ownership {
        mode: if is_private { 0o600 } else { ownership.mode },
        owner: ownership.owner.or(user),
    }
}

/// Returns the `runAsUser` that all containers of a pod have, if they have the same.
fn sole_user(pod: &Pod) -> Option<u32> {
    let spec = pod.spec.as_ref()?;
    let of_pod = spec
        .security_context
        .as_ref()
        .and_then(|context| context.run_as_user);
    let mut users = pod.init_and_main_containers().map(|container| {
        let context = container.security_context.as_ref();
        context.and_then(|context| context.run_as_user).or(of_pod)
    });
    let first = users.next()??;
    users
        .all(|user| user == Some(first))
        .then(|| first.try_into().ok())?
}

/// Reads the objects of one pod's volumes.
pub(super) struct Reader<'a> {
    pub objects: &'a Objects,
    pub pod: &'a Pod,
    pub freshness: Freshness,
}

impl Reader<'_> {
    /// Returns the sources of a volume. `credential` serves a projected source that is no object, and gets
    /// its index.
    pub async fn parts<'v, F: Future<Output = Result<Part<'v>, Error>>>(
        &self,
        volume: &'v Volume,
        credential: impl Fn(usize, &'v VolumeProjection, Ownership) -> F,
    ) -> Result<Vec<Part<'v>>, Error> {
        let with = |mode, user| Ownership::DEFAULT.with(mode, user);
        if let Some(source) = &volume.config_map {
            let content = self.object(
                Kind::ConfigMap,
                &source.name,
                source.items.as_deref(),
                source.optional,
            );
            return Ok(vec![(
                content.await?,
                with(source.default_mode, source.default_user),
            )]);
        }
        if let Some(source) = &volume.secret {
            let name = source.secret_name.as_deref().unwrap_or_default();
            let content = self.object(Kind::Secret, name, source.items.as_deref(), source.optional);
            return Ok(vec![(
                content.await?,
                with(source.default_mode, source.default_user),
            )]);
        }
        if let Some(source) = &volume.downward_api {
            let content = Content::Downward(source.items.as_deref().unwrap_or_default());
            return Ok(vec![(content, with(source.default_mode, source.default_user))]);
        }
        let Some(projected) = &volume.projected else {
            return Ok(Vec::new());
        };
        let defaults = with(projected.default_mode, projected.default_user);
        let mut parts = Vec::new();
        for (index, source) in projected.sources.iter().flatten().enumerate() {
            let credential = &credential;
            parts.push(async move {
                match self.projection(source, defaults).await? {
                    Some(part) => Ok(part),
                    None => credential(index, source, defaults).await,
                }
            });
        }
        // A source that fails must not cancel another halfway through its request for a certificate.
        futures::future::join_all(parts).await.into_iter().collect()
    }

    /// Returns a projected source, unless it is a credential.
    async fn projection<'v>(
        &self,
        source: &'v VolumeProjection,
        mut defaults: Ownership,
    ) -> Result<Option<Part<'v>>, Error> {
        let content = if let Some(part) = &source.config_map {
            self.object(Kind::ConfigMap, &part.name, part.items.as_deref(), part.optional)
                .await?
        } else if let Some(part) = &source.secret {
            self.object(Kind::Secret, &part.name, part.items.as_deref(), part.optional)
                .await?
        } else if let Some(part) = &source.downward_api {
            Content::Downward(part.items.as_deref().unwrap_or_default())
        } else if let Some(part) = &source.cluster_trust_bundle {
            let data = self
                .objects
                .get(uid(self.pod), Source::TrustBundles(part.clone()), self.freshness);
            defaults = defaults.with(None, part.user);
            Content::AllKeys(data.await?.unwrap_or_default())
        } else if *source == VolumeProjection::default() {
            Content::AllKeys(Arc::default())
        } else {
            return Ok(None);
        };
        Ok(Some((content, defaults)))
    }

    async fn object<'v>(
        &self,
        kind: Kind,
        name: &str,
        items: Option<&'v [KeyToPath]>,
        optional: Option<bool>,
    ) -> Result<Content<'v>, Error> {
        let is_optional = optional == Some(true);
        let namespace = namespace(self.pod);
        let source = Source::Object(Object {
            kind,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        });
        let kind = match kind {
            Kind::ConfigMap => "configmap",
            Kind::Secret => "secret",
        };
        match (
            self.objects.get(uid(self.pod), source, self.freshness).await?,
            items.unwrap_or_default(),
        ) {
            (Some(data), []) => Ok(Content::AllKeys(data)),
            (Some(data), items) => Ok(Content::Items {
                data,
                items,
                is_optional,
                object: format!("{kind} {namespace}/{name}"),
            }),
            (None, _) if is_optional => Ok(Content::AllKeys(Arc::default())),
            (None, _) => Err(Error::NotFound {
                kind,
                name: name.into(),
            }),
        }
    }
}

/// Returns a ServiceAccount token that is bound to the pod. It is cached for four fifths of its lifetime.
pub(super) async fn token(
    context: &Context,
    pod: &Pod,
    wanted: &ServiceAccountTokenProjection,
) -> Result<Token, Error> {
    let account = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.service_account_name.clone())
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| "default".into());
    let audience = wanted.audience.clone().unwrap_or_default();
    let key = format!("{account}/{audience}/{}", wanted.expiration_seconds.unwrap_or(0));
    let now = jiff::Timestamp::now();
    let requested_at = std::time::Instant::now();
    let seconds = wanted.expiration_seconds.unwrap_or(3600);
    let renewals = *context.node.renewals.borrow();
    if let Some(token) = context
        .tokens
        .lock()
        .get(uid(pod))
        .and_then(|tokens| tokens.get(&key))
        && token.is_fresh(now, requested_at)
        && token.renewals == renewals
    {
        return Ok(token.clone());
    }
    let request = TokenRequest {
        spec: Some(TokenRequestSpec {
            audiences: (!audience.is_empty()).then(|| vec![audience]),
            expiration_seconds: Some(seconds),
            bound_object_ref: Some(BoundObjectReference {
                api_version: Some("v1".into()),
                kind: Some("Pod".into()),
                name: Some(name(pod).into()),
                uid: Some(uid(pod).into()),
            }),
            ..TokenRequestSpec::default()
        }),
        ..TokenRequest::default()
    };
    let api: Api<ServiceAccount> = Api::namespaced(context.node.client.clone(), namespace(pod));
    let answer = api
        .create_token_request(&account, &PostParams::default(), &request)
        .await
        .map_err(|error| Error::Token(Some(Box::new(error))))?;
    let status = answer.status.unwrap_or_default();
    let text = status.token.ok_or(Error::Token(None))?;
    let granted = answer.spec.and_then(|spec| spec.expiration_seconds);
    let token = Token {
        text,
        lifetime: jiff::SignedDuration::from_secs(granted.unwrap_or(seconds)),
        expires_at: status.expiration_timestamp.map_or(now, |at| at.0),
        requested_at,
        renewals,
    };
    let mut tokens = context.tokens.lock();
    let tokens = tokens.entry(uid(pod).to_owned()).or_default();
    tokens.insert(key, token.clone());
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_has_an_owner_only_if_all_containers_share_one() {
        let user = |of_pod: Option<i64>, of_init: Option<i64>| {
            let init = serde_json::json!({"name": "i", "securityContext": {"runAsUser": of_init}});
            let spec = serde_json::json!({"securityContext": {"runAsUser": of_pod}, "initContainers": [init],
                "containers": [{"name": "c"}]});
            sole_user(&serde_json::from_value(serde_json::json!({"spec": spec})).unwrap())
        };
        assert_eq!([user(Some(7), None), user(Some(7), Some(7))], [Some(7); 2]);
        assert_eq!(
            [user(Some(7), Some(0)), user(None, Some(7)), user(None, None)],
            [None; 3]
        );
    }
}
