#!/usr/bin/env bash
# Provides Helm 3 and Helm 4 for the lab's tests, and prints the folder that has helm3 and helm4.
# They are conda-forge's where micromamba can install them. Otherwise they are built, which takes minutes.
set -euo pipefail

versions=(3.19.0 4.2.0)
cache=${GOWAYPOINT_LAB_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/gowaypoint-lab}
folder=$cache/helm$(printf -- '-%s' "${versions[@]}")
mkdir -p "$folder"
exec 9>"$folder/lock"
flock 9

for version in "${versions[@]}"; do
	major=${version%%.*}
	prefix=$folder/$version
	[[ -x $folder/helm$major ]] && continue
	rm -rf "$prefix"
	if ! command -v micromamba >/dev/null || ! micromamba create --quiet --yes --no-deps --root-prefix "$cache/micromamba" \
		--prefix "$prefix" --override-channels -c conda-forge "kubernetes-helm=$version" >&2; then
		(cd / && GOBIN=$prefix/bin go install "helm.sh/helm/v$major/cmd/helm@v$version")
	fi
	ln -sf "$prefix/bin/helm" "$folder/helm$major"
done
echo "$folder"
