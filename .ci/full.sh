# The sections that only `.ci/run full` runs. Sourced by .ci/run.

# The released mains from which `upgrade` starts: the last one, and the newest of cluster versions 1, 4, 5 and 6. Only
# an older cluster version can be held and finalized.
released=$(cat testbed/mixed/previous)
older="7734d587b4784d24a1f6df5f57977fe5b81a3820 404a566028d6cb6fc24a8fc3fc486540e1240f4b
    9ffab7dabaabdd5c32735f3ed41b85102251c492 569bb5ec6bb90f683d4c5694eb9d1440a3d98352"

# All planted bugs of the core level compile, and change no digest unless they are selected. Two are found and shrunk,
# and the report of one is checked in a browser. `cargo zoo` hunts all.
section_zoo() {
    programs
    target/debug/zoo --shrink --seed 0 --seconds 15 watch-drops-one-event compacted-revision-unreadable \
        2>&1 | tee target/ci/zoo.log
    if grep 'with its switch' target/ci/zoo.log; then return 1; fi
    heading "zoo: the digests without a bug"
    local sim
    for sim in target/debug/detcd-sim target/zoo/bin/clean/detcd-sim; do
        $sim run swarm drills archive --seeds 0..4 --json | grep -o '"scenario":.*,"digest":"[0-9a-f]*"' | sort \
            >"target/ci/digests-$(basename "$(dirname $sim)")"
    done
    diff target/ci/digests-{debug,clean}
    heading "zoo: the report in a browser"
    needs_browser
    target/zoo/bin/watch-drops-one-event/detcd-replay report target/zoo/failures/watch-drops-one-event/*.shrunk.json \
        --html target/zoo/report.html
    replay/page/check target/zoo/report.html
}

# The pages of a passing run, an exceeded bound, a sweep, real servers and a simulated hour, in a browser.
section_pages() {
    needs_etcd
    needs_browser
    programs
    export PATH=$PWD/target/debug:$PWD/target/ci/etcd:$PATH
    rm -rf target/ci/pages
    replay/page/samples target/ci/pages
    replay/page/check target/ci/pages/passing.html overview.test.js
}

# The catalogue on fixed seeds, a few seeds twice to check determinism, and a crash at every step of a small run.
section_catalogue() {
    # The zoo's build of the unpatched tree saves a release build, if this run has made it.
    local sim=target/zoo/bin/clean/detcd-sim
    if ! grep -q '^zoo  *ok' "$results"; then
        cargo build --locked --release --bin detcd-run
        sim=target/release/detcd-run
    fi
    $sim list
    $sim run --seeds 0..20 --out target/ci/failures 2>&1 | tee target/ci/catalogue.log
    # The manual uses these seeds.
    if grep '^warning:' target/ci/catalogue.log; then return 1; fi
    $sim run --seeds 20..40 --out target/ci/failures
    $sim run --seeds 0..5 --verify-determinism --out target/ci/failures
    heading "crash points"
    local node seed
    for node in 1 2 3; do
        $sim crashpoints scenarios/tests/crashpoints.toml --seed 1 --node $node --max 5000 \
            --out target/ci/failures
    done
    for seed in 1 2 3; do
        $sim crashpoints scenarios/tests/key-change-crashpoints.toml --seed $seed --node 1 --max 5000 \
            --out target/ci/failures
    done
}

# The simulated tests that the gate runs with fewer cases.
section_thorough() {
    DETCD_THOROUGH=1 run_tests 'detcd-core detcd-sim detcd-scenarios detcd-replay detcd-server-sim detcd-examples'
}

# Each kind of fault at each of its levels: that clients see the same, and that a fault which does nothing never counts.
section_conformance() {
    DETCD_THOROUGH=1 run_tests detcd-tests conformance::
}

# Whole servers in simulation, each seed twice to check determinism.
section_servers() {
    programs
    target/debug/detcd-sim run server-swarm --seeds 0..4 --verify-determinism --out target/ci/failures
    target/debug/detcd-sim run server-drills --seeds 0..2 --verify-determinism --out target/ci/failures
    target/debug/detcd-sim run operator-swarm --seeds 0..4 --verify-determinism --out target/ci/failures
    target/debug/detcd-sim run overload-swarm --seeds 0..2 --verify-determinism --out target/ci/failures
    target/debug/detcd-sim run overload-swarm --seeds 2..24 --out target/ci/failures
}

# The previous release's core beside the current one, and the incompatibilities that are planted between them.
section_mixed() {
    local out=target/ci/mixed bug status
    rm -rf $out
    testbed/mixed/run cargo fmt --check
    testbed/mixed/run sim run mixed-swarm --seeds 0..100 --campaign $out/campaign \
        --at-least "mark:releases: a held upgrade was rolled back=1" \
        --at-least "mark:releases: a finalized upgrade was rolled back=1"
    testbed/mixed/run sim run mixed-swarm --seeds 0..4 --verify-determinism --out $out
    # One seed in six finds the rarer of them.
    for bug in testbed/mixed/bugs/*.patch; do
        heading "mixed: $bug"
        bug=$(basename "$bug" .patch) status=0
        testbed/mixed/run --bug "$bug" sim run mixed-swarm --seeds 0..50 --out "$out/$bug" >$out/log || status=$?
        compgen -G "$out/$bug/*.json" || { cat $out/log; echo "not found; exit status $status"; return 1; }
    done
    testbed/mixed/run cargo clippy --no-deps -- -D warnings
}

# Kills, pauses and restarts during 50,000 writes; the simulator's checkers verify the history.
section_real() {
    needs_etcd
    DETCD_REAL_CLUSTER=long integration real_cluster::
    local real=(target/debug/detcd-sim real --out target/ci/failures) seed
    heading "real: detcd under every fault"
    "${real[@]}" all-faults --server target/debug/detcd --seed 3
    heading "real: etcd's early lease expiry is found"
    # It is a race, which not every run hits.
    for seed in 1 2 3 4 5; do
        "${real[@]}" paused-leader --server target/ci/etcd/etcd --seed $seed \
            >target/ci/real.log || [ $? -eq 4 ] || break
    done
    grep 'leases violated.*too early' target/ci/real.log
}

# Power losses and kills of real members, and each fsync left out in turn.
section_power() {
    needs_etcd
    DETCD_POWER_LOSS=20 integration power_loss::
}

# More random requests than in `test`, against the etcd that `packages` builds.
section_differential() {
    needs_etcd
    DETCD_DIFFERENTIAL=20000 integration differential::
    heading "differential: three members"
    DETCD_DIFFERENTIAL=5000 DETCD_DIFFERENTIAL_MEMBERS=3 integration differential::
}

# Generated loads on detcd and on etcd.
section_shapes() {
    needs_etcd
    programs
    cargo build --locked --release --bin detcd
    target/debug/detcd-load shapes --detcd target/release/detcd --etcd target/ci/etcd/etcd --seeds 0..12
}

# No operation takes a tenth more CPU time than in the previous release, whose build is kept.
section_speed() {
    command -v jq >/dev/null || apt_install jq
    programs
    cargo build --locked --release --bin detcd
    local tree=target/released/$released-release
    if [ ! -e $tree/detcd ]; then
        unpack_released $released $tree
        (cd $tree && cargo build --locked --release --bin detcd --target-dir ../target)
        cp target/released/target/release/detcd $tree/detcd
    fi
    target/debug/detcd-load bench --detcd target/release/detcd --etcd $tree/detcd --op put,get,txn,lease-grant,watch \
        --rounds 7 --seconds 0.8 --connections 16 --json >target/ci/speed.json
    jq --exit-status '.operations | (.[] | "\(.op): \(.cpu_ratio)"), all(.cpu_ratio | . > 0 and . < 1.1)' \
        target/ci/speed.json
}

# The built-in incidents and every command of a step: on whole servers in simulation, on detcd and on etcd.
section_incidents() {
    needs_etcd
    programs
    local files server
    mapfile -t files < <(grep --files-with-matches '^steps = ' scenarios/{catalogue,tests}/*.toml)
    target/debug/detcd-sim run "${files[@]}" --set 'server={}' --seeds 2 --out target/ci/failures
    mapfile -t files < <(grep --files-without-match '^# Only in simulation' "${files[@]}")
    # A backup needs etcdctl, and its restore on etcd needs etcdutl.
    local -x PATH=$PWD/target/ci/etcd:$PATH
    for server in target/debug/detcd target/ci/etcd/etcd; do
        printf '%s\n' "${files[@]}" |
            xargs -n 1 -P 3 target/debug/detcd-sim real --server $server --seed 1 --out target/ci/failures
    done
}

# Four of etcd's bugs show on etcd 3.5.1, and none on the current release or on detcd. Neither raises a false alarm.
section_old_etcd() {
    needs_etcd
    programs
    CGO_ENABLED=0 GOTOOLCHAIN=auto go -C tests/etcd/v3.5.1 build -trimpath -o "$PWD/target/ci/etcd/etcd-3.5.1" \
        go.etcd.io/etcd/server/v3
    local real=(target/debug/detcd-sim real --seed 1 --out target/ci/failures) scenario symptom
    while read -r scenario symptom; do
        heading "old_etcd: $scenario"
        if "${real[@]}" "$scenario" --server target/ci/etcd/etcd-3.5.1 >target/ci/old_etcd.log; then return 1; fi
        grep "$symptom" target/ci/old_etcd.log
        "${real[@]}" "$scenario" --server target/ci/etcd/etcd --server target/debug/detcd --jobs 2
    done <<'BUGS'
compacted-read-in-txn members differ
crash-after-defrag was applied twice
future-watch-progress before its start revision
watch-after-snapshot lies behind it
BUGS
    heading "old_etcd: knobs, keys_only and HashKV"
    "${real[@]}" tests/etcd/v3.5.1/differences.toml --server target/ci/etcd/etcd-3.5.1 --json | grep '"left_out":\[\]'
}

# The simulator's latencies and outages against those of real members.
section_fidelity() {
    programs
    cargo build --locked --release --bin detcd
    python3 -B tests/procedures/fidelity.py target/debug/detcd-sim target/release/detcd
}

# What real clients see of a killed leader and of a stranded member, beside etcd. FAILOVER_KILLS is 10 by default.
section_failover() {
    needs_etcd
    needs_conda kubernetes-server=1.34.3
    needs_commands javac mvn
    cargo build --locked --release --bin detcd
    etcd_go build -o "$PWD/target/ci/etcd/probe" ./probe
    mvn --quiet --batch-mode --file tests/clients/java package
    python3 -m venv target/ci/pip
    local version
    for version in 4.0.5 5.0.0; do
        target/ci/pip/bin/pip install --quiet --upgrade --target "target/ci/patroni/Patroni $version" \
            "patroni[etcd3,psycopg3]==$version"
    done
    python3 -B tests/procedures/failover.py target/release/detcd target/ci/etcd/{etcd,probe} "${FAILOVER_KILLS:-10}"
    python3 -B tests/procedures/stranding.py target/release/detcd target/ci/etcd/{etcd,probe} target/clients/java \
        target/ci/kubernetes-server/bin target/ci/patroni/*
}

# One member and three fill file systems of 1 GiB again and again. It needs 5 GiB of memory.
section_disks() {
    cargo build --locked --release --bin detcd
    local members
    for members in 1 3; do
        as_root "$(command -v python3)" -B tests/procedures/full_disks.py target/release/detcd "$members"
    done
}

# Spans and metrics beside etcd's, profiles under load, and the parts of the memory against real leaks.
section_diagnosis() {
    needs_etcd
    programs
    cargo build --locked --release --bin detcd
    CGO_ENABLED=0 GOTOOLCHAIN=auto go -C tests/etcd/tracing build -trimpath -o "$PWD/target/ci/etcd/tracing" .
    CGO_ENABLED=0 GOTOOLCHAIN=auto go -C tests/etcd/tracing vet -trimpath .
    # As the packages have it.
    strip --strip-debug -o target/ci/stripped-detcd target/release/detcd
    python3 -B tests/procedures/diagnosis.py target/ci/stripped-detcd target/ci/etcd/{etcd,tracing} \
        target/debug/detcd-load
}

# The peak memory of each large operation, on a store that takes 75 % of the member's limit, a snapshot under a
# real cgroup limit, and the longest put during a change of a role and during Defragment.
section_peaks() {
    needs_etcd
    cargo build --locked --release --bin detcd --bin detcd-load
    python3 -B tests/procedures/peaks.py target/release/{detcd,detcd-load} target/ci/etcd/etcdctl
    as_root python3 -B tests/procedures/rejoin.py target/release/detcd
    python3 -B tests/procedures/pauses.py target/release/detcd
}

# Each alert fires on the samples of a real member that has its trouble.
section_alerts() {
    programs
    local prometheus=target/ci/prometheus
    if [ ! -x $prometheus/usr/bin/promtool ]; then
        mkdir -p $prometheus
        apt_update
        # It is unpacked, because installing it would start its service.
        (cd $prometheus && { apt-get download -qq promtool || apt-get download -qq prometheus; } &&
            dpkg-deb --extract ./*.deb .)
    fi
    as_root python3 -B tests/procedures/alerts.py target/debug/detcd $prometheus/usr/bin/promtool
}

# More generated backups, crash states and certificates than in `test`, judged by etcd's programs.
section_formats() {
    needs_etcd
    # Debian's etcd is unpacked, because installing it would start its service.
    local -x DETCD_OLD_ETCD_BIN=$PWD/target/ci/old-etcd/usr/bin/etcd
    if [ ! -x "$DETCD_OLD_ETCD_BIN" ]; then
        mkdir -p target/ci/old-etcd
        apt_update
        (cd target/ci/old-etcd && apt-get download -qq etcd-server && dpkg-deb --extract etcd-server_*.deb .)
    fi
    DETCD_ROUND_TRIPS=100 DETCD_CONVERSION_CRASHES=100 integration backups::
    DETCD_CERTIFICATES=200 integration security::certificate_verdicts::generated
}

# Rolling upgrades and rollbacks under load, with released mains. Their builds share a target directory.
section_upgrade() {
    needs_etcd
    local commit
    for commit in $older $released; do
        build_released $commit
        DETCD_RELEASED_BIN=$PWD/target/released/$commit/detcd integration restarts::upgrade::
    done
    python3 -B tests/procedures/upgrade.py target/debug/detcd target/released/$released/detcd
}

# unpack_released COMMIT DIRECTORY prepares an old tree for today's compiler, which has stricter lints.
unpack_released() {
    git cat-file -e $1 || { echo "commit $1 is missing; try git fetch --unshallow"; return 1; }
    mkdir -p $2
    git archive $1 | tar --extract --touch --directory $2
    cp rust-toolchain.toml $2
    sed -i 's/^unused_must_use = "deny"/unused_must_use = "allow"/' $2/Cargo.toml
}

# Unpacks a commit into target/released/COMMIT, and builds its `detcd` there.
build_released() {
    local tree=target/released/$1
    [ ! -e $tree/detcd ] || return 0
    unpack_released $1 $tree
    # All get the profiles of $released, which end the file. Those of 7734d58 optimise every dependency.
    sed -i '/^\[profile/,$d' $tree/Cargo.toml
    git show $released:Cargo.toml | sed -n '/^\[profile/,$p' >>$tree/Cargo.toml
    (cd $tree && cargo build --locked --profile unoptimised --package detcd --target-dir ../target)
    cp target/released/target/unoptimised/detcd $tree/detcd
}

# Runs the cross-crate tests that match a filter. Fails if none matches, or if one is skipped.
integration() {
    programs
    local log=target/ci/integration.log
    DETCD_PREBUILT=1 cargo test --locked --workspace --test it -- --nocapture "$1" 2>&1 | tee $log
    grep -q '^test result: ok. [1-9]' $log || { echo "no test matches $1"; return 1; }
    ! grep '^SKIPPED' $log
}

# For the toolchains of which Debian's packages are too old.
needs_commands() {
    local name
    for name in "$@"; do
        command -v "$name" >/dev/null || { echo "$name is required; CONTRIBUTING.md has the version" && return 1; }
    done
}

needs_browser() {
    local missing=()
    command -v chromium >/dev/null || missing+=(chromium)
    command -v openssl >/dev/null || missing+=(openssl)
    needs_commands npm
    apt_install "${missing[@]}"
}

needs_etcd() {
    section_packages >/dev/null
}

# Clients in other languages, the guides, etcdctl and Patroni. The package lists are updated in any case:
# tests/clients/run downloads Debian's old etcdctl without installing it.
section_clients() {
    needs_etcd
    local missing=() built=target/clients
    command -v curl >/dev/null || missing+=(curl)
    command -v age >/dev/null || missing+=(age)
    needs_commands javac mvn npm
    python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3-venv)
    command -v initdb >/dev/null || compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || missing+=(postgresql)
    apt_update
    [ ${#missing[@]} -eq 0 ] || as_root apt-get install -y -qq --no-install-recommends "${missing[@]}"
    programs
    tests/clients/run target/debug/detcd
    heading "the guides"
    local guide
    for guide in operating recovery migration security continuous-backup; do
        tests/operating target/debug/detcd target/ci/etcd docs/server/$guide.md
    done
    heading "etcdctl in front of detcd and of etcd"
    tests/etcdctl/compare target/debug/detcd target/ci/etcd/etcd target/ci/etcd/etcdctl
    heading "PostgreSQL under Patroni"
    tests/clients/patroni target/debug/detcd
    heading "lints of these clients"
    etcd_go vet ./...
    local scripts=(tests/clients tests/clients/patroni tests/etcdctl/compare examples/mistakes examples/services
        testbed/pytest-detcd tests/procedures packaging/wheel packaging/manual/build)
    $built/python/bin/ruff check --no-cache "${scripts[@]}"
    $built/python/bin/ruff format --no-cache --check "${scripts[@]}"
    cp examples/mistakes/libraries/stm.js $built/node
    (cd $built/node && npx eslint .)
}

# The guide to testing a program, as written: Go and Python under `serve`, and a Rust test in another repository.
section_programs() {
    needs_etcd
    local missing=()
    command -v curl >/dev/null || missing+=(curl)
    command -v protoc >/dev/null || missing+=(protobuf-compiler)
    [ -e /usr/include/google/protobuf/descriptor.proto ] || missing+=(libprotobuf-dev)
    python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3-venv)
    apt_install "${missing[@]}"
    programs
    CGO_ENABLED=0 go -C examples/mistakes vet -trimpath ./...
    tests/testing-your-program target/debug target/ci/etcd
}

# Bugs in three client libraries are found and shrunk, and one report is checked in a browser. Also the packages for
# pytest and Go.
section_libraries() {
    section_tools
    needs_browser
    python3 -c 'import ensurepip, venv' 2>/dev/null || apt_install python3-venv
    programs
    CGO_ENABLED=0 go -C testbed/detcdtest vet -trimpath ./...
    rm -rf target/libraries/*-report
    tests/libraries target/debug
    replay/page/check target/libraries/stm-report/*.html program.test.js
}

# Installs a conda-forge package, as NAME=VERSION, into target/ci/NAME.
needs_conda() {
    [ ! -d "target/ci/${1%=*}/bin" ] || return 0
    command -v micromamba >/dev/null || { echo "micromamba is required for $1" && return 1; }
    micromamba create --quiet --yes --prefix "$PWD/target/ci/${1%=*}" --channel conda-forge "$1"
}

# A kube-apiserver and Patroni's DCS layer pass under `serve`, and the bug that is planted in each harness is found.
section_services() {
    local missing=()
    command -v jq >/dev/null || missing+=(jq)
    command -v openssl >/dev/null || missing+=(openssl)
    python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3-venv)
    apt_install "${missing[@]}"
    needs_conda kubernetes-server=1.34.3
    programs
    tests/services target/debug target/ci/kubernetes-server/bin
}

# Continuous backup to a real MinIO, through crashes and an outage.
section_archives() {
    needs_etcd
    needs_conda minio-server=2025.01.20.14.49.07
    programs
    python3 -B tests/procedures/archive.py target/debug/detcd target/ci/etcd target/ci/minio-server/bin/minio
    python3 -B tests/procedures/archive_advice.py target/debug/detcd
    python3 -B tests/procedures/s3.py target/debug/detcd target/ci/minio-server/bin/minio
}

# A Kubernetes namespace is undeleted, watchers outlast a restore and a force, and clusters of etcd 3.5 and 3.7 are
# migrated.
section_recovery() {
    needs_etcd
    needs_conda kubernetes-server=1.34.3
    programs
    python3 -B tests/procedures/kubernetes.py target/debug/detcd target/ci/kubernetes-server/bin
    heading "recovery: watchers"
    etcd_go build -o "$PWD/target/ci/etcd/" ./mirror
    python3 -B tests/procedures/watchers.py target/debug/detcd target/ci/etcd/{etcdctl,mirror} \
        target/ci/kubernetes-server/bin
    heading "recovery: migrations"
    CGO_ENABLED=0 GOTOOLCHAIN=auto go -C tests/etcd/v3.5 build -trimpath -o "$PWD/target/ci/etcd/etcd-3.5" \
        go.etcd.io/etcd/server/v3
    python3 -B tests/procedures/migration.py target/debug/detcd target/ci/etcd/{etcdctl,etcd-3.5,etcd}
}

# A standby follows each minor release of etcd under random requests and kills, and takes over under a kube-apiserver.
# Its return after an absence is timed in etcd.
section_standby() {
    needs_etcd
    needs_conda kubernetes-server=1.34.3
    local source version
    for version in 3.5 3.6; do
        CGO_ENABLED=0 GOTOOLCHAIN=auto go -C tests/etcd/v$version build -trimpath \
            -o "$PWD/target/ci/etcd/etcd-$version" go.etcd.io/etcd/server/v3
    done
    for source in "$PWD"/target/ci/etcd/etcd{-3.5,-3.6,}; do
        DETCD_STANDBY_SOURCE=$source DETCD_STANDBY_ROUNDS=${STANDBY_ROUNDS:-30} integration standby_has_etcds_hashes
    done
    heading "standby: takeover"
    cargo build --locked --release --bin detcd --bin detcd-load
    python3 -B tests/procedures/takeover.py target/release/{detcd,detcd-load} \
        target/ci/etcd/{etcd,etcdctl,etcdutl} target/ci/kubernetes-server/bin "${STANDBY_MEGABYTES:-50}"
    heading "standby: return"
    python3 -B tests/procedures/standby_return.py target/release/{detcd,detcd-load} target/ci/etcd/etcd{-3.5,}
}

# The steps that other tools take with etcd's files, and discovery through a real etcd.
section_integrations() {
    needs_etcd
    programs
    etcd_go build -o "$PWD/target/ci/etcd/" ./readdb
    python3 -B tests/procedures/integrations.py target/debug/detcd target/ci/etcd
}

# The server is cross-built for arm64, and runs under qemu-user. So does the simulator, whose seeds must have the same
# digests there.
section_arm64() {
    needs_etcd
    local missing=()
    command -v qemu-aarch64 >/dev/null || missing+=(qemu-user)
    command -v aarch64-linux-gnu-gcc >/dev/null || missing+=(gcc-aarch64-linux-gnu libc6-dev-arm64-cross)
    apt_install "${missing[@]}"
    programs
    packaging/check-arm64 target/debug/detcd target/ci/etcd
    heading "arm64: the digests of seeds"
    local target=aarch64-unknown-linux-gnu
    CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
        cargo build --locked --profile unoptimised --target $target --package detcd-server-sim --bin detcd-serve
    # An emulated process cannot start another one.
    ln -f target/$target/unoptimised/detcd-serve{,r-sim}
    tests/seeds/digests target/debug/detcd-server-sim >target/ci/digests-native
    tests/seeds/digests qemu-aarch64 -L /usr/aarch64-linux-gnu target/$target/unoptimised/detcd-server-sim \
        >target/ci/digests-arm64
    diff target/ci/digests-{native,arm64}
    echo "$(wc -l <target/ci/digests-arm64) seeds have the same digests on arm64 as on $(uname -m)"
}

# Every crate and test is type-checked for macOS, and Zig compiles the C libraries. Nothing is linked, because that
# needs the frameworks of Apple's SDK. It reuses the gate's proc macros and build scripts.
section_macos() {
    local target=aarch64-apple-darwin tools=$PWD/target/macos/tools
    python3 -c 'import ensurepip, venv' 2>/dev/null || apt_install python3-venv
    [ -x "$tools/bin/pip" ] || python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check cargo-zigbuild==0.24.1 ziglang==0.17.1
    rustup target add $target
    # .cargo/protoc needs the crate with this machine's protoc, which a cross build does not download.
    cargo fetch --locked --target "$(rustc --print host-tuple)"
    PATH=$tools/bin:$PATH CARGO_INCREMENTAL=0 CFLAGS_aarch64_apple_darwin=-O0 \
        cargo-zigbuild clippy --locked --workspace --all-targets --target $target -- -D warnings
}

# The console's lints, types and committed bundle, and its pages in Chromium and Firefox.
section_console() {
    needs_browser
    command -v firefox-esr >/dev/null || apt_install firefox-esr
    shim/console/run check
    programs
    shim/console/run test target/debug/detcd
}

# Installs and removes the Debian packages, builds the image as far as is possible without Docker, and starts members
# from the Helm chart.
section_packaging() {
    needs_etcd
    programs
    # 0.3.0, whose chart has hooks.
    local commit
    commit=$(git rev-parse 1cb0534b)
    build_released $commit
    packaging/check target/debug/detcd target/released/$commit
}

# The guide for three hosts, as written, with the Debian package, systemd and Prometheus.
section_deployment() {
    local missing=() needed package
    for needed in mmdebstrap:mmdebstrap systemd-nspawn:systemd-container dpkg-shlibdeps:dpkg-dev ip:iproute2 \
        pgrep:procps python3:python3 shellcheck:shellcheck; do
        command -v "${needed%:*}" >/dev/null || missing+=("${needed#*:}")
    done
    apt_install "${missing[@]}"
    # tests/hosts finds Debian's mirrors in the package lists.
    [ -d target/ci/hosts/image ] || apt_update
    shellcheck tests/hosts
    programs
    package=$(DPKG_DEB_COMPRESSOR_TYPE=none packaging/deb/build target/debug/detcd target/ci)
    as_root python3 -B tests/procedures/deployment.py "$package" target/ci/hosts
}

# The files of a release are made from the gate's programs, and used outside the checkout without Rust.
section_release() {
    local missing=()
    command -v curl >/dev/null || missing+=(curl)
    command -v dpkg-shlibdeps >/dev/null || missing+=(dpkg-dev)
    command -v zip >/dev/null || missing+=(zip)
    command -v shellcheck >/dev/null || missing+=(shellcheck)
    python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3-venv)
    apt_install "${missing[@]}"
    needs_conda actionlint=1.7.12
    needs_conda kubernetes-helm=4.2.0
    local -x PATH=$PWD/target/ci/kubernetes-helm/bin:$PATH
    target/ci/actionlint/bin/actionlint .github/workflows/*.yml
    shellcheck packaging/{release,check-release,architecture,cross-build,pgo-build,notices,deb/build,wheel/build}
    programs
    rm -rf target/ci/release
    mkdir -p target/ci/release/programs
    # Compression takes most of the time. These files are thrown away, so they need no symbols and no xz.
    local program
    for program in detcd $(<packaging/testbed-programs); do
        strip -o "target/ci/release/programs/$program" "target/debug/$program"
    done
    DPKG_DEB_COMPRESSOR_TYPE=zstd DPKG_DEB_COMPRESSOR_LEVEL=1 \
        packaging/release target/ci/release/files "$(dpkg --print-architecture)=target/ci/release/programs"
    packaging/check-release target/ci/release/files
}

# With --examples, dependencies have the features with which `lint` has already checked them. The programs that are left
# out have the name of a library, and `doc = false`.
section_docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked --lib --examples \
        --bin zoo --bin config --bin leader --bin lock --bin services
}

# The manual's site with the rustdoc, and its links and anchors.
section_manual() {
    command -v mdbook >/dev/null || needs_conda mdbook=0.5.2
    command -v lychee >/dev/null || needs_conda lychee=0.23.0
    needs_commands python3
    section_docs
    PATH=$PATH:$PWD/target/ci/mdbook/bin:$PWD/target/ci/lychee/bin packaging/manual/build --rustdoc target/doc
}

# Nothing in the Rust API of the last release is broken. It reuses the dependencies that `lint` has checked.
section_api() {
    command -v python3 >/dev/null || apt_install python3
    tests/api/run
}

# Bans, licences and sources of all dependencies, and their advisories if the database can be fetched.
section_deny() {
    local -x PATH=$PATH:$PWD/target/ci/deny/bin
    local version=0.19.0
    if ! command -v cargo-deny >/dev/null; then
        if command -v micromamba >/dev/null; then
            micromamba create --quiet --yes --prefix "$PWD/target/ci/deny" --channel conda-forge cargo-deny=$version
        else
            cargo install --locked --debug --root target/ci/deny cargo-deny@$version
        fi
    fi
    cargo deny --locked check bans licenses sources
    if timeout 120 cargo deny --locked fetch db; then
        cargo deny --locked check advisories
    else
        echo "SKIPPED: the advisories were not checked, because their database cannot be fetched"
    fi
}

# mypy on the Python that is not a test, and the tests and lints of the coverage, mutation and API tools.
section_types() {
    packaging/typecheck
    scenarios/reach/run check
    tests/api/run check
}

# The members under madsim, which simulates only in a build with its cfg flag.
section_madsim() {
    local -x RUSTFLAGS="${RUSTFLAGS:-} --cfg madsim" CARGO_TARGET_DIR=target/madsim
    cargo test --locked --profile unoptimised -p detcd-tests --test madsim -- --nocapture
    heading "lints of what only this build has"
    cargo clippy --locked --profile unoptimised -p detcd-tests --test madsim -- -D warnings
}

# Each fuzz target for a few seconds, with the coverage instrumentation of cargo-fuzz but no sanitizer, which needs
# a nightly compiler.
section_fuzz() {
    command -v c++ >/dev/null || apt_install g++
    local host flags=(--cfg fuzzing -Cpasses=sancov-module) option source name
    host=$(rustc --print host-tuple)
    for option in level=4 inline-8bit-counters pc-table trace-compares; do
        flags+=("-Cllvm-args=-sanitizer-coverage-$option")
    done
    RUSTFLAGS=${flags[*]} cargo build --locked --manifest-path tests/fuzz/Cargo.toml \
        --target "$host" --target-dir target/fuzz
    for source in tests/fuzz/fuzz_targets/*.rs; do
        name=$(basename "$source" .rs)
        "target/fuzz/$host/debug/$name" -max_total_time=5 -artifact_prefix="target/fuzz/$name-" \
            2>"target/fuzz/$name.log" || { tail -n 40 "target/fuzz/$name.log"; return 1; }
        echo "$name: $(tail -n 1 "target/fuzz/$name.log")"
    done
}

# The rule for who may vote, checked exhaustively with spin, and once more without each of its clauses.
section_model() {
    local missing=()
    command -v spin >/dev/null || missing+=(spin)
    command -v gcc >/dev/null || missing+=(gcc libc6-dev)
    apt_install "${missing[@]}"
    tests/model/run
}

# What users get from the repository's URL alone, without a checkout.
section_install() (
    needs_etcd
    url=file://$PWD rev=$(git rev-parse HEAD) built=$PWD/target/elsewhere
    place=$(mktemp -d)
    trap 'rm -r "$place"' EXIT
    heading "the core in the program that a released example showed, and the simulator beside it"
    library tests/released/three_nodes.rs "$place/released" PROTOC="$PWD/.cargo/protoc" \
        <<<"detcd-sim = { git = \"$url\", rev = \"$rev\" }"
    heading "the core in a program with our substitutes, which need no protoc"
    sed -n '/^\[patch.crates-io\]/,/^$/p' Cargo.toml | sed "s|path = .*|git = \"$url\", rev = \"$rev\" }|" |
        library core/examples/three_nodes.rs "$place/substitutes"
    heading "the simulator, the replay tool and the load generator, installed and run"
    testbed
    heading "the server, installed and started"
    server
)

elsewhere() {
    local sysroot
    sysroot=$(rustc --print sysroot)
    env --unset=PROTOC --chdir="$1" PATH="$sysroot/bin:$PATH" "${@:2}"
}

# Builds and runs a program in a directory of its own; stdin is appended to its Cargo.toml.
library() {
    mkdir -p "$2/src"
    cp "$1" "$2/src/main.rs"
    {
        printf '[package]\nname = "somebodys"\nedition = "2024"\n[dependencies]\nbytes = "1"\n'
        printf 'detcd-core = { git = "%s", rev = "%s" }\n' "$url" "$rev"
        cat
    } >"$2/Cargo.toml"
    elsewhere "$2" CARGO_TARGET_DIR="$built" "${@:3}" cargo run --quiet | tee "$2/said"
    grep -q "member 3.*hello" "$2/said"
}

server() (
    elsewhere "$place" cargo install --quiet --locked --profile unoptimised --target-dir "$built" \
        --root "$place" --git "$url" --rev "$rev" detcd
    cd "$place"
    read -r client peer < <(python3 -c 'import socket
both = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
print(*(one.getsockname()[1] for one in both))')
    client=http://127.0.0.1:$client peer=http://127.0.0.1:$peer
    bin/detcd --data-dir data --listen-client-urls "$client" --advertise-client-urls "$client" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer" 2>log &
    trap 'kill %1; wait' EXIT
    timeout 30 bash -c 'until grep -q "ready to serve" log; do sleep 0.1; done' || { cat log; exit 1; }
    "$OLDPWD/target/ci/etcd/etcdctl" --endpoints "$client" put installed anywhere
    [ "$("$OLDPWD/target/ci/etcd/etcdctl" --endpoints "$client" get installed --print-value-only)" = anywhere ]
    bin/detcd-load --endpoints "$client" --clients 4 --seconds 1
)

testbed() (
    elsewhere "$place" cargo install --quiet --locked --profile unoptimised --target-dir "$built" \
        --root "$place" --git "$url" --rev "$rev" detcd-scenarios detcd-replay detcd-load
    cd "$place"
    bin/detcd-sim list
    bin/detcd-sim run calm --seed 1
    bin/detcd-replay run calm:1
)
