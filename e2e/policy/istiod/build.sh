#!/usr/bin/env bash
# Builds a command against an Istio release instead of the one in e2e/go.mod.
#
#   policy/istiod/build.sh RELEASE PACKAGE OUTPUT
#
# RELEASE is a version such as 1.27 that has a file istio-RELEASE.mod. PACKAGE is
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

declare -a flags=("-modfile=policy/istiod/istio-$release.mod" "-tags=grpcnotrace,istio${release/./}")
declare -a unoptimized=(istio.io)
# A release that has its own dependencies cannot reuse what the other tests have
# compiled, so compile the largest ones without optimization too.
if ! grep -qxF "$(grep 'k8s.io/api v' go.mod)" "policy/istiod/istio-$release.mod"; then
	unoptimized+=(k8s.io sigs.k8s.io github.com/envoyproxy github.com/cncf github.com/google go.opentelemetry.io)
fi
for path in "${unoptimized[@]}"; do
	flags+=("-gcflags=$path/...=-dwarf=false -N -l")
done

# Without this, istiod reports its version as "unknown". The patch number matters,
# because the commands choose their translation by it. A commit without a tag is
# that of the release's first version.
version=$(go list -m "${flags[0]}" -f '{{.Version}}' istio.io/istio)
[[ $version == "v$release."* ]] || version=$release.0
go build -mod=readonly "${flags[@]}" -ldflags="-s -w -X istio.io/istio/pkg/version.buildVersion=${version#v}" \
	-o "$output" "$package"
