#!/usr/bin/env bash
# Builds a command against an Istio release instead of the one in e2e/go.mod.
#
#   policy/istiod/build.sh RELEASE PACKAGE OUTPUT
#
# RELEASE is a version such as 1.31 that has a file istio-RELEASE.mod. PACKAGE is
# an import path, or a path relative to e2e. Go's build cache makes a second
# build fast.
set -euo pipefail
declare -r release=$1 package=$2
output=$(realpath -m "$3")
cd "$(dirname "$0")/../.."

# Only the pinned requirements determine the build. Some tests set an HTTP proxy
# that does not serve modules.
export GOWORK=off HTTP_PROXY=
[ -n "${GOFLAGS:-}" ] || eval "$(make -s -C .. env)"

declare -a flags=("-modfile=policy/istiod/istio-$release.mod" -tags=grpcnotrace)
flags+=("-gcflags=istio.io/...=-dwarf=false -N -l")

# Without this, istiod reports its version as "unknown". The patch number matters,
# because the commands choose their translation by it.
version=$(go list -m "${flags[0]}" -f '{{.Version}}' istio.io/istio)
go build -mod=readonly "${flags[@]}" -ldflags="-s -w -X istio.io/istio/pkg/version.buildVersion=${version#v}" \
	-o "$output" "$package"
