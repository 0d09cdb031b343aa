# The commands that the test in this folder interrupts. Every command of skiff and of kind needs a row, or a
# reason under `without-a-row`; src/cli/fault_table.rs checks that against the parsers.
#
# The scripts run under `sh -eu` as an ordinary user, in an empty home directory and without a cluster.
#
#   setup       the script that makes the state in which the command starts
#   run         the command
#   check       the script that succeeds if the result is right
#   purge       the script that removes the cluster (default: the function `purge`)
#   done        a part of the error with which a retry may say that the work is done; `check` must still pass
#   replaces    the file of the user that the command replaces
#   unrecorded  a directory of the user that the command marks before it records it, so that a purge cannot know it
#   history     the start of the names of records, of which each run adds one up to a limit
#   foreground  whether the command runs until it is stopped, which the test does once it is ready
#   systemd     whether the machine seems to run systemd, whose programs are stand-ins
#   slow        whether a trial starts clusters; CI runs only some of these rows

functions: |
  data=$SKIFF_DATA_DIR
  purge() {
      skiff down --purge --yes
      unmerged
  }
  purge_named() {
      for dir in "$data"/clusters/*/; do
          [ ! -d "$dir" ] || skiff down --purge --yes --name "$(basename "$dir")"
      done
  }
  purge_kind() {
      kind delete cluster
      unmerged
  }
  unmerged() { if grep -rs skiff.dev/merged .kube; then false; fi; }
  # A stopped cluster with a Secret, an image, the volume pvc-1, and the claim db with its volume.
  stopped() { cp -a "$FIXTURES/data" "$data"; }
  # serve [--name NAME [FLAG...]]: starts a server without a node.
  serve() {
      skiff server "$@" >/dev/null 2>&1 &
      until skiff server list ${1:-} ${2:-}; do
          kill -0 $!
          sleep 0.1
      done
  }
  has_objects() {
      skiff up
      skiff kubectl get secret fixture
  }
  has_files() {
      skiff volume export "${2:-pvc-1}" | tar -xO --wildcards '*dir/file' | grep -qx "$1"
  }
  has_image() { skiff image list --local "$@" | grep -q hello:v1; }
  import_image() { skiff image import --local "$FIXTURES/$1-image.tar"; }
  images_are() { [ "$(skiff image list --local | grep -c '<local>')" = "$1" ]; }
  is_snapshot() { skiff snapshot inspect "$1" | grep -q secrets; }
  is_purged() { test ! -e "$data" && test ! -e "$SKIFF_RUN_DIR"; }
  own_kubeconfig() {
      mkdir .kube
      printf 'apiVersion: v1\nkind: Config\nclusters:\n- name: mine\n  cluster: {}\n' >.kube/config
  }
  is_merged() {
      grep -q skiff.dev/merged .kube/config
      grep -q 'name: mine' .kube/config
  }
  two_nodes() { printf 'kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\nnodes: [{}, {role: worker}]\n' >two.yaml; }
  nodes_are() { [ "$(skiff node list -o json | grep -c "$2")" = "$1" ]; }
  units() { ls .config/systemd/user | xargs; }

# The files that the rows share. This runs once on each host.
fixtures: |
  cd "$FIXTURES"
  mkdir bin
  ln -s "$SKIFF" bin/skiff
  ln -s "$SKIFF" bin/kind
  stand_in() {
      printf '#!/bin/sh\n%s\n' "$2" >"$1"
      chmod +x "$1"
  }
  stand_in bin/systemctl 'printf "SubState=running\nJob=\n"
      case $* in *restart*skiff-agent*) (NOTIFY_SOCKET= skiff agent >/dev/null 2>&1 &) ;; esac'
  stand_in bin/loginctl true
  stand_in bin/podman 'cat >/dev/null'
  stand_in bin/docker 'if [ "$1" = save ]; then cat "$FIXTURES/image.tar"; else cat >/dev/null; fi'
  release=v1.$KUBERNETES_MINOR.0/bin/linux/$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
  mkdir -p "$release"
  stand_in "$release/kubectl" 'echo downloaded'
  sha256sum <"$release/kubectl" >"$release/kubectl.sha256"
  sh image.sh image.tar
  for text in old new; do
      mkdir -p $text/dir
      echo $text >$text/dir/file
      tar -C $text --owner=0 --group=0 -cf $text.tar .
      # No pod runs these images. One that does keeps its layers from removal in any cluster of the machine.
      printf '{"os": "linux", "architecture": "%s", "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' \
          "${release##*/}" "$(sha256sum $text.tar | cut -d' ' -f1)" >config.json
      printf '[{"Config": "config.json", "RepoTags": ["skiff.test/unused:v1"], "Layers": ["%s"]}]' $text.tar >manifest.json
      tar -cf $text-image.tar manifest.json config.json $text.tar
  done
  skiff up
  skiff kubectl create secret generic fixture --from-literal=key=value
  skiff image import image.tar
  skiff kubectl create -f - <<OBJECTS
  {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "db"},
   "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Mi"}}}}
  {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "fill"}, "spec": {"restartPolicy": "Never",
   "volumes": [{"name": "db", "persistentVolumeClaim": {"claimName": "db"}}],
   "containers": [{"name": "fill", "image": "127.0.0.1:5000/hello:v1", "volumeMounts": [{"name": "db", "mountPath": "/db"}],
    "command": ["sh", "-c", "mkdir /db/dir && echo claimed >/db/dir/file"]}]}}
  OBJECTS
  until skiff kubectl get pod fill | grep Completed; do sleep 0.2; done
  skiff kubectl delete pod fill
  skiff down
  skiff volume import pvc-1 old.tar
  skiff backup backup
  skiff snapshot save snapshot
  cp -a "$data" data
  purge

