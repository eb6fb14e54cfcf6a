# What each section reads. Its result stays valid until one of these files changes. Sourced by .ci/run.

# Prints the inputs of a section as Git pathspecs, or nothing if it depends on the whole commit. `install` and
# `programs` must stay among those, because they build the last commit instead of the working tree.
inputs_of() {
    local prose=(':!docs' ':!*README.md' ':(glob,exclude)*.md' ':!.github')
    local cargo=(.ci .cargo Cargo.toml Cargo.lock rust-toolchain.toml)
    local simulator=("${cargo[@]}" core sim scenarios replay shim/recording testbed/{build,commit} "${prose[@]}")
    local programs=("${simulator[@]}" shim testbed examples tests packaging/requirements.txt)
    local pathspecs=()
    case $1 in
        model) pathspecs=(.ci tests/model) ;;
        deny) pathspecs=("${cargo[@]}" deny.toml '*/Cargo.toml') ;;
        catalogue) pathspecs=("${simulator[@]}") ;;
        mixed) pathspecs=("${simulator[@]}" testbed/mixed clippy.toml rustfmt.toml) ;;
        zoo | servers | real | power | differential | formats | shapes | speed | upgrade | libraries | services | \
            archives | integrations | console | fuzz | docs | fidelity | incidents | pages | diagnosis | peaks | \
            conformance | old_etcd | failover | disks | standby)
            pathspecs=("${programs[@]}")
            ;;
        alerts | api | arm64 | macos | madsim | types) pathspecs=("${programs[@]}" packaging clippy.toml) ;;
        # A page may link to any file.
        manual) pathspecs=(.) ;;
        # These also run the commands of guides, or compare their figures.
        clients | recovery | deployment | thorough)
            pathspecs=(. ':!.github' ':!ARCHITECTURE.md' ':!CONTRIBUTING.md' ':!SECURITY.md')
            ;;
    esac
    [ ${#pathspecs[@]} -eq 0 ] || printf '%s\n' "${pathspecs[@]}"
}
