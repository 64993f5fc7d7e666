package authz

import (
	"net/netip"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestHostMatchesDNSName verifies that a certificate's DNS name may contain one
// wildcard in its first label, and that the wildcard matches any part of that
// label.
func TestHostMatchesDNSName(t *testing.T) {
	for _, c := range []struct {
		host, name string
		want       bool
	}{
		{"a.example.com", "a.example.com", true},
		{"a.example.com", "A.Example.COM", true},
		{"a.example.com", "*.example.com", true},
		{"a.example.com", "*.EXAMPLE.com", true},
		{"abc.example.com", "a*.example.com", true},
		{"abc.example.com", "*c.example.com", true},
		{"abc.example.com", "a*c.example.com", true},
		{"abc.example.com", "abc*.example.com", true},
		{"abc.example.com", "abc*c.example.com", false}, // prefix and suffix must not overlap
		{"abc.example.com", "a*b.example.com", false},
		{"abc.example.com", "*b*.example.com", false},
		{"a.b.example.com", "*.example.com", false},
		{"a.example.com", "a.*.com", false},
		{"example.com", "*.example.com", false},
		{"com", "*", false},
		{"xn--a.example.com", "xn--*.example.com", false},
		{"xn--a.example.com", "XN--*.example.com", false},
		{"xn-a.example.com", "xn-*.example.com", true},
		{"ab*.example.com", "a*b*.example.com", false},
		{"abc.example.com", "b*.example.com", false},
		{"abc.example.com", "ab.example.com", false},
		{"a.example.com", "*.example.org", false},
		{"a", "*.", false},
		{"a.", "*", false},
		{"", "", true},
	} {
		if got := hostMatchesDNSName(c.host, c.name); got != c.want {
			t.Errorf("hostMatchesDNSName(%q, %q) = %v, want %v", c.host, c.name, got, c.want)
		}
	}
}

func TestAddressIn(t *testing.T) {
	four, six := netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("::/0")
	for _, c := range []struct {
		v                   string
		rng                 netip.Prefix
		certainly, possibly bool
	}{
		{"10.1.2.3", four, true, true},
		{"11.1.2.3", four, false, false},
		{"10.1.2.3", six, false, false},
		{"2001:db8::1", six, true, true},
		{"fe80::1%eth0", six, true, true},
		{"::ffff:10.0.0.1", four, false, true},
		{"::ffff:10.0.0.1", six, true, true},
		{"::ffff:11.0.0.1", four, false, false},
		{"10.1.2.3:80", four, false, false},
		{"", four, false, false},
	} {
		p := AddressIn(c.rng)
		if p.match(c.v, certainMatch) != c.certainly || p.match(c.v, possibleMatch) != c.possibly {
			t.Errorf("AddressIn(%v) on %q: certain and possible match = %v, %v, want %v, %v",
				c.rng, c.v, p.match(c.v, certainMatch), p.match(c.v, possibleMatch), c.certainly, c.possibly)
		}
	}
}

// TestIPv4MappedAddressMatchedInBothForms verifies that every address clause
// interprets an IPv4-mapped IPv6 address in two ways: as written, like Envoy,
// and as an IPv4 address.
func TestIPv4MappedAddressMatchedInBothForms(t *testing.T) {
	mapped := netip.MustParseAddr("::ffff:10.0.0.1")
	four := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	other := []netip.Prefix{netip.MustParsePrefix("11.0.0.0/8")}
	r := &Request{
		RemoteIP:    mapped,
		FilterState: fakeFilterState{"a": mapped.String(), "with port": "[::ffff:10.0.0.1]:80"},
	}
	for _, c := range []struct {
		name                string
		clause              Clause
		certainly, possibly bool
	}{
		{"in the range", &IP{RemoteIP, four[0]}, false, true},
		{"in all of IPv6", &IP{RemoteIP, netip.MustParsePrefix("::/0")}, true, true},
		{"filter state, in the range", &FilterStateIP{"a", four, false}, false, true},
		{"filter state, not in the range", &FilterStateIP{"a", four, true}, false, true},
		{"filter state, with its port", &FilterStateIP{"with port", four, true}, false, true},
		{"filter state, not in another", &FilterStateIP{"a", other, true}, true, true},
		{"text as IPv4", &AddressText{Of: RemoteIP, Pattern: Prefix("10.")}, false, true},
		{"text as written", &AddressText{Of: RemoteIP, Pattern: Exact("::ffff:10.0.0.1")}, true, true},
		{"other text", &AddressText{Of: RemoteIP, Pattern: Prefix("11.")}, false, false},
	} {
		e := newTestEvaluation(r)
		if e.matchClause(c.clause, certainMatch) != c.certainly ||
			e.matchClause(c.clause, possibleMatch) != c.possibly {
			t.Errorf("%s: certain and possible match = %v, %v, want %v, %v", c.name,
				e.matchClause(c.clause, certainMatch), e.matchClause(c.clause, possibleMatch), c.certainly, c.possibly)
		}
	}
}

// TestLogRuleDoesNotAllowUnknownSourceIP verifies that a Log rule for an IP
// range does not match a request whose address is unknown. In a set built by
// CompileOrdered, a matching Log rule allows the request. A Log rule must
// therefore be as strict about ambiguous attributes as an Allow rule.
func TestLogRuleDoesNotAllowUnknownSourceIP(t *testing.T) {
	unknown := &IP{Of: SourceIP, Range: netip.MustParsePrefix("10.0.0.0/8")}
	set, err := CompileOrdered([]Rule{{Log, Policy{"log", []Clause{unknown}, []Clause{Always{}}}}})
	testutil.NoError(t, err)
	if d := set.Decide(&Request{}); d.Allowed {
		t.Errorf("Decide() with an unknown source IP = %+v, want denied", d)
	}
	if d := set.Decide(&Request{SourceIP: netip.MustParseAddr("10.1.1.1")}); !d.Allowed || d.Policy != "log" {
		t.Errorf(`Decide() = %+v, want allowed by policy "log"`, d)
	}
}
