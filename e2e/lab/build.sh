#!/usr/bin/env bash
# Provides the lab's control plane, kubectl and the CRDs, without container images.
# The last line of output is the directory that contains them.
#
# istiod and istioctl are built from the e2e module. Its tests link the same
# packages, so with a warm build cache this takes about a minute.
#
# etcd and Kubernetes are installed from conda-forge if micromamba is available.
# Otherwise they are built from kubernetes/go.mod, which takes many minutes. That
# file uses the versions of e2e/go.mod so that shared modules are compiled once.
#
# Results are cached by a hash of this script and the pinned versions.
#
#   GOWAYPOINT_LAB_CACHE   The cache directory
#                          (default ${XDG_CACHE_HOME:-$HOME/.cache}/gowaypoint-lab).
#   GOWAYPOINT_LAB_NEWEST  If not empty, build the newest Kubernetes from source.
set -euo pipefail
cd "$(dirname "$0")"

# Only the pinned versions determine the build. Use the Makefile's flags to share
# its build cache.
export GOWORK=off
[ -n "${GOFLAGS:-}" ] || eval "$(make -s -C ../.. env)"

cache=${GOWAYPOINT_LAB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/gowaypoint-lab}
mkdir -p "$cache"

# Concurrent builds would compete for the same CPUs.
exec 9>"$cache/lock"
flock 9

# pins FILE... prints the cache key for this script and the given files.
pins() { cat build.sh "$@" | sha256sum | cut -c1-16; }
built=$cache/kubernetes-$(pins kubernetes/go.mod kubernetes/go.sum)
packages=(kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16)
packaged=$cache/packages-$(pins)
istio=$cache/istio-$(pins ../go.mod ../go.sum)

# A fresh machine has not downloaded these modules yet.
go mod download istio.io/istio sigs.k8s.io/gateway-api

# Set the version of istiod and istioctl. The default, "unknown", would hide bugs
# in how versions are displayed.
source=$(go list -m -f '{{.Dir}}' istio.io/istio)
tag=$(go list -m -f '{{.Version}}' istio.io/istio)
version=istio.io/istio/pkg/version
stamp="-X $version.buildVersion=${tag#v} -X $version.buildGitRevision=$tag -X $version.buildStatus=Clean"

# build MODULE FOLDER PACKAGE NAME builds one command unless it is cached. The
# rename keeps an interrupted build from leaving a partial binary.
build() {
	[[ -x $2/bin/$4 ]] && return
	mkdir -p "$2/bin"
	local began=$SECONDS
	echo "building $4 ($3)" >&2
	(cd "$1" && go build -ldflags="-s -w $stamp" -o "$2/bin/$4.part" "$3")
	mv "$2/bin/$4.part" "$2/bin/$4"
	echo "built $4 in $((SECONDS - began)) s" >&2
}

# install_packages installs the packages unless they are cached. It skips their
# dependencies, which only a node needs.
install_packages() {
	[[ -e $packaged/done ]] && return
	echo "installing ${packages[*]}" >&2
	rm -rf "$packaged"
	micromamba create --quiet --yes --no-deps --root-prefix "$cache/micromamba" --prefix "$packaged" --override-channels -c conda-forge "${packages[@]}" >&2
	touch "$packaged/done"
}

# If micromamba fails, so does this script. Compiling Kubernetes instead would hide
# the cause, and exceed CI's time limit.
if [[ -z ${GOWAYPOINT_LAB_NEWEST:-} ]] && { [[ -e $packaged/done ]] || command -v micromamba >/dev/null; }; then
	install_packages
	kubernetes=$packaged
else
	kubernetes=$built
	build kubernetes "$built" go.etcd.io/etcd/server/v3 etcd
	for name in kube-apiserver kube-controller-manager kubectl; do
		build kubernetes "$built" k8s.io/kubernetes/cmd/$name $name
	done
fi
build .. "$istio" istio.io/istio/pilot/cmd/pilot-discovery pilot-discovery
build .. "$istio" istio.io/istio/istioctl/cmd/istioctl istioctl

# Collect everything in one directory.
if [[ ! -e $istio/crds/done ]]; then
	mkdir -p "$istio/crds"
	install -m 0644 "$source/manifests/charts/base/files/crd-all.gen.yaml" "$istio/crds/istio.yaml"
	for file in "$(go list -m -f '{{.Dir}}' sigs.k8s.io/gateway-api)"/config/crd/experimental/*.yaml; do
		case $file in */kustomization.yaml) ;; *) install -m 0644 "$file" "$istio/crds/gateway-$(basename "$file")" ;; esac
	done
	# The chart's PodMonitor and PrometheusRule need these CRDs.
	operator=$(cd / && go mod download -json github.com/prometheus-operator/prometheus-operator@v0.89.0 | sed -n 's/^\t"Dir": "\(.*\)",$/\1/p')
	for kind in podmonitors prometheusrules; do
		install -m 0644 "$operator/example/prometheus-operator-crd/monitoring.coreos.com_$kind.yaml" "$istio/crds/operator-$kind.yaml"
	done
	touch "$istio/crds/done"
fi
ln -sf "$kubernetes"/bin/{etcd,kube-apiserver,kube-controller-manager,kubectl} "$istio/bin/"
echo "using Kubernetes from $kubernetes" >&2

echo "$istio"
