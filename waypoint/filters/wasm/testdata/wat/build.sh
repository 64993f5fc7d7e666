#!/bin/sh
# Rebuilds the test modules, which are checked in so that tests need only Go.
set -e
cd "$(dirname "$0")"
for source in *.wat; do
	wat2wasm --enable-tail-call "$source"
done
