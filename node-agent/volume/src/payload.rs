//! The files of volumes that are made from API objects: configMap, secret, downwardAPI, projected.

use std::collections::BTreeSet;

use k8s_openapi::api::{
    authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec},
    core::v1::{
        Container, DownwardAPIVolumeFile, KeyToPath, Pod, ServiceAccount, ServiceAccountTokenProjection,
        Volume,
    },
};
use kube::{Api, api::PostParams};
use skiff_pod_spec::{
    downward, path,
    pod::{init_and_main, name, namespace, uid},
};

use crate::{
    atomic::{File, Files},
    certificate::Requester,
    context::Context,
    error::Error,
    fsgroup::FsGroup,
    ids::IdRanges,
    objects::{Data, Freshness, Objects, Source},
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

/// Returns the files of a volume.
pub(super) async fn collect(
    context: &Context,
    pod: &Pod,
    volume: &Volume,
    freshness: Freshness,
) -> Result<Files, Error> {
    let files = files(context, pod, volume, freshness).await?;
    for owner in files
        .values()
        .filter_map(|file| file.owner)
        .collect::<BTreeSet<_>>()
    {
        IdRanges::of(pod, context.config.rootless)
            .check_user(owner)
            .map_err(Error::Owner)?;
    }
    Ok(files
        .into_iter()
        .map(|(name, file)| (path::relative(&name), file))
        .collect())
}

async fn files(context: &Context, pod: &Pod, volume: &Volume, freshness: Freshness) -> Result<Files, Error> {
    let reader = &Reader {
        objects: &context.objects,
        namespace: namespace(pod),
        freshness,
    };
    if let Some(source) = &volume.config_map {
        let defaults = DEFAULTS.with(source.default_mode, source.default_user);
        let items = source.items.as_deref();
        return reader
            .files(Kind::ConfigMap, &source.name, items, source.optional, defaults)
            .await;
    }
    if let Some(source) = &volume.secret {
        let name = source.secret_name.as_deref().unwrap_or_default();
        let defaults = DEFAULTS.with(source.default_mode, source.default_user);
        let items = source.items.as_deref();
        return reader
            .files(Kind::Secret, name, items, source.optional, defaults)
            .await;
    }
    if let Some(source) = &volume.downward_api {
        let defaults = DEFAULTS.with(source.default_mode, source.default_user);
        return downward(context, pod, source.items.as_deref(), defaults);
    }
    let Some(projected) = &volume.projected else {
        return Ok(Files::new());
    };
    let defaults = DEFAULTS.with(projected.default_mode, projected.default_user);
    let sources = projected.sources.iter().flatten().enumerate();
    let parts = sources.map(|(index, source)| async move {
        if let Some(part) = &source.config_map {
            let items = part.items.as_deref();
            return reader
                .files(Kind::ConfigMap, &part.name, items, part.optional, defaults)
                .await;
        }
        if let Some(part) = &source.secret {
            let items = part.items.as_deref();
            return reader
                .files(Kind::Secret, &part.name, items, part.optional, defaults)
                .await;
        }
        if let Some(part) = &source.downward_api {
            return downward(context, pod, part.items.as_deref(), defaults);
        }
        if let Some(part) = &source.service_account_token {
            let ownership = defaults.with(None, part.user).of_credential(context, pod);
            let file = ownership.file(token(context, pod, part).await?.text.into_bytes());
            return Ok([(part.path.clone(), file)].into());
        }
        if let Some(part) = &source.pod_certificate {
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
            let ownership = defaults.with(None, part.user).of_credential(context, pod);
            let file = |(path, text): (String, String)| (path, ownership.file(text.into_bytes()));
            return Ok(files.into_iter().map(file).collect());
        }
        if let Some(part) = &source.cluster_trust_bundle {
            let data = reader
                .objects
                .get(Source::TrustBundles(part.clone()), freshness)
                .await?;
            return Ok(all_files(
                &data.unwrap_or_default(),
                defaults.with(None, part.user),
            ));
        }
        if *source == Default::default() {
            return Ok(Files::new());
        }
        Err(Error::UnsupportedProjection)
    });
    // A source that fails must not cancel another halfway through its request for a certificate.
    let parts = futures::future::join_all(parts).await;
    let parts = parts.into_iter().collect::<Result<Vec<Files>, _>>()?;
    Ok(parts.into_iter().flatten().collect())
}

/// The mode and owner of files.
#[derive(Clone, Copy, Debug)]
struct Ownership {
    mode: u32,
    owner: Option<u32>,
}

const DEFAULTS: Ownership = Ownership {
    mode: 0o644,
    owner: None,
};

impl Ownership {
    /// Overrides the settings that are given.
    fn with(self, mode: Option<i32>, user: Option<i64>) -> Self {
        Self {
            mode: mode.map_or(self.mode, |mode| mode.cast_unsigned() & 0o777),
            owner: user.and_then(|uid| uid.try_into().ok()).or(self.owner),
        }
    }

    /// Narrows the access to a token or a key. Source: Kubernetes, "Projected Volumes", SecurityContext
    /// interactions.
    fn of_credential(self, context: &Context, pod: &Pod) -> Self {
        // A user that is out of range is reported when its container is created.
        let user = sole_user(pod).filter(|uid| {
            IdRanges::of(pod, context.config.rootless)
                .check_user(*uid)
                .is_ok()
        });
        let is_private = user.is_some() || FsGroup::of(pod).is_some();
        Self {
            mode: if is_private { 0o600 } else { self.mode },
            owner: self.owner.or(user),
        }
    }

    fn file(self, content: Vec<u8>) -> File {
        let Self { mode, owner } = self;
        File { content, mode, owner }
    }
}

/// Returns the `runAsUser` that all containers of a pod have, if they have the same.
fn sole_user(pod: &Pod) -> Option<u32> {
    let spec = pod.spec.as_ref()?;
    let of_pod = spec
        .security_context
        .as_ref()
        .and_then(|context| context.run_as_user);
    let mut users = init_and_main(pod).map(|container| {
        let context = container.security_context.as_ref();
        context.and_then(|context| context.run_as_user).or(of_pod)
    });
    let first = users.next()??;
    users
        .all(|user| user == Some(first))
        .then(|| first.try_into().ok())?
}

#[derive(Clone, Copy)]
enum Kind {
    ConfigMap,
    Secret,
}

/// Reads the ConfigMaps and Secrets of one pod.
struct Reader<'a> {
    objects: &'a Objects,
    namespace: &'a str,
    freshness: Freshness,
}

