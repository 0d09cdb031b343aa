#!/bin/sh
# Applies each migration that the table schema_migrations does not list, in a transaction of its own.
set -eu
until pg_isready --quiet; do sleep 0.2; done
psql --quiet --command 'CREATE TABLE IF NOT EXISTS schema_migrations (name text PRIMARY KEY)'
for file in /chart/*.sql; do
    psql --quiet --set ON_ERROR_STOP=1 --set file="$file" --set name="${file##*/}" <<'SQL'
BEGIN;
INSERT INTO schema_migrations VALUES (:'name') ON CONFLICT DO NOTHING;
\if :ROW_COUNT
    \i :file
    \echo applied :name
\endif
COMMIT;
SQL
done
