package istiod

import (
	"fmt"
	"strings"

	"github.com/google/go-cmp/cmp"
	"github.com/gowaypoint/gowaypoint/e2e/istiod/builder"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/anypb"
)

// diffFilterChains describes how the filter chain that authz/istio generated
// (the argument ours) differs from the one that istiod generated. It returns ""
// if they are equal. It compares the filters by name and as decoded messages,
// because the order of map keys on the wire is not significant.
func diffFilterChains(istiod, ours []builder.Filter) (string, error) {
	want, err := unpackFilters(istiod)
	if err != nil {
		return "", fmt.Errorf("istiod's: %w", err)
	}
	got, err := unpackFilters(ours)
	if err != nil {
		return "", fmt.Errorf("ours: %w", err)
	}
	equal := len(want) == len(got)
	for i := 0; equal && i < len(want); i++ {
		equal = istiod[i].Name == ours[i].Name && proto.Equal(want[i], got[i])
	}
	if equal {
		return "", nil
	}
	return fmt.Sprintf("- istiod: %s\n+ ours:   %s\n%s", formatFilterNames(istiod), formatFilterNames(ours),
		cmp.Diff(want, got, protocmp.Transform())), nil
}

// unpackFilters decodes the configuration of each filter.
func unpackFilters(filters []builder.Filter) ([]proto.Message, error) {
	var out []proto.Message
	for _, f := range filters {
		var packed anypb.Any
		if err := proto.Unmarshal(f.Config, &packed); err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name, err)
		}
		m, err := packed.UnmarshalNew()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name, err)
		}
		out = append(out, m)
	}
	return out, nil
}

func formatFilterNames(filters []builder.Filter) string {
	var names []string
	for _, f := range filters {
		names = append(names, f.Name)
	}
	return "[" + strings.Join(names, " ") + "]"
}
