"""Takes a picture of the dashboard's traffic map, with examples/autoscaling and a second application under load."""

import base64
import json
import re
import shutil
import subprocess
import sys
import urllib.request

WIDTH, HEIGHT, SCALE = 1280, 730, 1.25
DEPLOY = """
skiff up --nodes 2 --timeout 300
export KUBECONFIG=$(skiff kubeconfig --path)
examples/hello-image.sh
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hello.test \
    -addext subjectAltName=DNS:hello.test -keyout hello.key -out hello.crt
kubectl create secret tls hello-tls --cert hello.crt --key hello.key
kubectl apply -f examples/autoscaling/hello.yaml
kubectl create deployment shop --image 127.0.0.1:5000/hello:v1 --replicas 3
kubectl expose deployment shop --port 80 --target-port 8080
kubectl create ingress shop --rule 'shop.test/*=shop:80' --rule 'www.shop.test/*=shop:80'
kubectl wait --for=condition=Available deployment --all --timeout=120s
"""
# Requests per second. 38 make the autoscaler ask for four replicas.
LOAD = {"https://hello.test:8443": 38, "http://shop.test:8080": 12, "http://www.shop.test:8080": 3}
# The rates need a second sample, and the autoscaler another round to divide the load among the new replicas.
UNTIL_SETTLED = r"""
const settled = (text) => /requests_per_second \d(\.\d+)? \//.test(text) && !/\s0 req\/s/.test(text);
const check = () => settled(document.body.innerText) ? arguments[0]() : setTimeout(check, 200);
check();
"""


def first_match(process: subprocess.Popen[str], pattern: str) -> str:
    for line in process.stdout:
        if match := re.search(pattern, line):
            return match[1]
    sys.exit(f"{process.args} ended without printing {pattern}")


class Browser:
    """Headless Chromium, driven over WebDriver. It ends with the sandbox."""

    def __init__(self, driver: subprocess.Popen[str]):
        self.driver = driver
        self.url = "http://127.0.0.1:" + first_match(driver, r"successfully on port (\d+)")
        options = {"binary": shutil.which("chromium"), "args": ["--headless", "--no-sandbox", "--disable-gpu", "--hide-scrollbars"]}
        self.url += "/session/" + self.post("session", capabilities={"alwaysMatch": {"goog:chromeOptions": options}})["sessionId"]

    def post(self, path: str, **body):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"{self.url}/{path}", json.dumps(body).encode(), timeout=120) as response:
            return json.load(response)["value"]

    def devtools(self, command: str, **parameters):
        return self.post("goog/cdp/execute", cmd=command, params=parameters)


def make(user) -> bytes:
    # Started first, so that the browser's start does not show in the latencies.
    browser = Browser(user.start("chromedriver --port=0"))
    browser.devtools("Emulation.setDeviceMetricsOverride", width=WIDTH, height=HEIGHT, deviceScaleFactor=SCALE, mobile=False)
    user.run(DEPLOY)
    dashboard = user.start("skiff dashboard --no-browser")
    address, _, token = first_match(dashboard, r"(http://\S+)").partition("/#")
    for url, rate in LOAD.items():
        user.start(f"curl -s --rate {rate}/s --cacert hello.crt --connect-to ::127.0.0.1: '{url}/?[1-100000]' >/dev/null")
    user.run("skiff kubectl wait --for=jsonpath={.status.readyReplicas}=4 deployment/hello --timeout=120s")
    browser.post("url", url=f"{address}/map?ns=default#{token}")
    browser.post("timeouts", script=100_000)
    browser.post("execute/async", script=UNTIL_SETTLED, args=[])
    picture = base64.b64decode(browser.devtools("Page.captureScreenshot")["data"])
    user.run("skiff down")
    return picture
