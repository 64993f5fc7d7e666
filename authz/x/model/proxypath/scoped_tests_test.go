package proxypath_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestAddressesOfOtherPartnersAreNotTried denies each of 100 blocks on a path or a host of its own.
func TestAddressesOfOtherPartnersAreNotTried(t *testing.T) {
	rules := []string{"{from: [{source: {ipBlocks: [192.0.2.0/24]}}]}"}
	for i := range 100 {
		scope := fmt.Sprintf("paths: ['/p%d/*']", i)
		if i >= 50 {
			scope = fmt.Sprintf("hosts: [p%d.example]", i)
		}
		rules = append(rules, fmt.Sprintf("{from: [{source: {ipBlocks: [100.64.%d.0/24]}}], to: [{operation: {%s}}]}", i, scope))
	}
	set, err := manifest.Read([]manifest.SourceFile{{Name: "p.yaml", Data: []byte(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: partners, namespace: shop}
spec: {targetRefs: [{kind: Service, group: "", name: cart}], action: DENY, rules: [` + strings.Join(rules, ", ") + "]}"),
	}}, manifest.Options{})
	testutil.NoError(t, err)
	e := proxypath.Evaluator{Manifests: set}

	for _, c := range []struct {
		host, path string
		wantBlock  string
		maxValues  int
	}{
		{"cart", "/other", "192.0.2.0/24", 4},
		{"cart", "/p7/orders", "100.64.7.0/24", 5},
		{"cart", "//P8/orders", "100.64.8.0/24", 5}, // as gowaypoint reads it
		{"p70.example:80", "/other", "100.64.70.0/24", 5},
		{"", "/other", "100.64.70.0/24", 105}, // Any host is possible.
	} {
		q := query.Query{Method: "GET", Host: c.host, Path: c.path, Port: 80}
		result, err := e.Evaluate(proxypath.Options{AssumeEnforced: true}, &q)
		testutil.NoError(t, err)

		var values []string
		for _, f := range e.FindMissingFacts(result, &q, nil) {
			if f.Fact == proxypath.ClientAddress {
				values = f.Values
			}
		}
		isInBlock := func(a string) bool { return netip.MustParsePrefix(c.wantBlock).Contains(netip.MustParseAddr(a)) }
		if len(values) > c.maxValues || !slices.ContainsFunc(values, isInBlock) {
			t.Errorf("%s%s: got the addresses %v, want at most %d with one in %s", c.host, c.path, values, c.maxValues, c.wantBlock)
		}
	}
}
