# The sections of the gate. Sourced by .ci/run.

TIMEFORMAT='took %0R s, with %0U s of user and %0S s of system CPU time'

# Builds the programs as `cargo test --workspace` does: another selection of packages would resolve other features and
# recompile most dependencies.
programs() {
    cargo build --locked --workspace --bins --tests
}

# Go compiles and links faster without debug info. All sections use the same flags, and so share compiled packages.
export GOFLAGS="${GOFLAGS:-} -gcflags=all=-dwarf=false -ldflags=-w"

# Runs a Go subcommand in the module that pins etcd.
etcd_go() {
    CGO_ENABLED=0 GOGC=400 GOTOOLCHAIN=auto go -C tests/etcd "$1" -trimpath "${@:2}"
}

section_tools() {
    local missing=()
    command -v cc >/dev/null || missing+=(gcc libc6-dev)
    command -v openssl >/dev/null || missing+=(openssl)
    command -v strace >/dev/null || missing+=(strace)
    command -v go >/dev/null || missing+=(golang-go)
    apt_install "${missing[@]}"
}

# Builds etcd, etcdctl and etcdutl with Go, at the version that tests/etcd/go.mod pins. They are rebuilt only when the
# module changes.
section_packages() {
    section_tools
    local built=target/ci/etcd
    if ! cmp -s tests/etcd/go.sum $built/go.sum || ! cmp -s tests/etcd/steady/main.go $built/steady.go; then
        mkdir -p $built
        # From 1.21 on, Go downloads the toolchain that the module requires.
        [ -n "$(go env GOTOOLCHAIN)" ] || {
            echo "$(go version) is too old to build etcd: 1.21 or newer is required (https://go.dev/dl)"
            return 1
        }
        etcd_go build -o "$PWD/$built/etcd" go.etcd.io/etcd/server/v3
        etcd_go build -o "$PWD/$built/" go.etcd.io/etcd/etcdctl/v3 go.etcd.io/etcd/etcdutl/v3
        etcd_go build -o "$PWD/$built/" ./steady
        cp tests/etcd/go.sum $built/
        cp tests/etcd/steady/main.go $built/steady.go
    fi
    etcd_go build -o "$PWD/$built/" ./certificates
    $built/etcd --version
    $built/etcdctl version
    $built/etcdutl version
}

section_format() {
    cargo fmt --all --check
    ! gofmt -l tests/etcd examples testbed/detcdtest | grep .
}

# Also checks that the bans of clippy.toml take effect, on a crate that violates them.
section_lint() {
    sleep "${lint_delay:-0}"
    # It reuses the C libraries and proc macros of `build`.
    cargo clippy --workspace --all-targets --locked -- -D warnings
    # The fuzz targets have a lock file of their own, which changes with the crates' dependencies.
    cargo metadata --locked --format-version 1 --manifest-path tests/fuzz/Cargo.toml >/dev/null
    heading "lint: the bans of clippy.toml"
    local bad=target/ci/bans output banned
    mkdir -p "$bad/src"
    printf '[package]\nname = "bans"\nedition = "2024"\n[workspace]\n' >"$bad/Cargo.toml"
    cat >"$bad/src/lib.rs" <<'RUST'
pub fn hashed() -> std::collections::HashMap<u8, u8> { Default::default() }
pub fn clock() -> std::time::Instant { std::time::Instant::now() }
pub fn float() -> f64 { 0.0 }
pub fn file() -> bool { std::fs::read("x").is_ok() }
pub fn socket() -> bool { std::net::TcpListener::bind("x").is_ok() }
pub fn thread() { std::thread::sleep(std::time::Duration::ZERO) }
RUST
    touch "$bad/src/lib.rs"
    output=$(CLIPPY_CONF_DIR=$PWD CARGO_TARGET_DIR=$bad/target \
        cargo clippy --quiet --manifest-path "$bad/Cargo.toml" 2>&1 || true)
    for banned in std::collections::HashMap std::time::Instant f64 std::fs::read std::net::TcpListener \
        std::thread::sleep; do
        grep -q "disallowed.*\`$banned\`" <<<"$output" || {
            printf 'clippy.toml does not ban %s:\n%s\n' "$banned" "$output"
            return 1
        }
    done
    echo "clippy rejects each of them"
}

section_build() {
    time cargo test --workspace --locked --no-run
    # `cargo test` builds only the programs of packages that have integration tests.
    programs
}

# run_tests PACKAGES [ARGUMENT...] runs the README's test command, for these packages or for all if there are none.
run_tests() {
    programs
    DETCD_TESTED=$1 DETCD_PREBUILT=1 cargo test --workspace --locked --no-fail-fast \
        --config "target.'cfg(all())'.runner = ['$PWD/.ci/test-binary']" "${@:2}"
}

section_test() {
    # Without etcd, many tests would be skipped.
    needs_etcd
    run_tests ''
}

# Prints the packages with files that have changed since this branch left `origin/main`, or else `main`. A change of the
# workspace's own settings counts for all.
changed_packages() {
    local base file directory
    base=$(git merge-base HEAD origin/main 2>/dev/null || git merge-base HEAD main 2>/dev/null) || base=HEAD
    { git diff --name-only --no-renames "$base" && git ls-files --others --exclude-standard; } | while read -r file; do
        if [[ $file == Cargo.* || $file == .cargo/* || $file == rust-toolchain.toml ]]; then
            git ls-files '*/Cargo.toml'
            continue
        fi
        directory=$(dirname "$file")
        until [ -e "$directory/Cargo.toml" ]; do directory=$(dirname "$directory"); done
        echo "$directory/Cargo.toml"
    done | sort --unique | xargs --no-run-if-empty sed --separate -n '0,/^name = /s/^name = "\(.*\)"/\1/p'
}

# The last part of `.ci/run quick`.
section_changed() {
    local packages
    packages=$(changed_packages | xargs echo detcd-tidy)
    echo "testing $packages"
    # These two are workspaces of their own.
    [[ $packages != *detcd-mixed* ]] || echo "testbed/mixed has changed, too; only \`.ci/run mixed\` checks it"
    [[ $packages != *detcd-fuzz* ]] || echo "tests/fuzz has changed, too; only \`.ci/run fuzz\` checks it"
    [[ $packages != *detcd-tests* ]] || needs_etcd
    run_tests "$packages"
}

# One seed of the broadest scenarios, with the binary of `build`; `catalogue` runs forty of all. The seed is fixed, so a
# failure is due to the change. `cargo run --release` draws fresh ones.
section_scenarios() {
    programs
    target/debug/detcd-sim run swarm drills archive changing-members users --seed 0 --out target/ci/failures
}
