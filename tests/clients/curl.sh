#!/bin/bash
# Sends typical health-probe and ad hoc curl requests to each endpoint, over HTTP/1.1 and HTTP/2:
#
#     curl.sh ENDPOINT...
set -euo pipefail
place=$(mktemp -d)
trap 'rm -r "$place"' EXIT

fail() {
    echo "$1" >&2
    exit 1
}

# Calls with JSON: a path behind /v3/, a message, and what has to be in the answer.
call() {
    local answer
    answer=$(curl --silent --show-error --max-time 10 "$endpoint/v3/$1" --data "$2")
    [[ $answer == *"$3"* ]] || fail "/v3/$1 $2: $answer"
}

# The examples of etcd's guide: foo is Zm9v, bar is YmFy, and Zm9w the end of all that begins with foo.
json() {
    call kv/put '{"key": "Zm9v", "value": "YmFy"}' '"revision":"'
    call kv/range '{"key": "Zm9v"}' '"value":"YmFy"'
    call kv/range '{"key": "Zm9v", "range_end": "Zm9w"}' '"count":"1"'
    # The redirection below happens in the background, and must not leave the previous member's responses to be read.
    : >"$place/watched"
    curl --silent --no-buffer --max-time 10 "$endpoint/v3/watch" --data '{"create_request": {"key": "Zm9v"}}' \
        >"$place/watched" &
    local watch=$! wait
    for wait in {1..100}; do
        ! grep --quiet '"created":true' "$place/watched" || break
        sleep 0.05
    done
    call kv/txn '{"compare": [{"result": "EQUAL", "target": "VALUE", "key": "Zm9v", "value": "YmFy"}],
        "success": [{"requestPut": {"key": "Zm9v", "value": "bmV3"}}]}' '"succeeded":true'
    for wait in {1..100}; do
        ! grep --quiet '"value":"bmV3"' "$place/watched" || break
        sleep 0.05
    done
    kill "$watch" && wait "$watch" 2>/dev/null || true
    grep --quiet '"value":"bmV3"' "$place/watched" || fail "a watch has seen: $(cat "$place/watched")"
    call kv/range '{}' '"code":3'
}

for endpoint in "$@"; do
    for page in health version; do
        first=$(curl --silent --show-error --fail --http1.1 "$endpoint/$page")
        [[ $first == *'"health":"true"'* || $first == *'"etcdserver":"3.'* ]] || fail "/$page over HTTP/1.1: $first"
        second=$(curl --silent --show-error --http2-prior-knowledge --write-out '%{http_code}' "$endpoint/$page")
        # Without TLS, etcd has nothing but gRPC over HTTP/2, and says so.
        [ "$second" = "${first}200" ] || [ "$second" = 415 ] || fail "/$page over HTTP/2: $second"
    done
    # An empty message: it is not compressed, and has no bytes.
    printf '\0\0\0\0\0' | curl --silent --show-error --http2-prior-knowledge --data-binary @- \
        --header 'content-type: application/grpc' --header 'te: trailers' \
        --dump-header "$place/headers" --output "$place/answer" "$endpoint/etcdserverpb.Maintenance/Status"
    # The trailers come after the empty line that ends the headers.
    sed '1,/^\r$/d' "$place/headers" | grep -q $'^grpc-status: 0\r$' || fail "a call's headers: $(cat "$place/headers")"
    [ "$(stat --format %s "$place/answer")" -gt 5 ] || fail "a call has no answer"
    json
done
echo "health and version over HTTP/1.1 and HTTP/2, a call with its trailers, and calls and a watch with JSON"
