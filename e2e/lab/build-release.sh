#!/usr/bin/env bash
# Like build.sh, but with the istiod, the charts and the CRDs of an Istio release.
#
#   lab/build-release.sh RELEASE
#
# RELEASE is a version such as 1.31. Its file in ../policy/istiod must cover
# pilot-discovery. The last line printed is the folder that has everything.
set -euo pipefail
declare -r release=$1
cd "$(dirname "$0")/.."

base=$(lab/build.sh)
tools=$base-$release
# directory MODULE prints the directory of the version that the release requires.
directory() { GOWORK=off go list -modfile="policy/istiod/istio-$release.mod" -m -f '{{.Dir}}' "$1"; }

mkdir -p "$tools/bin" "$tools/crds"
policy/istiod/build.sh "$release" istio.io/istio/pilot/cmd/pilot-discovery "$tools/bin/pilot-discovery"
ln -sf "$base"/bin/{etcd,kube-apiserver,kube-controller-manager,kubectl,istioctl} "$tools/bin/"
ln -sfn "$(directory istio.io/istio)/manifests" "$tools/manifests"
ln -sf "$tools/manifests/charts/base/files/crd-all.gen.yaml" "$base"/crds/operator-*.yaml \
	"$(directory sigs.k8s.io/gateway-api)"/config/crd/experimental/gateway.*.yaml "$tools/crds/"
echo "$tools"
