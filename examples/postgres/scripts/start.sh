#!/bin/sh
# Starts the server with the given options. Creates the data directory on the first start.
set -eu
if [ ! -d "$PGDATA" ]; then
    # The rename keeps an interrupted initdb from leaving a partial data directory.
    new=$PGDATA.new
    rm -rf "$new"
    echo "$PGPASSWORD" >/tmp/password
    initdb --pgdata "$new" --username "$PGUSER" --pwfile /tmp/password --auth-local trust --auth-host scram-sha-256 \
        --encoding UTF8 --no-locale --data-checksums --no-instructions
    rm /tmp/password
    echo 'host all all all scram-sha-256' >>"$new/pg_hba.conf"
    echo "CREATE DATABASE \"$PGDATABASE\"" | postgres --single -D "$new" -c exit_on_error=on template1 >/dev/null
    sync "$new/pg_hba.conf"
    mv "$new" "$PGDATA"
    sync "$(dirname "$PGDATA")"
fi
# fsGroup makes the volume group-writable, which PostgreSQL refuses.
chmod 700 "$PGDATA"
exec postgres -c listen_addresses='*' "$@"
