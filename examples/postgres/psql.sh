# Run psql against the service, and stop at the first error.
set -eu
PGPASSWORD=$(cat "$SERVICE_DB_DIR/password")
export PGPASSWORD
exec psql -X -q -w -v ON_ERROR_STOP=1 -h 127.0.0.1 -p "$SERVICE_DB_PORT" -U test -d postgres "$@"
