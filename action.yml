name: Start a skiff cluster
description: Starts a Kubernetes cluster for the job as helm/kind-action does, and prints its state if the job fails.

# The script has the defaults, so that it can tell which inputs a workflow has set.
inputs:
  cluster_name:
    description: The name of the cluster for kind. By default it is chart-testing.
  config:
    description: The path of kind's configuration file.
  node_image:
    description: A node image of kind, whose tag chooses the version of Kubernetes.
  kubeconfig:
    description: The kubeconfig that gets the cluster's context.
  wait:
    description: The time to wait for the nodes, if that is more than a minute.
  install_only:
    description: With true, the action installs its programs and starts no cluster.
  kubectl_version:
    description: The release of kubectl to download, such as v1.37.1. By default the runner's own kubectl serves.
  registry:
    description: With true, Docker runs a registry without TLS, from which the nodes can pull.
  registry_image:
    description: The image of that registry. By default it is registry:2.
  registry_name:
    description: The container's and the host's name of that registry. By default it is kind-registry.
  registry_port:
    description: The port of that registry. By default it is 5000.
  registry_enable_delete:
    description: With true, that registry lets clients delete images.
  ignore_failed_clean:
    description: With true, the job does not fail if the cluster or the registry cannot be deleted.
  cloud_provider:
    description: No effect, because a LoadBalancer always gets an address.
  verbosity:
    description: No effect.
  version:
    description: No effect, because skiff stands in for every version of kind.
  version_file:
    description: No effect, like version.
  flags:
    description: Flags of `skiff up`, for a cluster that is not kind's. Quotes group words, and nothing is expanded.
  sha256:
    description: The checksum that the tarball must have, besides the one in the release's SHA256SUMS.
  url:
    description: The address of the release's files. By default it is the release of this action's version.
  status:
    description: Leave this unset. The runner evaluates the default again for the last step, which so learns of a failure.
    default: ${{ job.status }}

outputs:
  LOCAL_REGISTRY:
    description: The host and the port of the registry, if the input registry is true.

# A composite action has no step at the end of the job. The two programs only call packaging/action/cluster.
# node24 is the newest runtime for actions that actionlint knows.
runs:
  using: node24
  main: packaging/action/start.mjs
  post: packaging/action/stop.mjs
