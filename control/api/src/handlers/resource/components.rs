//! `componentstatuses`: the health of the control plane, under the names that its parts have in Kubernetes.

use http::Response;
use serde_json::{Value, json};
use skiff_resources::Resource;

use super::exchange::view;
use crate::{
    app::App,
    request::{Call, query::ListOptions},
    response::{Answer, Body},
    selector::Selector,
    status::Status,
    storage::meta,
    table::Columns,
};

/// Answers a get or a list.
pub(super) fn answer(app: &App, call: &Call, resource: &Resource) -> Result<Response<Body>, Status> {
    let (accepted, view) = view(call, resource)?;
    let mut components = components(app);
    let name = &call.info.name;
    let bytes = if call.info.verb == "get" {
        let found = components.into_iter().find(|found| meta::name(found) == name);
        let found = found.ok_or_else(|| Status::not_found(resource, name))?;
        view.object(resource, &found.to_string().into(), || found, Columns::Defined)
    } else {
        let options = ListOptions::for_list(&call.query)?;
        let selector = Selector::parse(&options.label_selector, &options.field_selector, resource)?;
        components.retain(|found| {
            selector.matches(resource, found.to_string().as_bytes(), || found.clone().into())
        });
        view.computed_list(resource, &components)
    };
    let mut answer = Answer::new(200, bytes, accepted);
    answer.warnings = vec!["v1 ComponentStatus is deprecated in v1.19+".to_owned()];
    Ok(answer.into_response(call.request.headers(), &call.query))
}

/// The scheduler and the controllers run on the leader, so they work whenever there is one.
fn components(app: &App) -> Vec<Value> {
    let store = app.registry.store();
    let leader = store.leadership().borrow().leader;
    let no_leader = leader.is_none().then(|| "no leader is known".to_owned());
    let faults = [
        ("controller-manager", no_leader.clone()),
        ("etcd-0", store.write_error().or(no_leader.clone())),
        ("scheduler", no_leader),
    ];
    let component = |(name, fault): (&str, Option<String>)| {
        let status = if fault.is_none() { "True" } else { "False" };
        json!({"kind": "ComponentStatus", "apiVersion": "v1", "metadata": {"name": name},
            "conditions": [{"type": "Healthy", "status": status, "message": fault.as_deref().unwrap_or("ok")}]})
    };
    faults.map(component).into()
}
