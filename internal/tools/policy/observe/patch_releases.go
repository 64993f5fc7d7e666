package observe

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// CheckReleases is like [Check] for a mesh that runs one of several patch releases of Istio.
// releases has the options for each, and must not be empty. A destination whose status
// differs between them gets [CannotTell]. The other results are those of the first.
func CheckReleases(h *CallHistory, releases []Options) (*Report, error) {
	var reports []*Report
	for _, o := range releases {
		r, err := Check(h, o)
		if err != nil {
			return nil, err
		}
		reports = append(reports, r)
	}
	merged := *reports[0]
	if len(reports) == 1 {
		return &merged, nil
	}

	merged.Results = mergeResults(reports)
	merged.Open = nil
	openIn := countNames(reports, func(r *Report) []string { return r.Open })
	for _, name := range slices.Sorted(maps.Keys(openIn)) {
		if openIn[name] == len(reports) {
			merged.Open = append(merged.Open, name)
		} else {
			merged.Notes = append(merged.Notes, traffic.DescribeOpenInSomeReleases(name))
		}
	}
	unprotectedIn := countNames(reports, func(r *Report) []string { return r.Unprotected })
	merged.Unprotected = slices.DeleteFunc(merged.Unprotected, func(name string) bool {
		return unprotectedIn[name] < len(reports)
	})
	return &merged, nil
}

// mergeResults returns one result for each destination in reports, sorted by name.
func mergeResults(reports []*Report) []Result {
	byTarget := map[string][]Result{}
	for _, r := range reports {
		for _, result := range r.Results {
			byTarget[result.Target] = append(byTarget[result.Target], result)
		}
	}

	var merged []Result
	for _, target := range slices.Sorted(maps.Keys(byTarget)) {
		all := byTarget[target]
		result := all[0]
		hasOtherStatus := func(other Result) bool { return other.Status != result.Status }
		if len(all) < len(reports) || slices.ContainsFunc(all, hasOtherStatus) {
			result.Status = CannotTell
			result.Reasons = []Reason{{
				Kind:    kindUndecided,
				Message: "the status depends on the patch release of Istio: " + proxypath.StepToNameRelease,
			}}
		}
		merged = append(merged, result)
	}
	return merged
}

// countNames returns the number of reports for which namesOf returns each name.
func countNames(reports []*Report, namesOf func(*Report) []string) map[string]int {
	counts := map[string]int{}
	for _, r := range reports {
		for _, name := range namesOf(r) {
			counts[name]++
		}
	}
	return counts
}
