terraform {
  required_providers {
    kubernetes = { source = "registry.terraform.io/hashicorp/kubernetes" }
  }
}

variable "image" {}
variable "text" {}

resource "kubernetes_namespace_v1" "shop" {
  metadata { name = "shop" }
  wait_for_default_service_account = true
}

locals {
  namespace = kubernetes_namespace_v1.shop.id
  labels    = { app = "web" }
}

resource "kubernetes_secret_v1" "token" {
  metadata {
    name        = "token"
    namespace   = local.namespace
    annotations = { "kubernetes.io/service-account.name" = "default" }
  }
  type = "kubernetes.io/service-account-token"
}

resource "kubernetes_resource_quota_v1" "shop" {
  metadata {
    name      = "shop"
    namespace = local.namespace
  }
  spec { hard = { pods = 10, "requests.storage" = "1.5Gi" } }
}

resource "kubernetes_deployment_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  spec {
    replicas = 2
    selector { match_labels = local.labels }
    template {
      metadata { labels = local.labels }
      spec {
        termination_grace_period_seconds = 1
        container {
          name    = "web"
          image   = var.image
          command = ["sh", "-c", "echo ${var.text} >index.html; busybox httpd -f -p 8000"]
          resources { requests = { cpu = "0.01" } }
        }
      }
    }
  }
}

resource "kubernetes_ingress_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  wait_for_load_balancer = true
  spec {
    default_backend {
      service {
        name = "web"
        port { number = 8000 }
      }
    }
  }
}

# A manifest takes its type from the server's OpenAPI document, and is written by server-side apply.
resource "kubernetes_manifest" "service" {
  manifest = {
    apiVersion = "v1"
    kind       = "Service"
    metadata   = { name = "web", namespace = local.namespace }
    spec       = { selector = local.labels, ports = [{ port = 8000, targetPort = 8000, protocol = "TCP" }] }
  }
}

resource "kubernetes_manifest" "job" {
  manifest = {
    apiVersion = "batch/v1"
    kind       = "Job"
    metadata   = { name = "once", namespace = local.namespace }
    spec = { template = { spec = {
      restartPolicy = "Never"
      containers    = [{ name = "main", image = var.image, command = ["true"], resources = { requests = { cpu = "10m" } } }]
    } } }
  }
  wait { fields = { "status.succeeded" = "1" } }
}

resource "kubernetes_manifest" "definition" {
  manifest = {
    apiVersion = "apiextensions.k8s.io/v1"
    kind       = "CustomResourceDefinition"
    metadata   = { name = "widgets.shop.test" }
    spec = {
      group = "shop.test"
      scope = "Namespaced"
      names = { kind = "Widget", plural = "widgets" }
      versions = [{
        name   = "v1", served = true, storage = true
        schema = { openAPIV3Schema = { type = "object", properties = { size = { type = "integer", default = 1 } } } }
      }]
    }
  }
}
