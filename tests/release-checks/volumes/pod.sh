#!/bin/sh
# pod.sh postgres|shells|farewell: the commands of the pod in databases.py. Its volume is /data.
set -eu
schema='CREATE TABLE notes (id bigint PRIMARY KEY, body text); CREATE INDEX bodies ON notes (body);
    CREATE TABLE total (notes bigint); INSERT INTO total VALUES (0);'

case $1 in
    postgres)
        if [ ! -e /data/postgres ]; then
            initdb --data-checksums --auth trust --wal-segsize 1 --no-locale /data/new
            echo "$schema CREATE EXTENSION amcheck;" | postgres --single -j -D /data/new postgres
            mv /data/new /data/postgres
        fi
        # Little memory and WAL, so that it overwrites pages and recycles segments all the time.
        exec postgres -D /data/postgres -c shared_buffers=1MB -c min_wal_size=2MB -c max_wal_size=4MB -c jit=off
        ;;
    # Each connection gets a database's own shell, which exits at the first error.
    shells)
        trap exit INT
        rm -f /data/farewell
        nc -ll -p 7000 -e psql -qAt -v ON_ERROR_STOP=1 -h 127.0.0.1 postgres &
        port=7001
        for mode in delete:0 wal:0 wal:268435456; do
            [ -e /data/$port.db ] || /usr/bin/sqlite3 /data/$port.db "PRAGMA journal_mode=${mode%:*}; $schema"
            printf '%s\n' '.timeout 60000' '.output /dev/null' "PRAGMA mmap_size=${mode#*:}; PRAGMA wal_autocheckpoint=50;" .output >/tmp/$port
            nc -ll -p $port -e /usr/bin/sqlite3 -batch -bail -init /tmp/$port /data/$port.db &
            port=$((port + 1))
        done
        wait
        ;;
    # Makes the last copy of a move long enough to be interrupted.
    farewell) dd if=/dev/urandom of=/data/farewell bs=1M count=32 ;;
esac
