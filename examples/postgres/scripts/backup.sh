#!/bin/sh
# Dumps the database to /backups/TIME.dump, and deletes all but the newest $KEEP dumps.
set -eu
until pg_isready --quiet; do sleep 0.2; done
cd /backups
find . -name '*.partial' -mmin +1440 -exec rm {} +
partial=$(hostname).partial
dump=$(date -u +%Y%m%dT%H%M%SZ).dump
pg_dump --format custom --file "$partial"
mv "$partial" "$dump"
sync .
printf '%s\n' ./*.dump | sort -r | tail -n "+$((KEEP + 1))" | xargs -r rm
echo "$dump"
