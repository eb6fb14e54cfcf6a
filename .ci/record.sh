# The record of results, by which a full run skips sections. Sourced by .ci/run.

# One line for each finished section: tree, commit, section, result, seconds, CPU seconds and the hash of its inputs.
record=target/ci/record.tsv

# Prints the hash of the working tree, with its untracked files.
working_tree() (
    directory=$(mktemp -d)
    trap 'rm -r "$directory"' EXIT
    export GIT_INDEX_FILE=$directory/index
    # With the timestamps of the real index, only changed files are read.
    cp -p "$(git rev-parse --git-dir)/index" "$GIT_INDEX_FILE" && git add --all && git write-tree
)

# Prints the commit, with a plus if the working tree differs from it. Some sections test the one, some the other.
source_state() {
    local tree changed=+
    tree=$(working_tree) || return
    [ "$tree" != "$(git rev-parse 'HEAD^{tree}')" ] || changed=
    printf '%s\t%s\n' "$tree" "$(git rev-parse HEAD)$changed"
}

# Prints the hash of a section's inputs, as the run found them.
input_hash() {
    local pathspecs
    mapfile -t pathspecs < <(inputs_of "$1")
    if [[ ${#pathspecs[@]} -eq 0 || -z $initial_state ]]; then
        echo "$initial_state"
    else
        git diff-tree -r "$(git hash-object -t tree /dev/null)" "${initial_state%$'\t'*}" -- "${pathspecs[@]}"
    fi | git hash-object --stdin
}

# record_result SECTION RESULT SECONDS CPU_SECONDS. A result counts only if the source is still as the run found it.
record_result() {
    [ -n "$initial_state" ] && [ "$(source_state)" = "$initial_state" ] || return 0
    printf '%s\t%s\t%s\t%s\t%s\t%s\n' "$initial_state" "$@" "$(input_hash "$1")" >>$record
}

# Prints a section's last result and its times: with the same inputs for `full`, and otherwise on this very commit.
last_result() {
    local inputs=none
    [ "$command" != full ] || inputs=$(input_hash "$1")
    touch $record
    awk -F '\t' -v state="$initial_state" -v section="$1" -v inputs="$inputs" '
        ($1 FS $2 == state || $7 == inputs) && $3 == section { last = $4 " " $5 " " $6 + 0 }
        END { print last ? last : "not-run 0 0" }' $record
}

# Prints the last result of each given section. Succeeds only if all have passed.
verdict() {
    local name result seconds cpu_seconds missing=()
    for name in "$@"; do
        read -r result seconds cpu_seconds < <(last_result "$name")
        print_result "$name" "$result" "$seconds" "$cpu_seconds"
        [ "$result" = ok ] || missing+=("$name")
    done
    if [[ $initial_state == *+ || $(source_state) != "$initial_state" ]]; then
        echo "not passed: the working tree has uncommitted changes, or has changed during the run"
    elif [ ${#missing[@]} -gt 0 ]; then
        echo "not passed: \`.ci/run ${command/status/strict}\` resumes with ${missing[*]}"
    elif [ "$command" = full ]; then
        echo "passed: all $# sections, on $(git rev-parse --short HEAD) or with the same inputs"
        return 0
    else
        echo "passed: all $# sections on $(git rev-parse --short HEAD)"
        return 0
    fi
    return 1
}

print_result() {
    printf '%-14s %-7s %5d s %5d CPU s\n' "$@"
}
