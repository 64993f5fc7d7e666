# shellcheck shell=bash
# Functions with which newest-istio.sh builds the tests against a branch or a checkout of
# Istio. They edit go.mod in the current directory, and call give_up if they cannot.

# copy_work_tree FROM TO copies the files of a checkout that git does not ignore.
copy_work_tree() {
	git -C "$1" ls-files -z --cached --others --exclude-standard |
		tar -C "$1" --null --ignore-failed-read -T - -c | tar -x -C "$2"
}

# is_served MODULE@VERSION succeeds if that version can be downloaded.
is_served() { (cd / && go mod download "$1") 2>/dev/null; }

# describe_checkout DIRECTORY prints its commit, followed by -dirty if it has changes.
describe_checkout() { git -C "$1" describe --always --dirty --abbrev=9 --exclude '*'; }

# use_checkout MODULE BASE PATH COPY replaces a module with a copy of its checkout, whose
# path may be relative to BASE. It sets description.
use_checkout() {
	local directory commit
	directory=$(cd "$2" && realpath -m -- "$3")
	grep -qsx "module $1" "$directory/go.mod" || give_up "$directory is not a checkout of $1"
	commit=$(describe_checkout "$directory") || give_up "git cannot read the commit of $directory"
	description="$commit from $directory"

	mkdir "$4"
	copy_work_tree "$directory" "$4"
	go mod edit -replace "$1=$4"
	echo "Using $1 $description."
}

# use_branch MODULE BRANCH COPY replaces a module with a copy of a branch or a commit. It
# sets description.
use_branch() {
	local version
	if ! version=$(cd / && go list -m -f '{{.Version}}' "$1@$2") || ! is_served "$1@$version"; then
		give_up "the module proxy does not serve $1@$2 (pass checkouts in ISTIO, ISTIO_API and ISTIO_CLIENT_GO instead)"
	fi
	description="$2 at $version"

	cp -r --no-preserve=mode "$(cd / && go list -m -f '{{.Dir}}' "$1@$version")" "$3"
	go mod edit -replace "$1=$3"
	echo "Using $1 $description."
}

# changed_requirements FILE prints a line for each module that FILE and our go.mod both
# require, unless we already use that version or a checkout. The line has the path, the
# version in FILE, our version, and our replacement, if there is one.
changed_requirements() {
	jq -rn --argjson ours "$(go mod edit -json)" --argjson theirs "$(go mod edit -json "$1")" '
		INDEX($ours.Require[]; .Path) as $pins
		| INDEX($ours.Replace[]; .Old.Path) as $replacements
		| $theirs.Require[]
		| $pins[.Path].Version as $pin
		| ($replacements[.Path].New | .Version // .Path // "") as $replacement
		| select($pin != null and (.Version != $pin or $replacement != ""))
		| select($replacement | startswith("/") | not)
		| "\(.Path) \(.Version) \($pin) \($replacement)"'
}

# is_lower VERSION OTHER succeeds if VERSION precedes OTHER, and neither is a prerelease.
is_lower() { [[ $1$2 != *-* ]] && printf '%s\n' "$1" "$2" | sort --version-sort --check=quiet; }

# keep_pins COPY makes the copy of Istio use our version of each dependency that cannot be
# downloaded, and adds its path to the array kept.
keep_pins() {
	local path version pin replacement
	while read -r path version pin replacement; do
		if [ -z "$replacement" ] && is_lower "$version" "$pin"; then
			continue # Go selects our version anyway.
		fi
		if ! is_served "$path@$version"; then
			echo "Keeping $path ${replacement:-$pin}, because $version cannot be downloaded."
			go mod edit -require "$path@$pin" "$1/go.mod"
			kept+=("$path")
		elif [ -n "$replacement" ]; then
			go mod edit -dropreplace "$path" -require "$path@$version"
		fi
	done < <(changed_requirements "$1/go.mod")
}

# adapt_to_pins COPY edits the copy of Istio where it needs more than the kept versions
# have. Neither edit affects a waypoint's configuration, unless it has one of Envoy's
# newest extensions.
adapt_to_pins() {
	# This file imports each of Envoy's extensions, only to register its types.
	local -r types=$1/pkg/config/xds/filter_types.gen.go
	local -a imports
	local path
	mapfile -t imports < <(awk -F'"' '/^\t_ "github.com\/envoyproxy\// { print $2 }' "$types")
	for path in $(go list -mod=readonly -e -find -f '{{if .Error}}{{.ImportPath}}{{end}}' "${imports[@]}"); do
		echo "Removing Istio's import of $path, which the kept version lacks."
		sed -i "\\#\"$path\"#d" "$types"
	done

	# In our version of agentgateway's API, the number of attempts is not a pointer.
	if contains github.com/agentgateway/agentgateway/api "${kept[@]}"; then
		echo "Adapting Istio's retries for agentgateway to the kept version."
		sed -i -E 's/(\.Attempts = )ptr\.Of/\1/' "$1/pilot/pkg/config/kube/agentgateway/routes.go"
	fi
}

# require_source BASE SCRATCH makes the tests link the branch or the checkout in ISTIO. Paths
# are relative to BASE, and the copies go into SCRATCH. It sets istio_description.
require_source() {
	local description
	local -a kept=()
	if [[ $ISTIO == */* ]]; then
		use_checkout istio.io/istio "$1" "$ISTIO" "$2/istio"
	else
		use_branch istio.io/istio "$ISTIO" "$2/istio"
	fi
	# shellcheck disable=SC2034 # newest-istio.sh reads it.
	istio_description=$description
	[ -z "${ISTIO_API:-}" ] || use_checkout istio.io/api "$1" "$ISTIO_API" "$2/api"
	[ -z "${ISTIO_CLIENT_GO:-}" ] || use_checkout istio.io/client-go "$1" "$ISTIO_CLIENT_GO" "$2/client-go"

	keep_pins "$2/istio"
	go mod tidy -e 2>/dev/null || give_up "a dependency of Istio cannot be downloaded"
	adapt_to_pins "$2/istio"
	go mod tidy || give_up "a dependency of Istio cannot be downloaded"
}
