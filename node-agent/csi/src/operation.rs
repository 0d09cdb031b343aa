//! The calls that stage and publish a volume, each recorded before it is made.

use std::{collections::BTreeMap, path::Path};

use serde_json::Value;
use skiff_formats::json;
use skiff_support::chain;
use skiff_tasks::offload::on_path;
use tracing::debug;

use crate::{
    context::{Context, State},
    driver::Driver,
    error::Error,
    layout::Place,
    messages::{Capability, Map, Publish, Stage},
    record::{Record, Staging},
    request::Request,
};

const PUBLISH: &str = "/csi.v1.Node/NodePublishVolume";
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// The inputs of the calls for one target. They are gathered without the volume's lock.
pub(crate) struct Operation<'a> {
    pub context: &'a Context,
    pub request: &'a Request,
    pub driver: Driver,
    /// The spec of the CSIDriver, or null.
    pub spec: Value,
    pub publish_context: Map,
}

impl<'a> Operation<'a> {
    /// Queries the driver and its CSIDriver. The publish context is left empty.
    pub async fn new(context: &'a Context, request: &'a Request) -> Result<Self, Error> {
        // The client is looked up first, because only the name of a registered driver is known to be safe in
        // paths.
        let client = context.client(&request.source.driver).await?;
        let spec = context.api.driver_spec(&request.source.driver).await?;
        request.check_lifecycle(&spec)?;
        let driver = Driver::query(client).await?;
        Ok(Self {
            context,
            request,
            driver,
            spec,
            publish_context: Map::new(),
        })
    }

    /// Stages the volume if necessary, and publishes the target.
    pub async fn set_up(&self, state: &mut State) -> Result<(), Error> {
        let request = self.request;
        let target = &self.request.target;
        let is_shared = state.record.targets.iter().any(|other| other.pod != target.pod);
        if is_shared && request.has_mode("ReadWriteOncePod") {
            return Err(Error::InUse(target.name.clone()));
        }
        if !state.is_staged && request.claim.is_some() && self.driver.has(Capability::Stage) {
            self.stage(&mut state.record).await?;
            state.is_staged = true;
        }
        self.publish(&mut state.record).await
    }

    /// Adds to the record the facts that any teardown needs.
    fn describe(&self, record: &mut Record) {
        record.set_client(&self.driver.client);
        record.is_attached |= self.request.needs_attachment(&self.spec);
    }

    async fn create(&self, place: Place) -> Result<(), Error> {
        let vol_data = self.request.vol_data(&self.context.node.name);
        on_path(&place.for_agent(), move || place.create(&vol_data)).await
    }

    async fn stage(&self, record: &mut Record) -> Result<(), Error> {
        let Request { source, target, .. } = self.request;
        let is_first = record.staging.is_none();
        let staging = match &record.staging {
            Some(staging) => staging.clone(),
            None if target.is_block => Staging::Block(target.name.clone()),
            None => Staging::Filesystem,
        };
        let place = record.place_of(&staging);
        let message = Stage {
            volume_id: source.volume_handle.clone(),
            publish_context: self.publish_context.clone(),
            staging_target_path: place.for_driver(),
            volume_capability: Some(self.request.capability(&self.driver)),
            secrets: self
                .context
                .api
                .secrets(source.node_stage_secret_ref.as_ref())
                .await?,
            volume_context: source.volume_attributes.clone().unwrap_or_default(),
        };
        let begin = |record: &mut Record| {
            self.describe(record);
            record.staging = Some(staging);
        };
        record.update(begin).await?;
        self.create(place.clone()).await?;
        let staged = self.driver.call("/csi.v1.Node/NodeStageVolume", &message).await;
        // A refusal says nothing about an earlier call. If the path cannot be removed, the step stays to be
        // undone.
        if is_first
            && staged.as_ref().is_err_and(Error::is_final)
            && let Err(error) = record.remove_staging(place).await
        {
            debug!(
                error = chain(&error),
                "failed to remove the path of a refused staging"
            );
        }
        staged
    }

    async fn publish(&self, record: &mut Record) -> Result<(), Error> {
        let target = &self.request.target;
        let is_first = !record.targets.contains(target);
        let message = self.message(record).await?;
        let begin = |record: &mut Record| {
            self.describe(record);
            if is_first {
                record.targets.push(target.clone());
            }
            record.ready.retain(|other| other != target);
        };
        record.update(begin).await?;
        self.create(record.place(target)).await?;
        let published = self.driver.call(PUBLISH, &message).await;
        if is_first
            && published.as_ref().is_err_and(Error::is_final)
            && let Err(error) = record.remove_target(target).await
        {
            debug!(
                error = chain(&error),
                "failed to remove the path of a refused publication"
            );
        }
        published
    }

    /// Publishes a published target again, with the current Secret and tokens. A failure leaves the target
    /// published.
    pub async fn republish(&self, record: &Record) -> Result<(), Error> {
        self.driver.call(PUBLISH, &self.message(record).await?).await
    }

    /// Applies `fsGroup`. The caller must not hold the volume's lock: on a hung filesystem, only unpublishing
    /// ends the walk.
    pub async fn apply_fs_group(&self, path: &Path) {
        if self.request.takes_fs_group(&self.driver, &self.spec) {
            self.request.hooks.apply_fs_group(path.to_owned()).await;
        }
    }

    async fn message(&self, record: &Record) -> Result<Publish, Error> {
        let request = self.request;
        let source = &self.request.source;
        let mut message = Publish {
            volume_id: source.volume_handle.clone(),
            publish_context: self.publish_context.clone(),
            staging_target_path: record.staging_path(),
            target_path: record.place(&request.target).for_driver(),
            volume_capability: Some(request.capability(&self.driver)),
            readonly: request.read_only,
            secrets: self
                .context
                .api
                .secrets(source.node_publish_secret_ref.as_ref())
                .await?,
            volume_context: request.volume_context(&self.spec),
        };
        let mut tokens = BTreeMap::new();
        for wanted in json::list(&self.spec, "tokenRequests") {
            let audience = wanted["audience"].as_str().unwrap_or_default();
            let token = request
                .hooks
                .token(audience, wanted["expirationSeconds"].as_i64())
                .await?;
            tokens.insert(audience, token);
        }
        if !tokens.is_empty() {
            let field = match self.spec["serviceAccountTokenInSecrets"].as_bool() {
                Some(true) => &mut message.secrets,
                _ => &mut message.volume_context,
            };
            let text = serde_json::to_string(&tokens).map_err(|error| Error::Token(error.into()))?;
            field.insert(TOKENS.into(), text);
        }
        Ok(message)
    }
}
