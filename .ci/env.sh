# shellcheck shell=bash
# Sourced by each script here, so that it runs alone as it does within .ci/run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1
# One folder for the workspace, the package and the fuzz targets, which share most dependencies.
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
# Nothing is edited or debugged here.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG="${CARGO_PROFILE_DEV_DEBUG:-false}"
export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc-wrapper

tools="${XDG_CACHE_HOME:-$HOME/.cache}/cluster-quic-ci"

# cargo_tool CRATE VERSION: puts the crate's program on PATH, and builds it if it is missing.
cargo_tool() {
    local root="$tools/$1-$2"
    # Unoptimized, whatever the crate's profile says: it takes far longer to build than to run.
    [[ -x $root/bin/$1 ]] || env -u CARGO_TARGET_DIR cargo install --debug --locked --root "$root" "$1@$2" \
        --config profile.dev.debug=false --config 'profile.dev.package."*".opt-level=0' \
        --config 'profile.dev.package."*".debug-assertions=false' --config 'profile.dev.package."*".overflow-checks=false'
    PATH="$root/bin:$PATH"
}

# conda_tool PACKAGE VERSION PROGRAM: the same for a package of conda-forge.
conda_tool() {
    local root="$tools/$1-$2"
    [[ -x $root/bin/$3 ]] || micromamba create --quiet --yes --prefix "$root" --channel conda-forge "$1=$2"
    PATH="$root/bin:$PATH"
}

# without_c: prints Cargo settings that replace the build scripts which compile C. `cargo check` links nothing.
without_c() {
    local host version
    host=$(rustc --print host-tuple)
    version=$(sed -n '/^name = "aws-lc-sys"/{n;s/^version = "\(.*\)"/\1/p}' Cargo.lock)
    printf '[target.%s.aws_lc_%s]\nrustc-cfg = ["universal", "aws_lc_has_native_private_seed"]\ninclude = "none"\n' "$host" "${version//./_}"
    printf '[target.%s.zstd]\nrustc-cfg = []\n' "$host"
}

# unlinked COMMAND...: runs a command of cargo that links nothing, such as `check`, and so needs no C code compiled.
unlinked() {
    mkdir -p "$CARGO_TARGET_DIR"
    without_c >"$CARGO_TARGET_DIR/without-c.toml"
    cargo "$1" --config "$CARGO_TARGET_DIR/without-c.toml" "${@:2}"
}
