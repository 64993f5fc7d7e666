# shellcheck shell=bash
# Functions that .ci/run and .ci/long use to run steps and report their results.
# A failing step does not stop the others.

results=$(mktemp)
trap 'rm -f "$results"' EXIT

# record RESULT SECONDS NAME adds a row to the report.
record() { printf '%-7s %5d s  %s\n' "$@" >>"$results"; }

# step NAME COMMAND... runs a command, and records its result and duration.
step() {
	local -r name=$1
	local -i start=$SECONDS
	local result=passed
	shift
	printf '\n== %s\n' "$name"
	"$@" || result=FAILED
	record $result $((SECONDS - start)) "$name"
}

# passed NAME succeeds if that step has passed.
passed() { grep -q "^passed .*  $1\$" "$results"; }

# report prints the result of each step. It fails if any step failed.
report() {
	echo
	cat "$results"
	printf '%13d s  total\n' $SECONDS
	! grep -q ^FAILED "$results"
}

# contains WORD [WORD...] succeeds if the first word is among the others.
contains() { [[ " ${*:2} " == *" $1 "* ]]; }

# check_names KNOWN [NAME...] exits if a name is not in KNOWN, a list of words.
check_names() {
	local name
	for name in "${@:2}"; do
		contains "$name" "$1" && continue
		echo "Unknown step \"$name\". The steps are: $1" >&2
		exit 2
	done
}
