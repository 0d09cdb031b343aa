# The functions of the rows' scripts. The variables are described in stage.py.
# shellcheck shell=bash

# up [FLAG...]: starts the stage's cluster.
up() { skiff up --port "$PORT" "$@"; }

# count ARGUMENT...: the number of objects that `kubectl get` finds.
count() { kubectl get "$@" --output name | wc -l; }

# eventually COMMAND...: repeats a command until it succeeds. The step's time limit ends the wait.
eventually() { until "$@" 2>/dev/null; do sleep 0.02; done; }

# exits STATUS COMMAND...: runs a command that must exit with this status.
exits() {
    local status=0
    "${@:2}" || status=$?
    [ "$status" = "$1" ] || { echo "the status was $status"; false; }
}

# reach URL: waits until a URL answers in the cluster's network, and prints the answer.
reach() { skiff exec -- sh -c "until curl -sf --connect-timeout 0.1 $1; do sleep 0.01; done"; }

# background NAME COMMAND...: starts a command that writes to NAME.log, and runs until `finish NAME` or the scene's end.
background() {
    "${@:2}" >"$1.log" 2>&1 &
    echo $! >"$1.pid"
}

# finish NAME...: ends those commands of `background` that run.
finish() {
    local name pid
    for name; do
        [ -e "$name.pid" ] || continue
        pid=$(<"$name.pid")
        rm "$name.pid"
        kill "$pid" 2>/dev/null || continue
        while [ -e "/proc/$pid" ]; do sleep 0.005; done
    done
}
