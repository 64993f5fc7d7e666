package rbac

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
)

// These constants are YAML fragments of matcher trees.
const (
	networkInputTypePrefixYAML = `"@type": envoy.extensions.matching.common_inputs.network.v3.`
	headerMatchInputYAML       = `"@type": envoy.type.matcher.v3.HttpRequestHeaderMatchInput, header_name: x`
	allowActionYAML            = `{action: {name: a, typed_config: {"@type": envoy.config.rbac.v3.Action, name: p}}}`
)

// matcherTreeYAML returns the YAML of a matcher that looks up the given input
// in a match map. The argument kind is the YAML of the map.
func matcherTreeYAML(input, kind string) string {
	return `{matcher_tree: {input: {name: i, typed_config: {` + input + `}}, ` + kind + `}}`
}

// buildAllowMatcherYAML returns the YAML of a matcher that allows a request if
// the given input satisfies the condition in the argument test.
func buildAllowMatcherYAML(input, test string) string {
	return `{matcher_list: {matchers: [{predicate: {single_predicate: {input: {name: i, typed_config: {` + input +
		`}}, ` + test + `}}, on_match: ` + allowActionYAML + `}]}}`
}

// ipMatcherYAML returns a custom matcher that selects branch for addresses in
// 10.0.0.0/8.
func ipMatcherYAML(branch string) string {
	return `custom_match: {name: m, typed_config: {"@type": xds.type.matcher.v3.IPMatcher,
		range_matchers: [{ranges: [{address_prefix: 10.0.0.0, prefix_len: 8}], on_match: ` + branch + `}]}}`
}

func newHTTPFilterFixtureForMatcher(matcher string) fixtureSection {
	return fixtureSection{"http filter:\n", "{matcher: " + strings.Join(strings.Fields(matcher), " ") + "}"}
}

func compileMatcherTreeFilter(t *testing.T, matcher string) (*Filter, error) {
	t.Helper()
	return compileConfigSection(t, newHTTPFilterFixtureForMatcher(matcher))
}

func TestMatcherDepthLimit(t *testing.T) {
	nested := func(n int) string {
		return strings.Repeat(`{on_no_match: {matcher: `, n) + `{on_no_match: ` + allowActionYAML + `}` +
			strings.Repeat(`}}`, n)
	}
	if f, err := compileMatcherTreeFilter(t, nested(100)); err != nil || !f.Enforced.Decide(&authz.Request{}).Allowed {
		t.Errorf("compiling a tree of depth 100: error = %v, want a filter that allows", err)
	}
	_, err := compileMatcherTreeFilter(t, nested(101))
	if err == nil || !strings.HasSuffix(err.Error(), ": matchers are nested more "+"than 100 levels deep") {
		t.Errorf("compiling a tree of depth 101: error = %v, want one about the depth limit", err)
	}
}

// TestInvalidBranchErrorHasFieldPath verifies that a branch that cannot be
// translated causes an error with its field path. Skipping the branch could
// lose a denial.
func TestInvalidBranchErrorHasFieldPath(t *testing.T) {
	const bad = `{action: {name: a, typed_config: {"@type": google.protobuf.Empty}}}`
	for kind, fieldPath := range map[string]string{
		`prefix_match_map: {map: {a: ` + bad + `}}`: `prefix_match_map.map["a"]`,
		ipMatcherYAML(bad):                          "custom_match.range_matchers[0].on_match",
	} {
		want := "matcher.matcher_tree." + fieldPath +
			".action: not supported (extension type.googleapis.com/google.protobuf.Empty)"
		_, err := compileMatcherTreeFilter(t, matcherTreeYAML(headerMatchInputYAML, kind))
		if err == nil || err.Error() != want {
			t.Errorf("compile error = %v, want %s", err, want)
		}
	}
}

// TestMatcherTreeExactValues verifies that exact values are compared as
// strings, so that an address or a port matches only in the form in which Envoy
// formats it.
func TestMatcherTreeExactValues(t *testing.T) {
	request := &authz.Request{
		HTTP:        true,
		Headers:     testHeaders{"x": {"Abc"}},
		Destination: netip.MustParseAddrPort("[2001:db8::1]:80"),
	}
	for _, c := range []struct {
		input, test string
		want        bool
	}{
		{headerMatchInputYAML, `exact: aBC, ignore_case: true`, true},
		{headerMatchInputYAML, `exact: aB, ignore_case: true`, false},
		{networkInputTypePrefixYAML + "DestinationIPInput", `exact: "2001:db8::1"`, true},
		{networkInputTypePrefixYAML + "DestinationIPInput", `exact: "2001:DB8::1"`, false},
		{networkInputTypePrefixYAML + "DestinationIPInput", `exact: "2001:db8::1%eth0"`, false},
		{networkInputTypePrefixYAML + "DestinationIPInput", `exact: nonsense`, false},
		{networkInputTypePrefixYAML + "DestinationPortInput", `exact: "80"`, true},
		{networkInputTypePrefixYAML + "DestinationPortInput", `exact: "080"`, false},
		// 80 in its lower 16 bits.
		{networkInputTypePrefixYAML + "DestinationPortInput", `exact: "65616"`, false},
	} {
		f, err := compileMatcherTreeFilter(t, buildAllowMatcherYAML(c.input, `value_match: {`+c.test+`}`))
		if err != nil || f.Enforced.Decide(request).Allowed != c.want {
			t.Errorf("%s, %s: %v, want allowed %v", c.input, c.test, err, c.want)
		}
	}
	// An exact port becomes a numeric test, so that explanations describe it as
	// a port.
	got := destinationPortInput().exactClause("8080")
	if !reflect.DeepEqual(got, &authz.DestinationPort{From: 8080, To: 8081}) {
		t.Errorf(`exactClause("8080") = %#v, want the port range [8080, 8081)`, got)
	}
}
