#!/usr/bin/env bash
# Runs some of the fuzz targets. The selection rotates with the number of
# commits, so a given commit always fuzzes the same targets. In a shallow clone
# it rotates daily.
#
#   FUZZTIME  Total duration in seconds (default 300).
#   EACH      Duration of each target in seconds, in place of FUZZTIME.
#   COUNT     Number of targets to run (default 1).
#   TARGETS   A regular expression that selects targets by "package Name" in
#             place of the rotation, such as 'h2 Fuzz'. TARGETS=. selects all.
#   TURN      A number to rotate by in place of the number of commits.
#   PARALLEL  Number of fuzzing processes (default: the number of CPUs).
#   KEEP      Number of new inputs to save per target (default 5).
#
# Inputs that increase coverage are saved in the package's testdata/fuzz, where
# `go test` runs them. Commit them.
#
# The script fails only if an input also fails under plain `go test`. Go's fuzzer
# reports an error when its deadline interrupts a worker or the system kills
# one, and those are not failures of the code.
set -euo pipefail
cd "$(dirname "$0")/.."

mapfile -t all < <(git grep -E --untracked '^func Fuzz[A-Za-z0-9]+\(f \*testing\.F\)' -- '*_test.go' ':!e2e' |
	sed -E 's|^([^:]*)/[^/]+:func (Fuzz[A-Za-z0-9]+).*|\1 \2|' | sort)
if [ -n "${TARGETS:-}" ]; then
	mapfile -t chosen < <(printf '%s\n' "${all[@]}" | grep -E "$TARGETS")
	[ ${#chosen[@]} -gt 0 ] || { echo "no target matches $TARGETS"; exit 1; }
else
	if [ -z "${TURN:-}" ]; then
		TURN=$(git rev-list --count HEAD)
		[ "$(git rev-parse --is-shallow-repository)" = false ] || TURN=$(($(date +%s) / 86400))
	fi
	chosen=()
	for ((i = 0; i < ${COUNT:-1}; i++)); do
		chosen+=("${all[(TURN * ${COUNT:-1} + i) % ${#all[@]}]}")
	done
fi
each=${EACH:-$((${FUZZTIME:-300} / ${#chosen[@]}))}
echo "fuzzing ${#chosen[@]} of ${#all[@]} targets, ${each} s each:"
printf '  %s\n' "${chosen[@]}"

module=$(go list -m)
cache=$(go env GOCACHE)/fuzz
output=$(mktemp)
trap 'rm -f "$output"' EXIT
# Each test process gets 4 GiB of address space, of which Go reserves 2 GiB at
# startup. A fuzzer that hangs is stopped two minutes after its time is up.
bounded="bash -c 'ulimit -v 4194304; exec timeout --foreground -k 30 -s INT $((each + 120)) \"\$0\" \"\$@\"'"
declare -a failed=()
for target in "${chosen[@]}"; do
	read -r dir name <<<"$target"
	# Minimizing an input pauses fuzzing, so it gets 5 s instead of Go's 60 s.
	if ! go test "./$dir" -exec "$bounded" -run='^$' -fuzz="^$name\$" -fuzztime="${each}s" -fuzzminimizetime=5s \
		${PARALLEL:+-parallel "$PARALLEL"} 2>&1 | tee "$output"; then
		# Run the failing input ten times, with the fuzzer's limit of 10 s per run.
		# If no input was saved, run every known input once.
		input=$(sed -n 's|^ *Failing input written to .*/||p' "$output" | tail -n 1)
		count=1
		[ -z "$input" ] || count=10
		again=(go test "./$dir" -run="^$name\$/$input" -count="$count" -failfast -timeout=100s)
		echo
		echo "The fuzzer failed. Trying to reproduce it: ${again[*]}"
		if ! "${again[@]}" -exec "$bounded"; then
			echo "FAILED: $target${input:+, with $dir/testdata/fuzz/$name/$input}"
			echo "Commit that file with the fix, as a regression test."
			# A CI job's files are gone when it ends.
			[ -z "$input" ] || cat "$dir/testdata/fuzz/$name/$input"
			failed+=("$target")
			continue
		fi
		echo "The failure did not reproduce and is ignored.${input:+ The input is $dir/testdata/fuzz/$name/$input}"
	fi
	# Keep only small inputs, which are easier to read.
	mkdir -p "$dir/testdata/fuzz/$name"
	kept=0
	while read -r file; do
		[ "$kept" -lt "${KEEP:-5}" ] || break
		to=$dir/testdata/fuzz/$name/$(basename "$file")
		[ -e "$to" ] || { cp "$file" "$to"; kept=$((kept + 1)); }
	done < <(find "$cache/$module/$dir/$name" -type f -size -3 -printf '%T@ %p\n' 2>/dev/null | sort -rn | cut -d' ' -f2-)
	echo "$kept new inputs kept in $dir/testdata/fuzz/$name"
done
if [ ${#failed[@]} -gt 0 ]; then
	printf 'FAILED: %s\n' "${failed[@]}"
	exit 1
fi
