# Run a disposable PostgreSQL server in the foreground.
set -eu
cd "$SERVICE_DB_DIR"

# PostgreSQL refuses to run as root, which is the usual user in a container.
as_user=
if [ "$(id -u)" = 0 ]; then
    chown nobody .
    as_user="setpriv --reuid=nobody --regid=$(id -g nobody) --clear-groups"
fi

# Other users of the machine can reach the port, but cannot read this directory.
od -An -N16 -tx1 /dev/urandom | tr -d ' ' > password
chmod a+r password

$as_user initdb -D data -U test -A scram-sha-256 --pwfile=password -E UTF8 --no-locale --no-sync > /dev/null
exec $as_user postgres -D data -h 127.0.0.1 -p "$SERVICE_DB_PORT" -k '' -F \
    -c dynamic_shared_memory_type=mmap -c default_transaction_isolation="$ISOLATION"
