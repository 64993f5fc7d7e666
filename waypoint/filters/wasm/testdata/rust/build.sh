#!/bin/sh
# Makes the module that the tests use. It needs Rust with the target wasm32-wasip1.
set -e
cd "$(dirname "$0")"
# Panics name files: without this, with the folders of the machine that has compiled it.
sources=$(echo "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*)
RUSTFLAGS="--remap-path-prefix=$sources= --remap-path-prefix=$(rustc --print sysroot)=" \
	cargo build --release --target wasm32-wasip1 --target-dir "${TMPDIR:-/tmp}/gowaypoint-plugin"
cp "${TMPDIR:-/tmp}/gowaypoint-plugin/wasm32-wasip1/release/plugin.wasm" ../plugin.wasm
