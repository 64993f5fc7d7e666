#!/usr/bin/env bash
# Provides the control plane that the lab runs, with kubectl and the CRDs. No image is needed.
#
# pilot-discovery (istiod) and istioctl are built from the modules of e2e itself, whose tests link the same packages: on a machine that has built those,
# istiod takes a minute.
#
# etcd, kube-apiserver, kube-controller-manager and kubectl are conda-forge's where micromamba can install them, which takes seconds. Otherwise the newest
# release is built from the modules pinned in kubernetes/, which takes many minutes. kubernetes/go.mod has the versions of e2e/go.mod wherever both need a
# module, so that it is compiled once.
#
# Results are kept in cache folders named after the pins, so a second run takes no time and a changed pin never meets an old binary.
# The last line printed is the folder that has everything.
#
#   GOWAYPOINT_LAB_CACHE   where the folders are kept
#                          (default ${XDG_CACHE_HOME:-$HOME/.cache}/gowaypoint-lab)
#   GOWAYPOINT_LAB_NEWEST  not empty: build the newest Kubernetes, also where there is a package
set -euo pipefail
cd "$(dirname "$0")"

# The pins alone decide what is built. The flags are the Makefile's, with which other steps have compiled much of it.
export GOWORK=off
[ -n "${GOFLAGS:-}" ] || eval "$(make -s -C ../.. env)"

cache=${GOWAYPOINT_LAB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/gowaypoint-lab}
mkdir -p "$cache"

# Two builds at once would only fight for the same cores.
exec 9>"$cache/lock"
flock 9

# pins FILE... names a cache folder after what is built there.
pins() { cat build.sh "$@" | sha256sum | cut -c1-16; }
built=$cache/kubernetes-$(pins kubernetes/go.mod kubernetes/go.sum)
packages=(kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16)
packaged=$cache/packages-$(pins)
istio=$cache/istio-$(pins ../go.mod ../go.sum)

# On a fresh machine nothing has fetched them yet.
go mod download istio.io/istio sigs.k8s.io/gateway-api

# What istiod and istioctl call themselves; a development build says "unknown", which hides mistakes in how versions are shown.
source=$(go list -m -f '{{.Dir}}' istio.io/istio)
revision=$(go list -m -f '{{.Version}}' istio.io/istio)
revision=${revision##*-}
version=istio.io/istio/pkg/version
stamp="-X $version.buildVersion=$(<"$source/VERSION")-alpha.$revision -X $version.buildGitRevision=$revision -X $version.buildStatus=Clean"

# build MODULE FOLDER PACKAGE NAME builds one command, unless it is there already. The rename makes a half-written binary of an
# interrupted build impossible.
build() {
	[[ -x $2/bin/$4 ]] && return
	mkdir -p "$2/bin"
	local began=$SECONDS
	echo "building $4 ($3)" >&2
	(cd "$1" && go build -ldflags="-s -w $stamp" -o "$2/bin/$4.part" "$3")
	mv "$2/bin/$4.part" "$2/bin/$4"
	echo "built $4 in $((SECONDS - began)) s" >&2
}

# packaged installs the packages, unless they are there already. They need none of their dependencies, among which is all that a node runs.
packaged() {
	[[ -e $packaged/done ]] && return
	command -v micromamba >/dev/null || return
	echo "installing ${packages[*]}" >&2
	rm -rf "$packaged"
	micromamba create --quiet --yes --no-deps --root-prefix "$cache/micromamba" --prefix "$packaged" --override-channels -c conda-forge "${packages[@]}" >&2 &&
		touch "$packaged/done"
}

if [[ -z ${GOWAYPOINT_LAB_NEWEST:-} ]] && packaged; then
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

# The lab finds everything in one folder.
if [[ ! -e $istio/crds/done ]]; then
	mkdir -p "$istio/crds"
	install -m 0644 "$source/manifests/charts/base/files/crd-all.gen.yaml" "$istio/crds/istio.yaml"
	for file in "$(go list -m -f '{{.Dir}}' sigs.k8s.io/gateway-api)"/config/crd/experimental/*.yaml; do
		case $file in */kustomization.yaml) ;; *) install -m 0644 "$file" "$istio/crds/gateway-$(basename "$file")" ;; esac
	done
	# For what the chart writes for prometheus-operator.
	operator=$(cd / && go mod download -json github.com/prometheus-operator/prometheus-operator@v0.89.0 | sed -n 's/^\t"Dir": "\(.*\)",$/\1/p')
	for kind in podmonitors prometheusrules; do
		install -m 0644 "$operator/example/prometheus-operator-crd/monitoring.coreos.com_$kind.yaml" "$istio/crds/operator-$kind.yaml"
	done
	touch "$istio/crds/done"
fi
ln -sf "$kubernetes"/bin/{etcd,kube-apiserver,kube-controller-manager,kubectl} "$istio/bin/"
echo "Kubernetes is that of $kubernetes" >&2

echo "$istio"
