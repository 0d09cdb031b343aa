"""A kopf operator that keeps a ConfigMap for each Widget, with admission and conversion webhooks."""

import pathlib
import ssl

import aiohttp
import aiohttp.web
import kopf

ACCOUNT = pathlib.Path("/var/run/secrets/kubernetes.io/serviceaccount")
CERTIFICATE, KEY = "/tls/tls.crt", "/tls/tls.key"
WIDGETS = ("example.com", "v1", "widgets")


async def admission_server(handler):
    """Serves kopf's webhooks, and has them registered by their Service instead of a URL."""
    async for config in kopf.WebhookServer(addr="0.0.0.0", port=9443, certfile=CERTIFICATE, pkeyfile=KEY)(handler):
        service = {"namespace": (ACCOUNT / "namespace").read_text(), "name": "operator"}
        yield {"service": service, "caBundle": config["caBundle"]}


async def convert(request):
    """Answers a ConversionReview: v1beta1 has `count` where v1 has `size`."""
    review = await request.json()
    asked = review.pop("request")
    old, new = ("count", "size") if asked["desiredAPIVersion"] == "example.com/v1" else ("size", "count")
    for widget in asked["objects"]:
        widget["apiVersion"] = asked["desiredAPIVersion"]
        widget["spec"][new] = widget["spec"].pop(old)
    review["response"] = {"uid": asked["uid"], "result": {"status": "Success"}, "convertedObjects": asked["objects"]}
    return aiohttp.web.json_response(review)


@kopf.on.startup()
async def start(settings, **_):
    settings.admission.server = admission_server
    settings.admission.managed = "widgets.example.com"
    application = aiohttp.web.Application()
    application.router.add_post("/convert", convert)
    runner = aiohttp.web.AppRunner(application, handle_signals=False)
    await runner.setup()
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(CERTIFICATE, KEY)
    await aiohttp.web.TCPSite(runner, port=9444, ssl_context=tls).start()


@kopf.on.mutate(*WIDGETS, operations=["CREATE"])
def stamp(patch, userinfo, **_):
    patch.spec["creator"] = userinfo["username"]


@kopf.on.validate(*WIDGETS, operations=["CREATE", "UPDATE"])
def check(spec, warnings, **_):
    if spec["size"] == 13:
        raise kopf.AdmissionError("13 is unlucky", code=403)
    if spec["size"] == 0:
        warnings.append("the widget is empty")


@kopf.on.create(*WIDGETS, backoff=1)
@kopf.on.update(*WIDGETS, backoff=1)
async def reconcile(name, namespace, spec, patch, **_):
    child = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"size": str(spec["size"])}}
    kopf.adopt(child)
    url = f"https://kubernetes.default.svc/api/v1/namespaces/{namespace}/configmaps/{name}?fieldManager=widgets"
    headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}", "Content-Type": "application/apply-patch+yaml"}
    tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    async with aiohttp.ClientSession(headers=headers, raise_for_status=True) as session:
        await session.patch(url, json=child, ssl=tls)
    patch.status["size"] = spec["size"]


@kopf.on.delete(*WIDGETS)
def finalize(name, logger, **_):
    logger.info(f"finalized {name}")
