//! Admission of requests whose body is not the object itself: a Scale, Binding, Eviction or TokenRequest, or
//! the options of a stream.

use serde_json::Value;

use super::{Registry, RequestContext, Target};
use crate::{
    admission::{Attributes, Chain, Operation, Payload},
    status::Status,
};

/// A request between the two phases of admission.
#[must_use = "the validating phase has not run"]
pub(crate) struct MutatedPayload<'a> {
    chain: &'a Chain,
    attributes: Attributes<'a>,
}

impl MutatedPayload<'_> {
    /// Runs the validating phase. Returns the context for the writes that follow, which webhooks and policies
    /// do not see again.
    pub(crate) async fn validate(self, body: &Value, old: Option<&Value>) -> Result<RequestContext, Status> {
        let attributes = Attributes {
            old,
            ..self.attributes
        };
        self.chain.validate(&attributes, body).await?;
        Ok(RequestContext {
            is_nested: true,
            ..attributes.ctx.clone()
        })
    }
}

impl Registry {
    /// Passes the body of a subresource through both phases of admission, and returns the result of
    /// [`MutatedPayload::validate`].
    pub(crate) async fn admit_payload(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        operation: (Operation, &str),
        body: &mut Value,
        old: Option<&Value>,
    ) -> Result<RequestContext, Status> {
        let mutated = self.mutate_payload(ctx, target, operation, body, old).await?;
        mutated.validate(body, old).await
    }

    /// Passes the body of a subresource through mutating webhooks and policies. `old` is the previous Scale
    /// of an update.
    pub(crate) async fn mutate_payload<'a>(
        &'a self,
        ctx: &'a RequestContext,
        target: &Target<'a>,
        (operation, subresource): (Operation, &'a str),
        body: &mut Value,
        old: Option<&'a Value>,
    ) -> Result<MutatedPayload<'a>, Status> {
        let resource = target.resource;
        let row = resource.subresources.iter().find(|row| row.name == subresource);
        let kind = resource.kind_of(row.ok_or_else(Status::no_such_path)?);
        body["apiVersion"] = format!("{}/{}", kind.0, kind.1).trim_start_matches('/').into();
        body["kind"] = kind.2.into();
        if operation != Operation::Connect {
            super::identity::fill_namespace(resource, target.namespace, body)?;
            super::canonical::normalize(body);
            self.emulation().drop_disabled(resource, body);
        }
        if operation == Operation::Create {
            super::managed::track_payload(ctx, subresource, None, body);
        }
        let attributes = Attributes {
            operation,
            old,
            sent_metadata: &[],
            payload: Some(Payload {
                subresource,
                name: target.name,
                kind,
            }),
            ..Attributes::create(self, ctx, resource, target.namespace)
        };
        self.admission.mutate(&attributes, body).await?;
        Ok(MutatedPayload {
            chain: &self.admission,
            attributes,
        })
    }
}
