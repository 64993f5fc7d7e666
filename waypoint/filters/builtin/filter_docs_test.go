package builtin_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

const (
	filterReferencePath    = "../../../docs/reference/envoy-filters.md"
	generatedSectionMarker = "Do not edit below this line. -->\n"
)

// TestFilterReferenceIsCurrent verifies that the reference page lists exactly
// the filters in the registry and the filters that the compiler skips.
func TestFilterReferenceIsCurrent(t *testing.T) {
	intro, _, ok := strings.Cut(testutil.ReadFile(t, filterReferencePath), generatedSectionMarker)
	if !ok {
		t.Fatalf("%s does not contain %q", filterReferencePath, generatedSectionMarker)
	}
	golden.Check(t, filterReferencePath, intro+generatedSectionMarker+renderFilterMarkdownTables())
}

// renderFilterMarkdownTables returns the generated Markdown tables of the
// filter reference page.
func renderFilterMarkdownTables() string {
	r, _ := newTestRegistry()
	var b strings.Builder

	b.WriteString("\n## Supported HTTP filters\n\nEvery HTTP filter chain ends with the `router` filter. These " +
		"filters can precede it:\n\n")
	b.WriteString("| Filter | Configuration type | Per-route configuration |\n|---|---|---|\n")
	for _, name := range configTypesSortedByFilterName(r.HTTP) {
		perRoute := "no"
		if c := r.HTTP[name]; c.NewPerRouteConfig != nil || c.NewPerRouteAt != nil {
			perRoute = "yes"
		}
		fmt.Fprintf(&b, "| `%s` | `%s` | %s |\n", filterNameFromConfigType(name), name, perRoute)
	}

	b.WriteString("\n`ExtensionWithMatcher` can wrap any of these filters, or the `composite` filter. ")
	b.WriteString("Its matcher can read request headers, query parameters, filter state, IP addresses and the " +
		"destination port.\n")
	b.WriteString("\n## Supported network filters\n\n")
	b.WriteString(
		"Every filter chain ends with `http_connection_manager` or `tcp_proxy`. These filters can precede it:\n\n")
	b.WriteString("| Filter | Configuration type | Notes |\n|---|---|---|\n")
	for _, name := range configTypesSortedByFilterName(r.Network) {
		fmt.Fprintf(&b, "| `%s` | `%s` | %s |\n", filterNameFromConfigType(name), name, networkFilterCaveats[filterNameFromConfigType(name)])
	}

	b.WriteString(
		"\n## Supported listener filters\n\n`original_dst`, `http_inspector` and `tls_inspector` are supported.\n")

	ignored := config.SafelyIgnoredExtensions()
	for name, rule := range xdsfields.Load().ExtensionTypeRules {
		if rule.SupportLevel < xdsfields.FailClosed && strings.Contains(name, ".filters.") {
			ignored[name] = rule.Reason
		}
	}
	b.WriteString("\n## Ignored filters\n\nThese filters cannot deny a request, so gowaypoint skips them and " +
		"serves traffic without them.\n\n")
	b.WriteString("| Filter | Configuration type | Effect or reason |\n|---|---|---|\n")
	for _, name := range configTypesSortedByFilterName(ignored) {
		if r.HTTP[name].New == nil && r.Network[name].New == nil {
			fmt.Fprintf(&b, "| `%s` | `%s` | %s |\n", filterNameFromConfigType(name), name, ignored[name])
		}
	}

	b.WriteString("\n## Filters that fail closed\n\n" +
		"Any other filter, such as `oauth2`, `redis_proxy` or `mysql_proxy`, makes its filter chain fail closed. " +
		"HTTP requests get 500 and TCP connections are closed. " +
		"This also applies to a filter marked `is_optional`, because skipping it could allow a request that Envoy " +
		"would deny.\n")
	return b.String()
}

// networkFilterCaveats describes the network filters that are accepted but do
// less than their name suggests.
var networkFilterCaveats = map[string]string{
	"mongo_proxy": "Traffic is forwarded unchanged. MongoDB commands are not counted, logged or delayed.",
	"wasm": "Only the failure policy is supported. TCP plugins do not run, so connections are rejected " +
		"unless the policy is FAIL_OPEN.",
}

// filterNameFromConfigType returns the short name of a filter, which is the
// last element of its protobuf package other than a version or "config".
func filterNameFromConfigType(configType string) string {
	parts := strings.Split(configType, ".")
	parts = slices.DeleteFunc(parts[:len(parts)-1], func(p string) bool { return p == "v3" || p == "config" })
	return parts[len(parts)-1]
}

// configTypesSortedByFilterName returns the configuration types in m, ordered
// by filter name.
func configTypesSortedByFilterName[V any](m map[string]V) []string {
	types := slices.Sorted(maps.Keys(m))
	slices.SortStableFunc(types, func(a, b string) int {
		return strings.Compare(filterNameFromConfigType(a), filterNameFromConfigType(b))
	})
	return types
}
