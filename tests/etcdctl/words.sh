# Shell functions for `commands` and `access`. Each section of those files runs in its own bash, in an empty directory.

# Asks these members instead of the first one.
at() { ETCDCTL_ENDPOINTS=$1 "${@:2}"; }

# The ID that is in what this command prints, as `lease grant` and `member add` do.
id() { "$@" | grep --only-matching --extended-regexp --max-count=1 '\b[0-9a-f]{13,16}\b' | head --lines=1; }

# The ID of the member with this name.
member() { etcdctl member list | sed --quiet "s/^\([0-9a-f]*\), [a-z]*, $1, .*/\1/p"; }

# The field $1 of what this command answers.
field() { "${@:2}" --write-out=fields | sed --quiet "s/^\"$1\" : //p"; }

# The revision that the next write makes.
next() { echo $(($(field Revision etcdctl get x) + 1)); }

# A transaction of compares, what is done if they hold, and what if not. Each is an argument, and may have lines.
txn() { printf '%s\n' "$1${1:+$'\n'}" "$2${2:+$'\n'}" "$3${3:+$'\n'}" | etcdctl txn "${@:4}"; }

# Lets a command run that does not end by itself. When the condition $1 holds, and a moment later, in which it might say
# too much, it gets what Ctrl-C sends. Its output comes in one piece.
interrupt_when() {
    local output=$BASHPID.output errors=$BASHPID.errors pid status
    : >"$output"
    # Bash lets what is in the background ignore Ctrl-C.
    env --default-signal=INT "${@:2}" <&0 >"$output" 2>"$errors" &
    pid=$!
    until_so eval "! kill -0 $pid || $1"
    sleep 0.3
    kill -INT $pid 2>/dev/null
    wait $pid
    status=$?
    cat "$output"
    cat "$errors" >&2
    return $status
}

# A condition for that: the command has printed so many lines.
has_printed() { [ "$(wc --lines <"$output")" -ge "$1" ]; }

# Interrupts a command when it has printed all its lines, which are so many.
lines() { interrupt_when "has_printed $1" "${@:2}"; }

# Interrupts a command that prints nothing when it has begun to watch. By then it has said what Ctrl-C shall do.
watching() { until_so has_watchers 0 && interrupt_when 'has_watchers 1' "$@"; }

# Types into an interactive watch. After each request stands how many lines there are when it has been answered.
typed() {
    local keyboard=$BASHPID.keyboard requests=("$@")
    mkfifo "$keyboard"
    interrupt_when type_requests etcdctl watch --interactive <>"$keyboard"
    echo "status $?"
    rm "$keyboard"
}

