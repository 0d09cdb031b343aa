#!/bin/sh
# The tutorial's guest book, as a CGI script. A POST adds its body as an entry, and every request lists the
# entries.
set -eu

# respond STATUS TEXT: sends the response and exits.
respond() {
    printf 'Status: %s\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n%s\n' "$1" "$2"
    exit
}

[ "${CONTENT_LENGTH:-0}" -le 1000 ] || respond '413 Content Too Large' 'An entry may have at most 1,000 bytes.'
message=
[ "$REQUEST_METHOD" != POST ] || message=$(head -c "${CONTENT_LENGTH:-0}")

# psql quotes :'message' as a literal, so an entry cannot inject SQL.
entries=$(
    psql --quiet --tuples-only --no-align --set ON_ERROR_STOP=1 --set "message=$message" <<'SQL'
INSERT INTO entries (message) SELECT :'message' WHERE :'message' <> '';
SELECT '- ' || message FROM entries ORDER BY id;
SQL
) || respond '503 Service Unavailable' 'The database is not available.'
respond '200 OK' "${entries:-The guest book is empty.}"
