# shellcheck shell=bash
# Functions that .ci/run and .ci/long use to run steps and report their results.
# A failing step does not stop the others.

logs=$(mktemp -d)
results=$logs/results
touch "$results"
trap 'rm -rf "$logs"' EXIT

# record RESULT SECONDS NAME adds a row to the report.
record() { printf '%-7s %5d s  %s\n' "$@" >>"$results"; }

# step NAME COMMAND... runs a command, and records its result and duration.
step() {
	local -r name=$1
	local -i start=$SECONDS
	local result=passed log
	shift
	printf '\n== %s\n' "$name"
	# Unlike a pipeline, this does not wait for a daemon that inherits the output.
	exec {log}> >(tee "$logs/$name.log")
	"$@" >&"$log" 2>&1 {log}>&- || result=FAILED
	exec {log}>&-
	record $result $((SECONDS - start)) "$name"
}

# passed NAME succeeds if that step has passed.
passed() { grep -q "^passed .*  $1\$" "$results"; }

# failures LOG prints the Go tests that failed, each with its last messages. With
# -v, those come long before the result.
failures() {
	awk '
		/^=== (RUN|CONT|NAME) / { test = $3; failed = 0; next }
		/^ *--- FAIL: / { print; printf "%s%s%s", third[$3], second[$3], last[$3]; failed = 1; next }
		/^ *--- / || /^[^ ]/ { failed = 0 }
		/^(FAIL\t|panic: )/ || failed { print; next }
		/^    +[^ -]/ { third[test] = second[test]; second[test] = last[test]; last[test] = $0 "\n" }
	' "$1"
}

# report prints the result of each step, and repeats why steps failed, because
# their output is far above. It fails if any step failed.
report() {
	echo
	cat "$results"
	printf '%13d s  total\n' $SECONDS
	local name
	awk '$1 == "FAILED" && NF == 4 { print $4 }' "$results" | while read -r name; do
		printf '\n== %s failed\n' "$name"
		{ failures "$logs/$name.log" | grep . || tail -n 15 "$logs/$name.log"; } | cut -c1-500 | sed -n 1,18p
	done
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