rows:
  up:
    run: skiff up
    check: skiff status
    slow: true
  up-again:
    setup: stopped
    run: skiff up --max-pods 77
    check: has_objects; has_files old; skiff config | grep max-pods | grep -q 77
    slow: true
  up-nodes:
    run: skiff up --nodes 2
    check: skiff status; nodes_are 2 running
    slow: true
  down:
    setup: stopped; skiff up
    run: skiff down
    check: test ! -e "$SKIFF_RUN_DIR"; has_objects; has_files old
    slow: true
  purge:
    setup: stopped; own_kubeconfig; skiff kubeconfig --merge
    run: skiff down --purge --yes
    check: is_purged; unmerged; grep -q mine .kube/config
  purge-nodes:
    setup: skiff up --nodes 2
    run: skiff down --purge --yes
    check: is_purged
    slow: true
  with:
    run: skiff with -- true
    check: test ! -e "$data/clusters"/with-*
    purge: purge_named; purge
    slow: true
  server:
    run: skiff server
    check: skiff up
    foreground: true
    slow: true
  server-recover:
    setup: stopped
    run: skiff server --recover --yes
    check: has_objects
    foreground: true
    slow: true
  agent:
    setup: serve
    run: skiff agent --local-server
    check: skiff down; skiff up
    foreground: true
    slow: true
  server-reset:
    setup: stopped
    run: skiff server reset --yes
    check: test ! -e "$data/store"; test -e "$data"/server.old/*/store/FORMAT; skiff restore "$FIXTURES/backup"
  node-add:
    setup: skiff up --nodes 2
    run: skiff node add
    check: nodes_are 3 running; nodes_are 0 stopped; skiff status
    slow: true
  node-start:
    setup: skiff up --nodes 2; skiff node kill 2
    run: skiff node start 2
    check: nodes_are 2 running; skiff status
    slow: true
  node-stop:
    setup: skiff up --nodes 2
    run: skiff node stop 2
    check: nodes_are 1 stopped; skiff node start 2
    slow: true
  node-kill:
    setup: skiff up --nodes 2
    run: skiff node kill 2
    check: nodes_are 1 stopped; skiff node start 2
    slow: true
  node-partition:
    setup: skiff up --nodes 2
    run: skiff node partition 2
    check: nodes_are 1 'partition.*null'
    slow: true
  node-heal:
    setup: skiff up --nodes 2; skiff node partition 2
    run: skiff node heal
    check: nodes_are 2 'partition.*null'; skiff status
    slow: true
  node-remove:
    setup: skiff up --nodes 2
    run: skiff node remove 2 --yes
    check: nodes_are 0 node-2; test ! -e "$data/nodes/node-2"; skiff status
    done: there is no node-2
    slow: true
  install-server:
    run: skiff install server --no-node
    check: '[ "$(units)" = skiff-server.service ]; grep -q ExecStart .config/systemd/user/skiff-server.service'
    purge: purge; [ -z "$(units)" ]
    systemd: true
  install-agent:
    setup: serve --name first --port 6443; skiff token --name first >token
    run: skiff install agent --join https://127.0.0.1:6443 --token-file token
    check: '[ "$(units)" = "skiff-agent.service skiff-pods.service" ]; test -s "$data/node.kubeconfig"'
    purge: purge_named; purge; [ -z "$(units)" ]
    systemd: true
    slow: true
  uninstall:
    setup: skiff install server --no-node
    run: skiff uninstall
    check: '[ -z "$(units)" ]'
    systemd: true
  backup:
    setup: stopped
    run: skiff backup saved
    check: purge; skiff restore saved; has_files claimed default/db
  backup-running:
    setup: stopped; skiff up; echo old >saved
    run: skiff backup saved
    check: purge; skiff restore saved; has_objects
    replaces: saved
    slow: true
  restore:
    run: skiff restore "$FIXTURES/backup"
    check: has_files claimed default/db; has_objects
    done: holds a cluster
    slow: true
  snapshot-save:
    setup: stopped; echo old >saved
    run: skiff snapshot save saved
    check: is_snapshot saved
    replaces: saved
  snapshot-restore:
    setup: stopped; rm -r "$data/store"
    run: skiff snapshot restore "$FIXTURES/snapshot"
    check: has_objects
    slow: true
  support-bundle:
    setup: stopped
    run: skiff support-bundle
    check: tar -tzf skiff-support.tar.gz | grep -q host.json
  kubeconfig-merge:
    setup: stopped; own_kubeconfig
    run: skiff kubeconfig --merge
    check: is_merged
  kubeconfig-reformat:
    setup: |
      stopped
      mkdir .kube
      echo '{"apiVersion": "v1", "kind": "Config", "clusters": [{"name": "mine", "cluster": {}}]}' >.kube/config
    run: skiff kubeconfig --merge
    check: is_merged; grep -q '"mine"' .kube/config.*.bak
  kubectl:
    setup: stopped
    run: env PATH="$FIXTURES/bin" SKIFF_KUBECTL_MIRROR="http://$MIRROR" skiff kubectl version
    check: .cache/skiff/kubectl-* | grep -q downloaded
  check:
    run: skiff check
    check: is_purged
  envtest-path:
    run: skiff envtest path
    check: for name in etcd kube-apiserver kubectl; do test -x .cache/skiff/envtest/*/$name; done
  kind-link:
    run: skiff kind link bin
    check: bin/kind version
  image-import:
    run: skiff image import --local "$FIXTURES/image.tar"
    check: has_image
  image-list:
    setup: stopped
    run: skiff image list --local
    check: has_image
  image-pull:
    run: skiff image pull --insecure-registry "$REGISTRY" "$IMAGE"
    check: skiff image list --local | grep -qF "$IMAGE"
  image-remove:
    setup: import_image old
    run: skiff image remove --local skiff.test/unused:v1
    check: images_are 0; import_image old; images_are 1
    done: not found
  image-prune:
    setup: import_image old; import_image new; images_are 2
    run: skiff image prune --local
    check: images_are 1; skiff image list --local | grep -q unused:v1
  image-lend:
    setup: stopped
    run: skiff image login --lend "$REGISTRY"
    check: skiff image login --withdraw "$REGISTRY"
  image-login:
    setup: skiff up
    run: skiff image login
    check: grep -q END .config/containers/certs.d/*/skiff.crt
    slow: true
  volume-export:
    setup: stopped
    run: skiff volume export pvc-1 saved.tar
    check: tar -xOf saved.tar --wildcards '*dir/file' | grep -qx old
  volume-import:
    setup: stopped
    run: skiff volume import pvc-2 "$FIXTURES/new.tar"
    check: has_files new pvc-2
    done: is not empty
  volume-replace:
    setup: stopped
    run: skiff volume import --replace pvc-1 "$FIXTURES/new.tar"
    check: has_files new
    history: timeline-
  volume-delete:
    setup: stopped
    run: skiff volume delete --yes pvc-1
    check: if grep -rx old "$data/agent/volumes"; then false; fi
    done: has no volume pvc-1
  volume-adopt:
    setup: mkdir disk; cp -a "$FIXTURES/data/agent/volumes/pvc-1" disk
    run: skiff volume adopt --yes disk
    check: has_files old; skiff volume list -o json | grep -q thisNode
    unrecorded: disk
  repository-add:
    setup: skiff up; mkdir backups; echo secret >password
    run: skiff volume repository add disk "$HOME/backups" --password-file password
    check: skiff volume repository init disk | grep -q 'found a'
    unrecorded: backups
    slow: true
  repository-init:
    setup: |
      skiff up
      mkdir backups
      skiff kubectl -n kube-system create secret generic backup-repository-disk \
          --from-literal=RESTIC_REPOSITORY="$HOME/backups" --from-literal=RESTIC_PASSWORD=secret
    run: skiff volume repository init disk
    check: skiff volume repository init disk | grep -q 'found a'
    unrecorded: backups
    slow: true
  kind-create:
    setup: own_kubeconfig; two_nodes
    run: kind create cluster --config two.yaml
    check: is_merged; skiff status --name kind-kind; [ "$(kind get nodes | wc -l)" = 2 ]
    done: already exist
    purge: purge_kind
    slow: true
  kind-delete:
    setup: own_kubeconfig; two_nodes; kind create cluster --config two.yaml
    run: kind delete cluster
    check: test ! -e "$data/clusters/kind-kind"; unmerged
    purge: purge_kind
    slow: true
  kind-delete-all:
    setup: kind create cluster
    # As in kind, a failure does not change the exit code.
    run: kind delete clusters --all
    check: kind delete clusters --all; test ! -e "$data/clusters/kind-kind"; unmerged
    purge: purge_kind
    slow: true
  kind-export-kubeconfig:
    setup: kind create cluster --kubeconfig other; own_kubeconfig
    run: kind export kubeconfig
    check: is_merged
    purge: purge_kind
    slow: true
  kind-export-logs:
    setup: kind create cluster
    run: kind export logs logs
    check: test -s logs/host.json; test -e logs/missing.txt
    purge: purge_kind
    slow: true
  kind-load-archive:
    setup: kind create cluster
    run: kind load image-archive "$FIXTURES/image.tar"
    check: has_image --name kind-kind
    purge: purge_kind
    slow: true
  kind-load-docker:
    setup: kind create cluster
    run: kind load docker-image hello:v1
    check: has_image --name kind-kind
    purge: purge_kind
    slow: true
  manual:
    run: skiff manual pages
    check: grep -q SYNOPSIS pages/skiff.1

without-a-row:
  It only reads and prints:
  - skiff clusters
  - skiff completion
  - skiff config
  - skiff dashboard
  - skiff node list
  - skiff pod-range list
  - skiff server list
  - skiff services
  - skiff snapshot inspect
  - skiff status
  - skiff token
  - skiff token list
  - skiff volume backups
  - skiff volume list
  - skiff volume repository list
  - skiff volume status
  - skiff why
  - kind
  - kind build node-image
  - kind get clusters
  - kind get kubeconfig
  - kind get nodes
  - kind version
  It sends requests, and servers and agents do the writing:
  - skiff manifests prune
  - skiff pod-range add
  - skiff pod-range remove
  - skiff server confirm-restore
  - skiff server remove
  - skiff server revoke-node
  - skiff server rotate-keys
  - skiff server rotate-secrets-key
  - skiff token create
  - skiff token revoke
  - skiff volume adopt-backups
  - skiff volume backup
  - skiff volume clone
  - skiff volume failover
  - skiff volume move
  - skiff volume recover
  - skiff volume repository remove
  - skiff volume restore
  - skiff volume snapshot
  - skiff volume verify
  It only signals an agent:
  - skiff stop-pods
  It writes only to a tmpfs that ends with it:
  - skiff exec
  It is a child of a row's command, and its operations are counted there:
  - skiff backup-step export
  - skiff backup-step import
  - skiff keep
  - skiff node clean
  It outlives the command that starts it, and `faults::rounds` and `faults::disk` kill it and fill its disk:
  - skiff monitor
  - skiff node switch-monitor
  - skiff switch
  Its state belongs to a container engine, and `crashes` in the kernel tests of the runtime kills it and runs it twice:
  - skiff oci
  It needs a second binary and several machines, and `upgrade::command` kills it at each step:
  - skiff upgrade
