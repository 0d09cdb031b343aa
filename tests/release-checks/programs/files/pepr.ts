// Admits ConfigMaps that are orders, writes a receipt for each, and stores the last one deleted.
import { a, Capability, K8s, kind, PeprModule } from "pepr";
import config from "./package.json";

const orders = new Capability({ name: "orders", description: "Orders", namespaces: ["default"] });

orders
  .When(a.ConfigMap)
  .IsCreated()
  .WithName("order")
  .Mutate(order => void order.SetLabel("shop.test/seen", "yes"))
  .Validate(order => (order.Raw.data?.item ? order.Approve() : order.Deny("an order needs an item")));

orders
  .When(a.ConfigMap)
  .IsCreatedOrUpdated()
  .WithName("order")
  .Reconcile(async order => {
    await K8s(kind.ConfigMap).Apply({ metadata: { name: "receipt", namespace: "default" }, data: order.data });
  })
  .Finalize(order => orders.Store.setItem("deleted", order.data.item));

new PeprModule(config, [orders]);
