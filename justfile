# The entry point for contributors and for CI. Each recipe consists of plain commands, which also work without `just`.
# CONTRIBUTING.md lists the programs that the recipes need.

set positional-arguments

# `.ci/install-tools` installs the tools there.
export PATH := justfile_directory() / "target/tools/bin:" + env("PATH")
# The directory with the files of a release.
export PACKAGES := env("PACKAGES", justfile_directory() / "target/packages")
# The recipes run the long random and exhaustive tests at full size.
export OTTLA_FULL_TESTS := "1"

# List the recipes.
help:
    @just --list --unsorted

# Format the code of all languages and the Markdown files, and apply ruff's fixes to the Python code.
fmt:
    cargo fmt --all
    ruff check --fix
    ruff format
    git ls-files '*.js' '*.ts' '*.css' ':!*/vendor/*' | xargs prettier --write --log-level warn
    git ls-files '*.java' | xargs google-java-format --replace
    rumdl fmt

# Run all static checks.
check: lint book generated types clippy doc

# Check the format, the Python code, and the licences and sources of the dependencies.
lint:
    cargo fmt --all --check
    .ci/check-rustfmt
    ruff check
    ruff format --check
    git ls-files '*.js' '*.ts' '*.css' ':!*/vendor/*' | xargs prettier --check
    git ls-files '*.java' | xargs google-java-format --dry-run --set-exit-if-changed
    cargo deny --locked check licenses bans sources

# Check the format of the Markdown files, build the book in target/book, and check the links and anchors of both.
book:
    rumdl check
    git ls-files '*.md' ':!docs/SUMMARY.md' | lychee --offline --include-fragments --no-progress --files-from -
    mdbook build docs
    # The READMEs are outside the book.
    lychee --offline --include-fragments --no-progress --exclude '/README\.html' --exclude-path 404.html target/book

# Check that the generated protocol code is current.
generated:
    src/protocol/wire/generate.py --check "$(compat/lib/kafka-home.sh)"/libs/kafka-clients-*.jar

# Check the console's front end against the types in docs/console-api.json. Needs Node.js.
types:
    npm --prefix src/apps/console/types ci --ignore-scripts --no-audit --no-fund
    npm --prefix src/apps/console/types run check

# Run clippy, with warnings as errors.
clippy:
    cargo clippy --workspace --all-targets --locked -- -D warnings

# Build the documentation of the crates, with warnings as errors.
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps

# Look up the dependencies in the RustSec advisory database.
audit:
    cargo deny --locked check advisories

# Run the Rust tests at full size. The arguments are those of `cargo test`.
test *arguments:
    cargo test "$@"

# Run the Rust tests at the small size of a plain `cargo test`.
test-small:
    OTTLA_FULL_TESTS=0 cargo test

# Run the Rust tests with the system calls that macOS uses. The simulator supports only those of Linux.
test-portable *arguments:
    cargo test --workspace --exclude ottla-simulator --exclude ottla-checker --exclude ottla-bench-driver --features ottla-base/portable "$@"

# Run the tests of the history checker and the benchmark driver, which are not default members. The last two packages select the features of `cargo test`.
test-other-members:
    cargo test --lib --bins -p ottla-checker -p ottla-bench-driver -p ottla -p ottla-test-features

# Run simulated clusters until Ctrl-C, or repeat one seed with its logs. `--help` lists the options.
simulate *arguments:
    cargo run --profile simulation -p ottla-simulator --example simulator -- "$@"

# Run the seeds of CI with the debug build. They are fixed, so that the result depends only on the change.
simulate-ci:
    cargo run --example simulator -- --from 4 --seeds 3
    cargo run --example simulator -- --from 8 --seeds 1 --twice

# Run new seeds for four hours, and check that others repeat exactly.
simulate-nightly: (simulate "--minutes" "240") (simulate "--twice" "--minutes" "30")

# Run the Rust tests for ARM64 under emulation. Needs the Debian packages g++-aarch64-linux-gnu, qemu-user-static and binfmt-support.
test-arm64 *arguments:
    rustup target add aarch64-unknown-linux-gnu
    HOST_CC=gcc CC=aarch64-linux-gnu-gcc CXX=aarch64-linux-gnu-g++ CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
        QEMU_LD_PREFIX=/usr/aarch64-linux-gnu cargo test --target aarch64-unknown-linux-gnu "$@"

# Build ottla, ottla-checker and bench-driver with the release profile.
build:
    cargo build --release --bins -p ottla -p ottla-checker -p ottla-bench-driver

# Test with Apache Kafka's tools and the common clients. The arguments are those of pytest.
compat *arguments:
    compat/run "$@"

# Run the compat checks of CI with the debug build: the common clients, scenarios of each area, the console, and some of Apache Kafka's tests.
compat-ci $OTTLA_BIN="target/debug/ottla":
    cargo build --workspace --bin ottla --bin ottla-checker
    compat/run -m "ci and not alone" -n 4 --junitxml="$PWD/target/ci/compat.xml"
    OTTLA_TOOLS="$OTTLA_BIN" compat/run -m "ci and ottla_tools" -n 4 --junitxml="$PWD/target/ci/tools.xml"
    CONSOLE_RECORDS=10000 compat/run -m "ci and alone" --junitxml="$PWD/target/ci/browser.xml"
    compat/comparisons/upstream/run --ci -n 4 --out target/ci/upstream

