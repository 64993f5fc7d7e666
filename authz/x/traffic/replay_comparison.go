package traffic

import (
	"slices"
	"strconv"
	"strings"
)

// This file compares two results for one log entry. A request that goes to an extension
// provider counts as allowed, so equal decisions do not show that nothing has changed.

// differsFrom reports whether r and other have different decisions, or leave the decision
// to different extension providers.
func (r *ReplayResult) differsFrom(other *ReplayResult) bool {
	hasSameProviders := slices.Equal(r.providers, other.providers) &&
		slices.Equal(r.certainProviders, other.certainProviders)
	return r.Decision != other.Decision || !hasSameProviders
}

// describeProviderChange returns the results to report for a request that before and
// after both allow, with different providers. The decision of a provider is [Unknown].
func describeProviderChange(before, after ReplayResult) (ReplayResult, ReplayResult) {
	old, current := before.describeProviders(), after.describeProviders()
	if old != "" && current != "" {
		current += "; before, it depended on the " + old
	}
	if old != "" {
		before = ReplayResult{Decision: Unknown, lacksFact: true, Explain: constantStringFunc(old)}
	}
	if current != "" {
		after = ReplayResult{Decision: Unknown, lacksFact: true, Explain: constantStringFunc(current)}
	}
	return before, after
}

// describeProviders names the providers of r, or returns "" if it has none.
func (r *ReplayResult) describeProviders() string {
	var names []string
	for _, provider := range r.providers {
		name := "extension provider " + strconv.Quote(provider)
		if !slices.Contains(r.certainProviders, provider) {
			name += " (if a rule on an attribute that the log lacks matches)"
		}
		names = append(names, name)
	}
	return strings.Join(names, " and the ")
}
