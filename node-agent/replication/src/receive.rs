//! The receiving end of a transfer. No node can read a volume: owners only send, to the nodes that the
//! placement names.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use skiff_mirror::Replica;
use skiff_protocol::volume::encode;
use skiff_streaming::transfer::{Body, Caller, Handler, empty, json_response};
use skiff_support::chain;
use skiff_volume::{
    local::{CopyKind, Info},
    unblock,
};
use skiff_volume_plan::node::View;
use tracing::{Instrument as _, debug, info_span};

use crate::{
    context::{CancelOnDrop, Context},
    disk::Copies,
    error::Error,
    offer::{self, Offer},
    stream::{Reader, Writer},
};

pub(crate) struct Receiver(pub Arc<Context>);

impl Handler for Receiver {
    fn answer<'a>(&'a self, from: &'a Caller, request: Request<Incoming>) -> BoxFuture<'a, Response<Body>> {
        Box::pin(async move {
            receive(&self.0, from, request).await.unwrap_or_else(|error| {
                let status = if error.is_permanent() {
                    StatusCode::UNPROCESSABLE_ENTITY
                } else {
                    StatusCode::CONFLICT
                };
                json_response(status, &chain(&error).into())
            })
        })
    }
}

/// Checks an offer against the placement. Returns the copy that it is for, or `None` if that copy is
/// complete.
async fn check_offer(
    context: &Context,
    from: &str,
    offer: &Offer,
) -> Result<Option<(CopyKind, Info)>, Error> {
    let (object, status) = context.read(&offer.volume).await?;
    context.volumes.has_placement().cancel();
    let store = context.store.clone();
    let subject = skiff_volume::subject(&object, &status, &context.node.name);
    let disk = unblock(move || Copies::find(&store, subject, false)).await?.disk;
    let view = View {
        node: &context.node.name,
        status: &status,
        disk: &disk,
        is_deleted: false,
    };
    let kind = view.accept(from, offer.epoch, offer.id, offer.lineage.as_ref())?;
    Ok(kind.map(|kind| (kind, skiff_volume::info(&object))))
}

/// Parses the offer of a request. The volume's name is validated, because it becomes part of a URL that this
/// node requests with its own rights.
fn parse(request: &Request<Incoming>) -> Option<Offer> {
    let offer: Offer = serde_json::from_slice(request.headers().get(offer::HEADER)?.as_bytes()).ok()?;
    let is_valid = request.uri().path() == offer::PATH
        && skiff_volume::local::check_name(&offer.volume).is_ok()
        && offer.time.is_some() == offer.lineage.is_some();
    is_valid.then_some(offer)
}

async fn receive(
    context: &Arc<Context>,
    from: &Caller,
    request: Request<Incoming>,
) -> Result<Response<Body>, Error> {
    let (Caller::Node(from), Some(offer)) = (from, parse(&request)) else {
        return Err(Error::InvalidOffer);
    };
    // The offer is checked twice: first so that only the owner can end a reception, and again because that
    // reception may have completed the copy.
    check_offer(context, from, &offer).await?;
    let (lock, stop) = context.preempt(&offer.volume, offer.id).await;
    let Some((kind, info)) = check_offer(context, from, &offer).await? else {
        let mut response = Response::new(empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        return Ok(response);
    };
    let store = context.store.clone();
    let name = offer.volume.clone();
    let id = offer.id;
    // The tuple is dropped in this order, so that the next holder of the lock finds the copy unlocked.
    let mut held = unblock(move || {
        let copy = store.pin_copy(&name, kind, id, &info)?;
        Ok::<_, Error>((Replica::open(copy.volume.dir())?, copy, lock))
    })
    .await?;
    let input = Reader::new(request.into_body(), &context.incoming, &stop);
    let (output, body) = Writer::new(&context.outgoing, &stop);
    let cancel = CancelOnDrop(context.control());
    let context = Arc::clone(context);
    let label = offer.label().as_ref().map(encode);
    let control = Arc::clone(&cancel.0);
    let stop_on_drop = stop.clone().drop_guard();
    tokio::spawn(async move {
        stop.cancelled().await;
        drop(cancel)
    });
    let span = info_span!("volume_reception", volume = offer.volume);
    let reception = async move {
        let _stop_on_drop = stop_on_drop;
        let receiving = unblock(move || {
            let received = held.0.receive(input, output, label.as_deref(), &control);
            drop(held);
            received
        });
        if let Err(error) = receiving.await {
            debug!(error = chain(&error), "a reception failed; its sender reports it");
        }
        context.wake(&offer.volume);
    };
    tokio::spawn(reception.instrument(span));
    Ok(Response::new(body))
}
