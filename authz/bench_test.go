package authz_test

import (
	"fmt"
	"net/netip"
	"sync"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// fakeClientIdentityState is an [authz.FilterState] that contains only the
// client's identity.
type fakeClientIdentityState string

func (s fakeClientIdentityState) FilterState(key string) (string, bool) {
	return string(s), key == authz.PeerPrincipal
}

// fakeMultiValueHeader is an [authz.Headers] with one header, which may have
// several values.
type fakeMultiValueHeader struct {
	name   string
	values []string
}

func (h *fakeMultiValueHeader) Header(name string, i int) (string, bool) {
	if name != h.name || i >= len(h.values) {
		return "", false
	}
	return h.values[i], true
}

type claimsMetadata struct{ claims *structpb.Struct }

func (c claimsMetadata) Metadata(authz.MetadataSource, string) *structpb.Struct { return c.claims }

func mustCompile(tb testing.TB, action authz.Action, policies ...authz.Policy) *authz.PolicySet {
	tb.Helper()
	s, err := authz.Compile(action, policies)
	testutil.NoError(tb, err)
	return s
}

// allowGETPolicySet returns the policy set that istiod sends for a policy that
// allows only GET.
func allowGETPolicySet(tb testing.TB) *authz.PolicySet {
	return mustCompile(tb, authz.Allow, authz.Policy{
		Name:        "ns[default]-policy[allow-get]-rule[0]",
		Permissions: []authz.Clause{authz.And{authz.Or{&authz.Header{Name: ":method", Pattern: authz.Exact("GET")}}}},
		Principals:  []authz.Clause{authz.And{authz.Always{}}},
	})
}

// policySetWithNPolicies returns a set of n policies that test the method, path
// and principal. Only the last policy matches sampleRequest.
func policySetWithNPolicies(tb testing.TB, n int) *authz.PolicySet {
	var policies []authz.Policy
	for i := range n {
		policies = append(policies, authz.Policy{
			Name: fmt.Sprintf("ns[shop]-policy[p%05d]-rule[0]", i),
			Permissions: []authz.Clause{authz.And{
				authz.Or{&authz.Header{Name: ":method", Pattern: authz.Exact("GET")}},
				authz.Or{&authz.Path{Pattern: authz.Prefix(fmt.Sprintf("/service%d/", n-1-i))}},
			}},
			Principals: []authz.Clause{authz.And{authz.Or{&authz.FilterStateIs{
				Key:     authz.PeerPrincipal,
				Pattern: authz.Exact(fmt.Sprintf("spiffe://cluster.local/ns/shop/sa/client%d", n-1-i)),
			}}}},
		})
	}
	return mustCompile(tb, authz.Allow, policies...)
}

var sampleRequest = &authz.Request{
	HTTP:           true,
	Method:         "GET",
	Path:           "/service0/item?id=1",
	PathNormalized: true,
	Authority:      "shop:8080",
	FilterState:    fakeClientIdentityState("spiffe://cluster.local/ns/shop/sa/client0"),
	DirectRemoteIP: netip.MustParseAddr("10.1.2.3"),
	Destination:    netip.MustParseAddrPort("10.96.0.7:8080"),
}

func mustRegex(tb testing.TB, expr string) authz.Pattern {
	p, err := authz.Regex(expr)
	testutil.NoError(tb, err)
	return p
}

// policySetWithEveryClauseType returns a policy set that contains one clause of
// each type. To decide the request that requestForEveryClauseType returns, the
// set has to evaluate every clause.
func policySetWithEveryClauseType(tb testing.TB) *authz.PolicySet {
	template, err := authz.ParseTemplate("/service0/*")
	testutil.NoError(tb, err)
	suffix := authz.Suffix("/x")
	return mustCompile(tb, authz.Deny, authz.Policy{
		Name: "all",
		Permissions: []authz.Clause{authz.And{
			&authz.URITemplate{Template: template},
			&authz.Path{Pattern: authz.Contains("ITEM").IgnoreCase()},
			&authz.IP{Of: authz.DirectRemoteIP, Range: netip.MustParsePrefix("10.0.0.0/8")},
			&authz.DestinationPort{From: 8080, To: 8081},
			&authz.ServerName{Pattern: authz.Exact("")},
			&authz.FilterStateIs{
				Key:     authz.PeerPrincipal,
				Pattern: mustRegex(tb, "spiffe://.+/ns/shop/(.+/|)sa/client0(/.+)?"),
			},
			&authz.FilterStateIs{Key: authz.PeerPrincipal, Pattern: mustRegex(tb, "spiffe://[^/]*/.*")},
			&authz.Not{Clause: &authz.Authenticated{Pattern: &suffix}},
			&authz.Not{Clause: &authz.FilterStateIP{Key: "k", Ranges: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}},
			&authz.Not{Clause: &authz.Header{Name: "x-n", Test: authz.HeaderInRange, From: 1, To: 2}},
			&authz.Header{Name: "x-role", Pattern: authz.Exact("guest,admin")},
			&authz.MetadataIs{Filter: "f", Path: []string{"iss"}, Value: &authz.ValueString{Pattern: authz.Exact("i")}},
		}},
		Principals: []authz.Clause{authz.Always{}},
	})
}

func requestForEveryClauseType(tb testing.TB) *authz.Request {
	s, err := structpb.NewStruct(map[string]any{"iss": "i"})
	testutil.NoError(tb, err)
	r := *sampleRequest
	r.Headers = &fakeMultiValueHeader{"x-role", []string{"guest", "admin"}}
	r.Metadata = claimsMetadata{s}
	r.Peer = &authz.Peer{URISANs: []string{"spiffe://a"}}
	return &r
}

// TestDecideConcurrently verifies that many goroutines can use one set
// concurrently. Run it with -race.
func TestDecideConcurrently(t *testing.T) {
	s, r := policySetWithEveryClauseType(t), requestForEveryClauseType(t)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 1000 {
				if d := s.Decide(r); d.Allowed {
					t.Error("Decide() allowed the request, want it denied")
					return
				}
				if x := s.Explain(r); x.Decision.Allowed {
					t.Error("Explain() allowed the request, want it denied")
					return
				}
			}
		})
	}
	wg.Wait()
}

func BenchmarkDecide(b *testing.B) {
	for name, c := range map[string]struct {
		set *authz.PolicySet
		r   *authz.Request
	}{
		"get-only":       {allowGETPolicySet(b), sampleRequest},
		"policies-1":     {policySetWithNPolicies(b, 1), sampleRequest},
		"policies-100":   {policySetWithNPolicies(b, 100), sampleRequest},
		"policies-10000": {policySetWithNPolicies(b, 10_000), sampleRequest},
		"everything":     {policySetWithEveryClauseType(b), requestForEveryClauseType(b)},
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				c.set.Decide(c.r)
			}
		})
	}
}

func BenchmarkPrincipalRegex(b *testing.B) {
	v := "spiffe://cluster.local/ns/shop/sa/client"
	for _, expr := range []string{
		".*/ns/shop/.*", "spiffe://.+/ns/shop/(.+/|)sa/client(/.+)?", "spiffe://[^/]*/ns/shop/.*",
	} {
		p := mustRegex(b, expr)
		b.Run(expr, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if !p.Match(v) {
					b.Fatalf("Match(%q) = false, want true", v)
				}
			}
		})
	}
}
