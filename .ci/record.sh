# The record of results, by which a full run resumes. Sourced by .ci/run.

# One line for each finished section: tree, commit, section, result and seconds.
record=target/ci/record.tsv

# Prints the hash of the working tree, with its untracked files.
working_tree() (
    directory=$(mktemp -d)
    trap 'rm -r "$directory"' EXIT
    export GIT_INDEX_FILE=$directory/index
    git read-tree HEAD && git add --all && git write-tree
)

# Prints the commit, with a plus if the working tree differs from it. Some sections test the one, some the other.
source_state() {
    local tree changed=+
    tree=$(working_tree) || return
    [ "$tree" != "$(git rev-parse 'HEAD^{tree}')" ] || changed=
    printf '%s\t%s\n' "$tree" "$(git rev-parse HEAD)$changed"
}

# record_result SECTION RESULT SECONDS. A result counts only if the source is still as the run found it.
record_result() {
    [ -n "$initial_state" ] && [ "$(source_state)" = "$initial_state" ] || return 0
    printf '%s\t%s\t%s\t%s\n' "$initial_state" "$@" >>$record
}

# Prints a section's last result and duration on the source that the run found.
last_result() {
    touch $record
    awk -F '\t' -v state="$initial_state" -v section="$1" '
        $1 FS $2 == state && $3 == section { last = $4 " " $5 }
        END { print last ? last : "not-run 0" }' $record
}

# Prints the last result of each given section. Succeeds only if all have passed on the current commit.
verdict() {
    local name result seconds missing=()
    for name in "$@"; do
        read -r result seconds < <(last_result "$name")
        print_result "$name" "$result" "$seconds"
        [ "$result" = ok ] || missing+=("$name")
    done
    if [[ $initial_state == *+ || $(source_state) != "$initial_state" ]]; then
        echo "not passed: the working tree has uncommitted changes, or has changed during the run"
    elif [ ${#missing[@]} -gt 0 ]; then
        echo "not passed: \`.ci/run full\` resumes with ${missing[*]}"
    else
        echo "passed: all $# sections on $(git rev-parse --short HEAD)"
        return 0
    fi
    return 1
}

print_result() {
    printf '%-14s %-7s %5d s\n' "$@"
}
