#!/bin/bash
# Runs commands typical of scripts written for old etcd versions, using the etcdctl in PATH:
#
#     etcdctl.sh ENDPOINT...
set -euo pipefail
place=$(mktemp -d)
trap 'rm -r "$place"' EXIT
ETCDCTL_ENDPOINTS=$(IFS=, && echo "$*")
export ETCDCTL_API=3 ETCDCTL_ENDPOINTS

expect() {
    [ "$2" = "$3" ] || {
        printf '%s gave:\n%s\ninstead of:\n%s\n' "$1" "$2" "$3" >&2
        exit 1
    }
}

key=clients/etcdctl/key
expect put "$(etcdctl put "$key" one)" OK
expect get "$(etcdctl get "$key")" "$key"$'\n'one
revision=$(etcdctl get "$key" --write-out json | sed 's/.*"mod_revision":\([0-9]*\).*/\1/')
expect txn "$(printf 'value("%s") = "one"\n\nput %s two\n\n\n' "$key" "$key" | etcdctl txn)" $'SUCCESS\n\nOK'
expect del "$(etcdctl del "$key")" 1

# The watch begins in the past, so that it need not be waited for, and does not end by itself.
exec {events}< <(exec etcdctl watch "$key" --rev "$revision")
watch=$!
seen=$(timeout 10 head -n 8 <&"$events")
kill "$watch"
expect watch "$seen" "$(printf '%s\n' PUT "$key" one PUT "$key" two DELETE "$key")"

# A key outlives its lease's TTL while that is kept alive, and goes with the lease. The TTL has to cover the start of
# two more processes on a busy machine, and the delay of grpc-proxy.
lease=$(etcdctl lease grant 6 | cut -d ' ' -f 2)
expect "put --lease" "$(etcdctl put --lease "$lease" "$key" leased)" OK
etcdctl lease keep-alive "$lease" >"$place/renewals" &
sleep 9
kill $!
expect "get, with a lease that is kept alive" "$(etcdctl get "$key" --print-value-only)" leased
expect "lease revoke" "$(etcdctl lease revoke "$lease")" "lease $lease revoked"
expect "get, with a lease that is revoked" "$(etcdctl get "$key")" ""

expect lock "$(etcdctl lock clients/etcdctl/lock echo held)" held
# These ask each member on its own.
etcdctl endpoint health >/dev/null
expect "endpoint status" "$(etcdctl endpoint status | wc -l)" $#
ETCDCTL_ENDPOINTS=$1 etcdctl snapshot save "$place/backup" >/dev/null
echo "basics, lease, lock, status and backup with $(etcdctl version | head -n 1)"
