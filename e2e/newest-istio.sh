#!/usr/bin/env bash
# Compares the project with the newest release of Istio, which may be newer than the one
# in e2e/go.mod. It works on a copy of the work tree, and fails if a comparison finds a
# difference or if the release cannot be built.
#
#   ISTIO   The tag to use instead of the newest, such as v1.32.2.
set -euo pipefail
cd "$(dirname "$0")/.."
. .ci/steps.sh

export GOWORK=off
[ -n "${GOFLAGS:-}" ] || eval "$(make -s env)"
declare -r module=istio.io/istio

copy=$(mktemp -d)
trap 'rm -rf "$logs" "$copy"' EXIT
git ls-files -z --cached --others --exclude-standard | tar --null --ignore-failed-read -T - -c | tar -x -C "$copy"
cd "$copy/e2e"

# give_up MESSAGE ends the check without a result.
give_up() {
	echo "FAILED: $1, so nothing was compared." >&2
	exit 1
}

# Tags with a hyphen are prereleases.
newest_tag() { (cd / && go list -m -versions "$module") | tr ' ' '\n' | grep -E '^v[0-9.]+$' | tail -n 1; }

# drop_replacements drops each replacement of a module whose required version can be downloaded.
drop_replacements() {
	local path required
	for path in $(go list -m -f '{{if .Replace}}{{.Path}}{{end}}' all | grep -v /gowaypoint/); do
		required=$(go list -m -f '{{.Path}}@{{.Version}}' "$path")
		if (cd / && go mod download "$required") 2>/dev/null; then
			go mod edit -dropreplace "$path"
			go mod download "$path"
		else
			echo "Keeping the replacement of $path, because $required cannot be downloaded."
		fi
	done
}

pinned=$(go list -m -f '{{.Version}}' "$module")
tag=${ISTIO:-$(newest_tag)} || give_up "the releases of $module cannot be listed"
echo "Comparing with Istio $tag. The tests normally use $pinned."

declare -ra packages=(./policy/istiod ./policy/generated ./fake ./chart)
declare -ra test_command=(go test -count=1 -parallel 8 -timeout 90m)
{ go get "$module@$tag" && drop_replacements && go mod tidy; } || give_up "Istio $tag or one of its dependencies cannot be downloaded"
selected=$(go list -m -f '{{.Version}}' "$module")
[ "$selected" = "$tag" ] || give_up "Go selects Istio $selected instead of $tag"
export WAYPOINT_BINARY=$copy/waypoint-binary
go build -C .. -o "$WAYPOINT_BINARY" ./cmd/waypoint || give_up "gowaypoint cannot be built"
go test -c -o "$copy/tests/" "${packages[@]}" || give_up "the tests cannot be built with Istio $tag"

# The skipped test only compares the two version numbers.
step translation "${test_command[@]}" -skip '^TestNewestIsTheTestedRelease$' ./policy/istiod
step ztunnel "${test_command[@]}" -run '^TestZtunnel' ./fake
step meshes "${test_command[@]}" -run '^(TestCheck|TestDiff)$' ./policy/generated
step chart "${test_command[@]}" -run 'Istio' ./chart
step fixtures "${test_command[@]}" -run '^TestFixtures$' ./fake

if ! report; then
	echo
	echo "FAILED: gowaypoint differs from Istio $tag in the tests above." >&2
	exit 1
fi
echo "gowaypoint matches Istio $tag."
[ "$tag" = "$pinned" ] || echo "The comparison does not run ztunnel. Read the changes to its src/rbac.rs before you move to $tag."