# Run all compat checks, except those that need Docker or programs from outside the package registries.
compat-full: build
    compat/run -m "not (alone or containers or outside)" -n 4
    compat/run -m "alone and not (containers or outside)"
    OTTLA_TOOLS="$PWD/target/release/ottla" compat/run -m "ottla_tools and not alone" -n 4

# Run Apache Kafka's own integration tests against Ottla. The arguments are those of compat/comparisons/upstream/run, such as a pattern.
upstream *arguments:
    compat/comparisons/upstream/run "$@"

# Compare $OTTLA_BIN with Apache Kafka on generated configurations and requests. The arguments are those of campaign.py.
differential *arguments:
    compat/lib/kafka-home.sh >/dev/null
    [ -n "${OTTLA_BIN:-}" ] || cargo build
    OTTLA_BIN="$(realpath "${OTTLA_BIN:-target/debug/ottla}")" python3 -B -m compat.comparisons.differential.campaign "$@"

# Compare the clients that $OTTLA_BIN and Apache Kafka admit, with generated security settings. The arguments are those of admission.py.
admission *arguments:
    compat/lib/kafka-home.sh >/dev/null
    [ -n "${OTTLA_BIN:-}" ] || cargo build
    OTTLA_BIN="$(realpath "${OTTLA_BIN:-target/debug/ottla}")" python3 -B -m compat.comparisons.differential.admission "$@"

# Build and test the container images and the packages.
containers:
    compat/run -m "containers and not outside"

# Run each fuzzer, or the named one, for this number of seconds. RUSTC_BOOTSTRAP enables the sanitizers of the pinned compiler.
fuzz seconds="60" name="*":
    command -v cargo-fuzz || cargo install --locked --debug --root target/tools cargo-fuzz@0.13.2
    cp Cargo.lock fuzz/
    for target in $(cd fuzz/fuzz_targets && ls {{ name }}.rs); do RUSTC_BOOTSTRAP=1 cargo fuzz run "${target%.rs}" -- -max_total_time={{ seconds }} || exit; done

# Compare the instructions per request with benches/count.json.
count *arguments:
    benches/run count "$@"

# Measure Ottla beside Apache Kafka. The arguments are those of benches/run steady.
bench *arguments:
    benches/run steady "$@"

# Run the benchmarks briefly, which finds broken scripts and large regressions.
bench-smoke:
    benches/run steady --smoke --out target/bench-smoke
    benches/run vs_kafka --smoke --out target/bench-smoke
    benches/run scale --smoke
    benches/run console --smoke
    benches/run transactions --smoke
    benches/run replication --smoke
    benches/run large_cluster --smoke
    benches/run repair --smoke
    benches/run balancing --smoke
    benches/run tiered --smoke
    benches/run failover --rounds 1 --broker ottla --client java --scenario controller --scenario transactions

# Build the optimized binaries for Linux and macOS on an architecture: x86_64 or aarch64.
binaries machine=arch():
    packaging/build "$1-unknown-linux-gnu" --release
    packaging/build "$1-apple-darwin" --release

# Build the tarballs, the Debian package and the RPM. `--binary FILE...` packages existing binaries.
package *arguments:
    packaging/release --out "$PACKAGES" "$@"

# Install the Debian package on this machine, and write and read a record. Needs root.
package-test:
    dpkg --install "$PACKAGES"/*_"$(dpkg --print-architecture)".deb
    timeout 120 sh -ec 'runuser -u ottla -- ottla /etc/ottla/server.properties & trap "kill $!" EXIT; packaging/round-trip ottla'

# Build and try the three images from the tarball, and save them beside it. The arguments are those of `docker build`.
images *arguments:
    packaging/images "$@"

# Package the Helm chart for the images below this path of a registry.
chart path:
    packaging/chart "$1"

# Check that the files of a release have the version of this tag, and write their checksums.
checksums tag:
    cd "$PACKAGES" && ls ottla_"${1#v}"_*.deb && helm show chart "ottla-${1#v}.tgz" | grep -Fx "appVersion: ${1#v}"
    cd "$PACKAGES" && sha256sum install.sh ottla* >SHA256SUMS

# Sign the checksums. The arguments are those of `cosign sign-blob`, such as --key.
sign *arguments:
    cosign sign-blob --bundle "$PACKAGES/SHA256SUMS.sigstore.json" "$@" "$PACKAGES/SHA256SUMS"

# Push the images and the chart of a release below this path of a registry, and sign them. The arguments are those of `cosign sign`.
publish path *arguments:
    packaging/publish "$@"

# Test one packaged binary with all checks, and write docs/qualification.md. This takes more than a day and needs root. See `--help`.
qualify *arguments:
    python3 -B packaging/qualify "$@"