impl Reader<'_> {
    async fn files(
        &self,
        kind: Kind,
        name: &str,
        items: Option<&[KeyToPath]>,
        optional: Option<bool>,
        defaults: Ownership,
    ) -> Result<Files, Error> {
        let optional = optional == Some(true);
        let (kind, source) = match (kind, self.namespace.to_owned(), name.to_owned()) {
            (Kind::ConfigMap, namespace, name) => ("configmap", Source::ConfigMap { namespace, name }),
            (Kind::Secret, namespace, name) => ("secret", Source::Secret { namespace, name }),
        };
        match self.objects.get(source, self.freshness).await? {
            Some(data) => {
                let what = format!("{kind} {}/{name}", self.namespace);
                select(&data, items, optional, defaults, &what)
            }
            None if optional => Ok(Files::new()),
            None => Err(Error::NotFound {
                kind,
                name: name.into(),
            }),
        }
    }
}

/// Returns a file for every key, or only for the keys in `items`, at their paths.
fn select(
    data: &Data,
    items: Option<&[KeyToPath]>,
    optional: bool,
    defaults: Ownership,
    what: &str,
) -> Result<Files, Error> {
    let Some(items) = items.filter(|items| !items.is_empty()) else {
        return Ok(all_files(data, defaults));
    };
    let mut files = Files::new();
    for item in items {
        match data.get(&item.key) {
            Some(value) => {
                let ownership = defaults.with(item.mode, item.user);
                files.insert(item.path.clone(), ownership.file(value.clone()));
            }
            None if optional => {}
            None => {
                return Err(Error::MissingKey {
                    object: what.into(),
                    key: item.key.clone(),
                });
            }
        }
    }
    Ok(files)
}

fn all_files(data: &Data, ownership: Ownership) -> Files {
    let file = |(key, value): (&String, &Vec<u8>)| (key.clone(), ownership.file(value.clone()));
    data.iter().map(file).collect()
}

fn downward(
    context: &Context,
    pod: &Pod,
    items: Option<&[DownwardAPIVolumeFile]>,
    defaults: Ownership,
) -> Result<Files, Error> {
    let facts = downward::Facts::new(
        &context.node.name,
        context.node.host_ips(),
        Vec::new(),
        &context.config.capacity,
    );
    let mut files = Files::new();
    for item in items.into_iter().flatten() {
        let text = if let Some(reference) = &item.field_ref {
            downward::pod(pod, &reference.field_path, &facts).map_err(Error::Field)?
        } else if let Some(reference) = &item.resource_field_ref {
            downward::resource(pod, &Container::default(), reference, &facts).map_err(Error::Field)?
        } else {
            String::new()
        };
        let ownership = defaults.with(item.mode, item.user);
        files.insert(item.path.clone(), ownership.file(text.into_bytes()));
    }
    Ok(files)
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

    fn item(key: &str, path: &str, mode: Option<i32>) -> KeyToPath {
        KeyToPath {
            key: key.into(),
            path: path.into(),
            mode,
            ..KeyToPath::default()
        }
    }

    #[test]
    fn items_choose_keys_paths_and_modes() {
        let data = &[("a".to_owned(), b"1".to_vec()), ("b".to_owned(), b"2".to_vec())].into();
        let all = select(data, None, false, DEFAULTS, "x").expect("all");
        assert_eq!(all.len(), 2);
        let one = select(data, Some(&[item("a", "d/f", Some(0o400))]), false, DEFAULTS, "x").expect("one");
        assert_eq!(one["d/f"], File::new(b"1".to_vec(), 0o400));
        let missing = [item("z", "z", None)];
        assert!(select(data, Some(&missing), false, DEFAULTS, "configmap n/m").is_err());
        assert!(
            select(data, Some(&missing), true, DEFAULTS, "x")
                .expect("optional")
                .is_empty()
        );
    }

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
