#!/usr/bin/env bash
# Compares the project with an Istio that may be newer than the ones that the tests pin.
# It works on a copy of the work tree, and fails if a comparison finds a difference or
# if that Istio cannot be built.
#
# ISTIO selects what to test:
#
#   newest      The newest release. This is the default.
#   previous    The newest patch of the minor release before that one.
#   1.31        The newest patch of that minor release.
#   v1.32.2     That tag.
#   master      That branch or commit, if the module proxy serves it.
#   ../istio    That checkout. A path must contain a slash.
#
# With a branch or a checkout, ISTIO_API and ISTIO_CLIENT_GO can name checkouts of
# istio.io/api and istio.io/client-go. No checkout is modified.
set -euo pipefail
declare -r caller_directory=$PWD
cd "$(dirname "$0")/.."
. .ci/steps.sh
. e2e/istio-source.sh

export GOWORK=off
[ -n "${GOFLAGS:-}" ] || eval "$(make -s env)"
declare -r module=istio.io/istio
declare -ra test_command=(go test -count=1 -parallel 8 -timeout 90m)

copy=$(mktemp -d)
trap 'rm -rf "$logs" "$copy"' EXIT
mkdir "$copy/project"
copy_work_tree . "$copy/project"
cd "$copy/project/e2e"

# give_up MESSAGE ends the check without a result.
give_up() {
	echo "FAILED: $1, so nothing was compared." >&2
	exit 1
}

# minor_of TAG prints a minor version, such as 1.32.
minor_of() { cut -d. -f1,2 <<<"${1#v}"; }

# newest_tag WANTED prints the tag for "newest", "previous" or a minor version.
newest_tag() {
	local tags minor=${1#v}
	# Tags with a hyphen are prereleases.
	tags=$( (cd / && go list -m -versions "$module") | tr ' ' '\n' | grep -E '^v[0-9.]+$') || return
	case $1 in
	newest) minor=$(minor_of "$(tail -n 1 <<<"$tags")") ;;
	previous) minor=$(minor_of "$(tail -n 1 <<<"$tags")" | awk -F. '{ print $1 "." $2 - 1 }') ;;
	esac
	grep -F "v$minor." <<<"$tags" | tail -n 1
}

# drop_replacements drops each replacement of a module whose required version can be downloaded.
drop_replacements() {
	local path required
	for path in $(go list -m -f '{{if .Replace}}{{.Path}}{{end}}' all | grep -v /gowaypoint/); do
		required=$(go list -m -f '{{.Path}}@{{.Version}}' "$path")
		if is_served "$required"; then
			go mod edit -dropreplace "$path"
			go mod download "$path"
		else
			echo "Keeping the replacement of $path, because $required cannot be downloaded."
		fi
	done
}

# require_tag TAG makes the tests link that release.
require_tag() {
	{ go get "$module@$1" && drop_replacements && go mod tidy; } ||
		give_up "Istio $1 or one of its dependencies cannot be downloaded"

	local selected
	selected=$(go list -m -f '{{.Version}}' "$module")
	[ "$selected" = "$1" ] || give_up "Go selects Istio $selected instead of $1"
}

build_waypoint() {
	export WAYPOINT_BINARY=$copy/waypoint
	go build -C .. -o "$WAYPOINT_BINARY" ./cmd/waypoint || give_up "gowaypoint cannot be built"
}

# compare_with_linked runs the comparisons with the Istio that go.mod selects.
compare_with_linked() {
	build_waypoint
	go test -c -o "$copy/tests/" ./policy/istiod ./policy/generated ./fake ./chart ||
		give_up "the tests cannot be built with Istio $tested"

	# The skipped test only compares the two version numbers.
	step translation "${test_command[@]}" -skip '^TestNewestIsTheTestedRelease$' ./policy/istiod
	step ztunnel "${test_command[@]}" -run '^TestZtunnel' ./fake
	step meshes "${test_command[@]}" -run '^(TestCheck|TestDiff)$' ./policy/generated
	step chart "${test_command[@]}" -run 'Istio' ./chart
	step fixtures "${test_command[@]}" -run '^TestFixtures$' ./fake
}

# compare_with_older TAG runs the comparisons with a patch of an older minor release. The
# tests cannot link such a release, so it runs in a process of its own.
compare_with_older() {
	local minor modfile
	minor=$(minor_of "$1")
	modfile=policy/istiod/istio-$minor.mod
	[ -f "$modfile" ] || give_up "Istio $minor is older than $pinned, and e2e/$modfile does not exist"

	{
		go mod edit -require "$module@$1" "$modfile" &&
			go list -modfile="$modfile" -mod=mod -deps ./policy/istiod/{builder,xdsserver}/cmd >/dev/null
	} || give_up "Istio $1 or one of its dependencies cannot be downloaded"
	local selected
	selected=$(go list -modfile="$modfile" -m -f '{{.Version}}' "$module")
	[ "$selected" = "$1" ] || give_up "Go selects Istio $selected instead of $1"

	build_waypoint
	step translation "${test_command[@]}" -run "^TestParity\$/^$minor\$" ./policy/istiod -args -record
	step fixtures "${test_command[@]}" -tags grpcnotrace,envoy,releases -run "OnReleases\$/^$minor\$" ./fake
}

pinned=$(go list -m -f '{{.Version}}' "$module")
tested=${ISTIO:-newest}
if [[ $tested =~ ^(newest|previous|v?1\.[0-9]+)$ ]]; then
	tested=$(newest_tag "$tested") || give_up "the module proxy lists no release of $module for \"${ISTIO:-newest}\""
fi

if [[ $tested =~ ^v?1\.[0-9]+\.[0-9]+ ]]; then
	[ -z "${ISTIO_API:-}${ISTIO_CLIENT_GO:-}" ] ||
		give_up "ISTIO_API and ISTIO_CLIENT_GO require that ISTIO is a branch or a checkout"
	tested=v${tested#v}
	echo "Comparing with Istio $tested. The tests normally use $pinned."
	tested_minor=$(minor_of "$tested")
	pinned_minor=$(minor_of "$pinned")
	if [ "${tested_minor#1.}" -lt "${pinned_minor#1.}" ]; then
		compare_with_older "$tested"
	else
		require_tag "$tested"
		compare_with_linked
	fi
else
	require_source "$caller_directory" "$copy"
	tested=$istio_description
	echo "Comparing with Istio $tested. The tests normally use $pinned."
	compare_with_linked
fi

if ! report; then
	echo
	echo "FAILED: gowaypoint differs from Istio $tested in the tests above." >&2
	exit 1
fi
echo "gowaypoint matches Istio $tested."
[ "$tested" = "$pinned" ] || echo "The comparison does not run ztunnel. Read the changes to its src/rbac.rs before you move a pin."
