#!/bin/sh
# Builds the module that the tests use. It requires Rust with the wasm32-wasip1 target.
set -e
cd "$(dirname "$0")"
# Panic messages include file paths. This keeps the build machine's directories out of them.
sources=$(echo "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*)
RUSTFLAGS="--remap-path-prefix=$sources= --remap-path-prefix=$(rustc --print sysroot)=" \
	cargo build --release --target wasm32-wasip1 --target-dir "${TMPDIR:-/tmp}/gowaypoint-plugin"
cp "${TMPDIR:-/tmp}/gowaypoint-plugin/wasm32-wasip1/release/plugin.wasm" ../plugin.wasm
