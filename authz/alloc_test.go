//go:build !race

package authz_test

import (
	"net/netip"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDecideDoesNotAllocate verifies that Decide allocates no memory. This file
// is excluded from race builds, because the race detector makes sync.Pool drop
// buffers on purpose.
func TestDecideDoesNotAllocate(t *testing.T) {
	all := requestForEveryClauseType(t)
	for name, c := range map[string]struct {
		set  *authz.PolicySet
		r    *authz.Request
		want string
	}{
		"get only":   {allowGETPolicySet(t), sampleRequest, "ns[default]-policy[allow-get]-rule[0]"},
		"many":       {policySetWithNPolicies(t, 10), sampleRequest, "ns[shop]-policy[p00009]-rule[0]"},
		"everything": {policySetWithEveryClauseType(t), all, "all"},
	} {
		if d := c.set.Decide(c.r); d.Policy != c.want {
			t.Errorf("%s: Decide() = %+v, want policy %q\n%s", name, d, c.want, c.set.Explain(c.r))
		}
		if n := testing.AllocsPerRun(100, func() { c.set.Decide(c.r) }); n != 0 {
			t.Errorf("%s: got %v allocations, want 0", name, n)
		}
	}
}

// TestCertificateClausesDoNotAllocate verifies that evaluating Certificate and
// AddressText clauses allocates no memory.
func TestCertificateClausesDoNotAllocate(t *testing.T) {
	clauses := []authz.Clause{
		&authz.Certificate{Names: authz.URINames, Joined: true, Pattern: authz.Exact("a,b")},
		&authz.Certificate{Names: authz.Subject, Pattern: authz.Exact("CN=x")},
		&authz.Certificate{Names: authz.DNSNames, Host: "A.example.com"},
		&authz.Certificate{Names: authz.AnyName},
		&authz.AddressText{Of: authz.SourceIP, Pattern: authz.Prefix("10.")},
		&authz.AddressText{Of: authz.DestinationIP, Port: true, Pattern: authz.Exact("80")},
	}
	set, err := authz.Compile(authz.Allow, []authz.Policy{
		{"all", []authz.Clause{authz.And(clauses)}, []authz.Clause{authz.Always{}}},
	})
	testutil.NoError(t, err)
	r := &authz.Request{
		SourceIP:    netip.MustParseAddr("10.1.1.1"),
		Destination: netip.MustParseAddrPort("10.2.2.2:80"),
		Peer:        &authz.Peer{URISANs: []string{"a", "b"}, DNSSANs: []string{"*.EXAMPLE.com"}, Subject: "CN=x"},
	}
	if d := set.Decide(r); !d.Allowed {
		t.Fatalf("Decide() denied the request, want it allowed:\n%v", set.Explain(r))
	}
	if n := testing.AllocsPerRun(100, func() { set.Decide(r) }); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

// TestNonASCIIRegexMatchDoesNotAllocate verifies that matching a non-ASCII
// value reuses a pooled reader instead of allocating.
func TestNonASCIIRegexMatchDoesNotAllocate(t *testing.T) {
	p := mustRegex(t, "[^/]+")
	if n := testing.AllocsPerRun(100, func() { p.Match("café") }); n != 0 || !p.Match("café") {
		t.Errorf(`Match("café") = %v with %v allocations, want true with none`, p.Match("café"), n)
	}
}
