//! FlowSchema: the condition `Dangling` says whether the priority level is missing, in which case the API
//! server ignores the schema.

use std::sync::Arc;

use k8s_openapi::api::flowcontrol::v1::{FlowSchema, FlowSchemaCondition, PriorityLevelConfiguration};

use crate::machinery::{Client, Context, ObjectController, Outcome, listen};

const DANGLING: &str = "Dangling";

pub fn controller(client: Client) -> ObjectController<FlowSchema> {
    let queue = listen::queue::<FlowSchema>(&client.caches);
    listen::related::<PriorityLevelConfiguration>(&client.caches, &queue, |caches, _, _| {
        caches.flow_schemas.keys()
    });
    ObjectController::new(client, queue, 1, reconcile)
}

async fn reconcile(context: Arc<Context>, schema: Arc<FlowSchema>) -> Outcome {
    let client = &context.client;
    let level = &schema.spec.priority_level_configuration.name;
    let (status, reason, state) = match client.caches.priority_levels.get("", level) {
        Some(_) => ("False", "Found", "exists"),
        None => (
            "True",
            "NotFound",
            "does not exist, so this FlowSchema is ignored",
        ),
    };
    let mut wanted = FlowSchemaCondition {
        type_: DANGLING.into(),
        status: Some(status.into()),
        reason: Some(reason.into()),
        message: Some(format!("the PriorityLevelConfiguration {level:?} {state}")),
        last_transition_time: Some(client.time()),
    };
    let mut new = (*schema).clone();
    let conditions = new
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    match conditions
        .iter_mut()
        .find(|condition| condition.type_ == DANGLING)
    {
        Some(known) => {
            if known.status == wanted.status {
                wanted.last_transition_time = known.last_transition_time.take();
            }
            *known = wanted;
        }
        None => conditions.push(wanted),
    }
    client.patch_if_exists(&*schema, &new, "status").await?;
    Ok(None)
}
