package authzbench

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
)

// The section on tokens has its own targets and describes its own run, because it takes only
// seconds to measure again.
const (
	tokenHeading     = "## Requests with a token\n"
	tokenNextHeading = "## Commands on large directories\n"
)

// tokenRows lists the parts of BenchmarkToken.
var tokenRows = []struct{ name, description string }{
	{"cedar", "cedar-go, with the three claims that the policies test"},
	{"decide", "`Decide`"},
	{"setclaims", "`SetClaims` with all claims, and `Decide`"},
	{"middleware", "HTTP middleware, for a token that it has verified before"},
	{"interceptor", "Unary gRPC interceptor, for a token that it has verified before"},
	{"claims", "HTTP middleware with `Claims`, without that function's own time"},
}

// CheckTokenTargets compares the measurements of requests with a token with their targets.
func (r *Report) CheckTokenTargets() ([]TargetResult, error) {
	medians, err := r.MedianBenchmarkResults()
	if err != nil {
		return nil, err
	}
	for _, row := range tokenRows {
		if medians["Token/via="+row.name] == nil {
			return nil, fmt.Errorf("the benchmark Token/via=%s has not run", row.name)
		}
	}
	halfOfCedar := medians["Token/via=cedar"][cpuSecondsUnit] / 2
	var results []TargetResult
	for _, t := range []PerformanceTarget{
		{"`Decide`", "Token/via=decide", cpuSecondsUnit, halfOfCedar, "< half of cedar-go's time"},
		{"HTTP middleware, for a known token whose handler reads a claim", "Token/via=middleware", cpuSecondsUnit, 20e-6, "at most 20 µs"},
	} {
		got := medians[t.Benchmark][t.Unit]
		results = append(results, TargetResult{t, got, got <= t.Limit})
	}
	return results, nil
}

func (r *Report) tokenSection() (string, error) {
	results, err := r.CheckTokenTargets()
	if err != nil {
		return "", err
	}
	medians, err := r.MedianBenchmarkResults()
	if err != nil {
		return "", err
	}
	var b strings.Builder
	fmt.Fprintf(&b, `%s
The request has an RS256 token with 20 claims. Five ALLOW policies test its method, path, principal, issuer and groups,
and one DENY policy tests its groups. A RequestAuthentication checks the issuer and the audience, and copies a claim to
a header; cedar-go does none of that. Behind the middleware and the interceptor, the handler reads a claim with
%s. The first request with a token also pays for its signature, and for decoding its claims.

Measured at commit %s on %s; %s, initial load average %s.
To measure only this section, run %s.

| Interface | CPU time | Ratio to cedar-go | Allocations |
|---|---|---|---|
`, tokenHeading, "`CallerFromContext`", cmp.Or(r.Machine.Commit, "(unknown)"), r.Machine.CPUModel,
		r.Machine.StartTime.Format(time.DateOnly), r.Machine.LoadAverage, "`make bench-authz ARGS=-tokens`")
	cedar := medians["Token/via=cedar"][cpuSecondsUnit]
	for _, row := range tokenRows {
		units := medians["Token/via="+row.name]
		seconds := units[cpuSecondsUnit]
		fmt.Fprintf(&b, "| %s | %s | %s | %.0f |\n",
			row.description, formatSeconds(seconds), bench.FormatTwoDigits(seconds/cedar), units["allocs/op"])
	}
	return b.String() + "\n" + targetTable(results) + "\n", nil
}

// ReplaceTokenSection returns the text of an earlier report with the section on tokens of r.
func (r *Report) ReplaceTokenSection(earlier string) (string, error) {
	before, after, ok := strings.Cut(earlier, tokenNextHeading)
	if !ok {
		return "", errors.New("the report is incomplete: generate all of it")
	}
	before, _, _ = strings.Cut(before, tokenHeading)
	section, err := r.tokenSection()
	return before + section + tokenNextHeading + after, err
}
