# Runs a web server with kubeclient, and uses each of the client's verbs.
require "kubeclient"

def check(claim, expected, actual)
  abort "FAILED: #{claim}: expected #{expected.inspect}, got #{actual.inspect}" unless expected == actual
  puts "ok: #{claim}"
end

def error_code
  yield
rescue Kubeclient::HttpError => e
  e.error_code
end

context = Kubeclient::Config.read(ENV.fetch("KUBECONFIG")).context
client = Kubeclient::Client.new(context.api_endpoint, "v1", ssl_options: context.ssl_options)
check "discovery", true, client.api_valid?
metadata = { name: "web", namespace: "default" }

first = client.apply_config_map({ apiVersion: "v1", kind: "ConfigMap", metadata:, data: { a: "1" } }, field_manager: "ruby")
client.patch_config_map("web", { data: { b: "2" } }, "default")
client.merge_patch_config_map("web", { data: { a: nil } }, "default")
last = client.json_patch_config_map("web", [{ op: "move", from: "/data/b", path: "/data/c" }], "default")
check "apply and three kinds of patch", { c: "2" }, last.data.to_h
check "a stale update conflicts", 409, error_code { client.update_config_map(first) }
history = client.watch_config_maps(**metadata, resource_version: first.metadata.resourceVersion).to_enum.first(3)
check "a watch replays the changes", [%i[a b], %i[b], %i[c]], history.map { _1.object.data.to_h.keys }
page = client.get_config_maps(namespace: "default", limit: 1)
check "paging", ["web"], client.get_config_maps(namespace: "default", continue: page.continue).map { _1.metadata.name }

container = {
  name: "web", image: ENV.fetch("IMAGE"), command: ["sh", "-c", "echo $c | tee index.html; busybox httpd -f -p 8000"],
  envFrom: [{ configMapRef: { name: "web" } }], readinessProbe: { tcpSocket: { port: 8000 }, periodSeconds: 1 }
}
client.create_pod(metadata:, spec: { containers: [container] })
ready = client.watch_pods(**metadata).to_enum.find { _1.object.status.containerStatuses&.first&.ready }
check "following a log", "2", client.watch_pod_log("web", "default").to_enum.first
proxy = client.create_rest_client(URI(client.proxy_url("pod", "web", 8000, "default")).path)
check "the pod proxy", "2\n", proxy.get.body
check "every discovered kind can be listed", 1, client.all_entities.fetch("pod").size

client.delete_pod("web", "default", delete_options: { gracePeriodSeconds: 1 })
client.watch_pods(**metadata, resource_version: ready.object.metadata.resourceVersion).to_enum.find { _1.type == "DELETED" }
check "deletion", 404, error_code { client.get_pod("web", "default") }
