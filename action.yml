name: Start a skiff cluster
description: Installs skiff, starts a Kubernetes cluster for the job, and prints its state if the job fails.

inputs:
  flags:
    description: Flags of `skiff up`. Quotes group words, and nothing is expanded.
  sha256:
    description: The checksum that the tarball must have, besides the one in the release's SHA256SUMS.
  url:
    description: The address of the release's files. By default it is the release of this action's version.
  status:
    description: Leave this unset. The runner evaluates the default again for the last step, which so learns of a failure.
    default: ${{ job.status }}

# A composite action has no step at the end of the job. The two programs only call packaging/action/cluster.
# node24 is the newest runtime for actions that actionlint knows.
runs:
  using: node24
  main: packaging/action/start.mjs
  post: packaging/action/stop.mjs