type_requests() {
    local at
    for ((at = 0; at < ${#requests[@]}; at += 2)); do
        echo "${requests[at]}" >"$keyboard"
        until_so has_printed "${requests[at + 1]}" || return
    done
}

# Whether the first member has so many watchers.
has_watchers() {
    curl --silent --max-time 10 "$client1/metrics" | grep --line-regexp "etcd_debugging_mvcc_watcher_total $1"
}

# Whether so many keys begin with $2.
has_keys() { [ "$(etcdctl get "$2" --prefix --keys-only | grep --count .)" = "$1" ]; }

# Whether the member knows that it stores more than so many bytes. etcd notices a moment after the write.
stores() { [ "$(field DBSize etcdctl endpoint status)" -gt "$1" ]; }

# Runs commands at the same time, and shows how each ends, without the log of its attempts.
together() {
    local at
    for ((at = 1; at <= $#; at++)); do
        { eval "${!at}"; echo "status $?"; } >$at.together 2>&1 &
    done
    wait
    for ((at = 1; at <= $#; at++)); do
        grep --invert-match '^{"level":' $at.together | while read -r line; do echo "${!at}: $line"; done
    done
}

# Tries a command, silently, until it succeeds; 40 seconds at most.
until_so() {
    local end=$((SECONDS + 40))
    while [ $SECONDS -lt $end ]; do
        if "$@" >/dev/null 2>&1; then return 0; fi
        sleep 0.1
    done
    echo "it never succeeded: $*" >&2
    return 1
}

# Whether a command prints this.
says() { "${@:2}" | grep --quiet --fixed-strings "$1"; }

# Starts a member that was added as $1, with the ports that are kept for it. It ends with the section.
join() {
    local cluster
    cluster=$(etcdctl member list | awk -F ', ' -v new="$1" '{ printf "%s%s=%s", sep, $3 ? $3 : new, $4; sep = "," }')
    "$SERVER" --name "$1" --data-dir "$1" --initial-cluster-state existing --initial-cluster "$cluster" \
        --listen-client-urls "http://$spare" --advertise-client-urls "http://$spare" \
        --listen-peer-urls "$spare_peer" --initial-advertise-peer-urls "$spare_peer" >"$1.log" 2>&1 &
}

# Runs a command as a user whose password is its name and `-secret`. `nobody` does not log in.
as() { if [ "$1" = nobody ]; then "${@:2}"; else ETCDCTL_USER=$1:$1-secret "${@:2}"; fi; }

# Runs a command as nobody, app and root, and shows how it ends for each.
each() {
    local user
    for user in nobody app root; do
        as $user "$@" 2>&1
        echo "$user: status $?"
    done
}

# Runs a command with the certificate of this name.
showing() { ETCDCTL_CERT=../keys/$1.crt ETCDCTL_KEY=../keys/$1.key "${@:2}"; }

# Adds a user with a role of the same name.
enrol() { etcdctl user add "$1:$1-secret" && etcdctl role add "$1" && etcdctl user grant-role "$1" "$1"; }

# Lets in only root, and app, which reads and writes what begins with app/.
restrict() {
    enrol root && enrol app && etcdctl role grant-permission app readwrite app/ --prefix && etcdctl auth enable
}

# Waits until each member has applied all that is agreed. One that has not may ask nobody for a password.
catch_up() {
    local client
    for client in ${all//,/ }; do until_so at "$client" as root etcdctl get k; done
}

# The token that a user gets for its password. etcdctl does not show it.
token() {
    curl --silent --max-time 10 "$client1/v3/auth/authenticate" --data "{\"name\":\"$1\",\"password\":\"$1-secret\"}" |
        sed 's/.*"token":"\([^"]*\)".*/\1/'
}

# Runs a command with a token, which need not be a JWT.
bearing() { ETCDCTL_AUTH_JWT_TOKEN=$1 "${@:2}"; }

# Writes what it reads as a part of a JWT.
jwt_part() { basenc --base64url --wrap=0 | tr --delete =; }

# A JWT that no member has made: the name of an RSA key, the user, the revision of users, and the seconds that are left.
jwt() {
    local signed
    signed=$(printf '{"alg":"RS256","typ":"JWT"}' | jwt_part)
    signed+=.$(printf '{"username":"%s","revision":%d,"exp":%d}' "$2" "$3" $((EPOCHSECONDS + $4)) | jwt_part)
    echo "$signed.$(printf %s "$signed" | openssl dgst -sha256 -sign "../keys/$1.key" | jwt_part)"
}

# What a JWT says, with the minutes for which it counts in place of its end.
claims() {
    python3 -c 'import base64, json, sys, time
head, body = (json.loads(base64.urlsafe_b64decode(part + "==")) for part in sys.argv[1].split(".")[:2])
body["exp"] = round((body["exp"] - time.time()) / 60)
print(json.dumps([head, body], sort_keys=True))' "$1"
}

# All members serve, know the version of the cluster, and the first one leads. etcd may first take its data for 3.5's.
is_ready() {
    local status
    status=$(at "$all" etcdctl endpoint status) || return 1
    [ "$(grep --count --extended-regexp ', [0-9.]+, 3\.7\.0, ' <<<"$status")" = "$MEMBERS" ] || return 1
    [ "$(etcdctl member list | grep --count ' started, ')" = "$MEMBERS" ] || return 1
    at "$all" etcdctl endpoint health || return 1
    [ "$(head --lines=1 <<<"$status" | cut -d, -f9)" = " true" ] && return 0
    at "$all" etcdctl move-leader "$(member m1)"
    return 1
}
