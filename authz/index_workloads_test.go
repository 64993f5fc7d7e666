package authz_test

import (
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// An indexBenchmarkScenario is a test and benchmark scenario for the policy
// index. It generates a large policy set and a request. The scenarios differ in
// which values their policies have in common, such as the path or the
// principal. Most scenarios would be the worst case for a simpler kind of
// index.
type indexBenchmarkScenario struct {
	name         string
	policyAction authz.Action
	// buildClausesOfNthPolicy returns the clauses of policy i of n. Policy n-1
	// is the only one that matches the request, unless wantNoPolicyToMatch is
	// set.
	buildClausesOfNthPolicy func(tb testing.TB, i, n int) (permission, principal authz.Clause)
	buildRequest            func(n int) *authz.Request
	wantNoPolicyToMatch     bool
}

func getMethodClause() authz.Clause {
	return &authz.Header{Name: ":method", Pattern: authz.Exact("GET")}
}

func exactPathClause(format string, args ...any) authz.Clause {
	return &authz.Path{Pattern: authz.Exact(fmt.Sprintf(format, args...))}
}

func pathPrefixClause(format string, args ...any) authz.Clause {
	return &authz.Path{Pattern: authz.Prefix(fmt.Sprintf(format, args...))}
}

func principalClause(format string, args ...any) authz.Clause {
	return &authz.FilterStateIs{
		Key:     authz.PeerPrincipal,
		Pattern: authz.Exact("spiffe://cluster.local" + fmt.Sprintf(format, args...)),
	}
}

func principalRegexClause(tb testing.TB, format string, args ...any) authz.Clause {
	return &authz.FilterStateIs{Key: authz.PeerPrincipal, Pattern: mustRegex(tb, fmt.Sprintf(format, args...))}
}

func hostClause(p authz.Pattern) authz.Clause {
	return &authz.Header{Name: ":authority", Pattern: p.IgnoreCase()}
}

func newJWTClaimClause(name, value string) authz.Clause {
	test := &authz.ValueString{Pattern: authz.Exact(value)}
	return &authz.MetadataIs{
		Filter: "envoy.filters.http.jwt_authn",
		Path:   []string{"payload", name},
		Value:  authz.ValueAnyOf{test, &authz.ValueListHas{Element: test}},
	}
}

func newGetRequest(path, identity string) *authz.Request {
	return &authz.Request{
		HTTP:           true,
		Method:         "GET",
		Scheme:         "http",
		Path:           path,
		PathNormalized: true,
		Authority:      "shop.example.com:8080",
		Headers:        &fakeMultiValueHeader{},
		FilterState:    fakeClientIdentityState("spiffe://cluster.local" + identity),
		SourceIP:       netip.MustParseAddr("10.1.2.3"),
		DirectRemoteIP: netip.MustParseAddr("10.1.2.3"),
		RemoteIP:       netip.MustParseAddr("10.1.2.3"),
		Destination:    netip.MustParseAddrPort("10.96.0.1:8080"),
	}
}

// ceilSqrt returns the square root of n, rounded up. Tests use it to generate n
// distinct combinations of two attributes, with ceilSqrt(n) values for each
// attribute.
func ceilSqrt(n int) int {
	s := 1
	for s*s < n {
		s++
	}
	return s
}

func listIndexBenchmarkScenarios() []indexBenchmarkScenario {
	web := "/ns/shop/sa/web"
	all := []indexBenchmarkScenario{
		// Method, path, principal.
		{
			name: "design",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return authz.And{getMethodClause(), pathPrefixClause("/service%d/", i)},
					principalClause("/ns/shop/sa/client%d", i)
			},
			buildRequest: func(n int) *authz.Request {
				return newGetRequest(fmt.Sprintf("/service%d/items?x=1", n-1), fmt.Sprintf("/ns/shop/sa/client%d", n-1))
			},
		},
		// Ten paths for each principal.
		{
			name: "principals-and-paths",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return exactPathClause("/service%d/%d", i/10, i%10), principalClause("/ns/shop/sa/client%d", i/10)
			},
			buildRequest: func(n int) *authz.Request {
				return newGetRequest(fmt.Sprintf("/service%d/%d", (n-1)/10, (n-1)%10),
					fmt.Sprintf("/ns/shop/sa/client%d", (n-1)/10))
			},
		},
		{
			name: "one-principal",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return authz.And{getMethodClause(), exactPathClause("/service/%d", i)}, principalClause("%s", web)
			},
			buildRequest: func(n int) *authz.Request { return newGetRequest(fmt.Sprintf("/service/%d", n-1), web) },
		},
		{
			name: "one-path",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return authz.And{getMethodClause(), exactPathClause("/service")}, principalClause("/ns/shop/sa/client%d", i)
			},
			buildRequest: func(n int) *authz.Request {
				return newGetRequest("/service", fmt.Sprintf("/ns/shop/sa/client%d", n-1))
			},
		},
		// Many policies share each path and client.
		{
			name: "pairs",
			buildClausesOfNthPolicy: func(_ testing.TB, i, n int) (authz.Clause, authz.Clause) {
				return exactPathClause("/service/%d", i%ceilSqrt(n)), principalClause("/ns/shop/sa/client%d", i/ceilSqrt(n))
			},
			buildRequest: func(n int) *authz.Request {
				return newGetRequest(fmt.Sprintf("/service/%d", (n-1)%ceilSqrt(n)),
					fmt.Sprintf("/ns/shop/sa/client%d", (n-1)/ceilSqrt(n)))
			},
		},
		{
			name: "one-prefix",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return pathPrefixClause("/api/"), principalClause("/ns/shop/sa/client%d", i)
			},
			buildRequest: func(n int) *authz.Request {
				return newGetRequest("/api/x", fmt.Sprintf("/ns/shop/sa/client%d", n-1))
			},
		},
		{
			name: "prefixes",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return pathPrefixClause("/service/%d/", i), principalClause("%s", web)
			},
			buildRequest: func(n int) *authz.Request { return newGetRequest(fmt.Sprintf("/service/%d/x", n-1), web) },
		},
		{
			name: "suffixes",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return &authz.Path{Pattern: authz.Suffix(fmt.Sprintf("/%d.html", i))}, authz.Always{}
			},
			buildRequest: func(n int) *authz.Request { return newGetRequest(fmt.Sprintf("/a/%d.html", n-1), web) },
		},
		{
			name: "namespaces",
			buildClausesOfNthPolicy: func(tb testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return pathPrefixClause("/"), principalRegexClause(tb, ".*/ns/shop%d/.*", i)
			},
			buildRequest: func(n int) *authz.Request {
				return newGetRequest("/x", fmt.Sprintf("/ns/shop%d/sa/web", n-1))
			},
		},
		{
			name: "service-accounts",
			buildClausesOfNthPolicy: func(tb testing.TB, i, n int) (authz.Clause, authz.Clause) {
				return pathPrefixClause("/"),
					principalRegexClause(tb, "spiffe://.+/ns/shop%d/(.+/|)sa/web%d(/.+)?", i/ceilSqrt(n), i%ceilSqrt(n))
			},
			buildRequest: func(n int) *authz.Request {
				return newGetRequest("/x", fmt.Sprintf("/ns/shop%d/sa/web%d", (n-1)/ceilSqrt(n), (n-1)%ceilSqrt(n)))
			},
		},
		{
			name: "trust-domains",
			buildClausesOfNthPolicy: func(tb testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return getMethodClause(),
					&authz.FilterStateIs{Key: authz.PeerPrincipal, Pattern: authz.Prefix(fmt.Sprintf("spiffe://td%d/", i))}
			},
			buildRequest: func(n int) *authz.Request {
				r := newGetRequest("/x", web)
				r.FilterState = fakeClientIdentityState(fmt.Sprintf("spiffe://td%d/ns/shop/sa/web", n-1))
				return r
			},
		},
		{
			name: "hosts",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				host := fmt.Sprintf("Shop%d.Example.com", i)
				return authz.Or{hostClause(authz.Exact(host)), hostClause(authz.Prefix(host + ":"))},
					principalClause("%s", web)
			},
			buildRequest: func(n int) *authz.Request {
				r := newGetRequest("/x", web)
				r.Authority = fmt.Sprintf("shop%d.example.COM:8080", n-1)
				return r
			},
		},
		{
			name: "cidrs",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				a := netip.AddrFrom4([4]byte{10, byte(i >> 14), byte(i >> 6), byte(i << 2)})
				return getMethodClause(), &authz.IP{Of: authz.DirectRemoteIP, Range: netip.PrefixFrom(a, 30)}
			},
			buildRequest: func(n int) *authz.Request {
				r, i := newGetRequest("/x", web), n-1
				r.DirectRemoteIP = netip.AddrFrom4([4]byte{10, byte(i >> 14), byte(i >> 6), byte(i<<2) + 1})
				return r
			},
		},
		{
			name: "claims",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return getMethodClause(), authz.And{
					newJWTClaimClause("iss", "https://issuer.example.com"), newJWTClaimClause("sub", fmt.Sprintf("user%d", i)),
				}
			},
			buildRequest: func(n int) *authz.Request {
				r := newGetRequest("/x", web)
				payload := &structpb.Struct{Fields: map[string]*structpb.Value{
					"iss": structpb.NewStringValue("https://issuer.example.com"),
					"sub": structpb.NewStringValue(fmt.Sprintf("user%d", n-1)),
				}}
				r.Metadata = claimsMetadata{
					&structpb.Struct{Fields: map[string]*structpb.Value{"payload": structpb.NewStructValue(payload)}},
				}
				return r
			},
		},
		{
			name: "headers",
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return getMethodClause(), &authz.Header{Name: "x-user", Pattern: authz.Exact(fmt.Sprintf("user%d", i))}
			},
			buildRequest: func(n int) *authz.Request {
				r := newGetRequest("/x", web)
				r.Headers = &fakeMultiValueHeader{"x-user", []string{fmt.Sprintf("user%d", n-1)}}
				return r
			},
		},
		{
			name:         "repeated-header",
			policyAction: authz.Deny,
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				return getMethodClause(), &authz.Header{Name: "x-user", Pattern: authz.Exact(fmt.Sprintf("user%d", i))}
			},
			buildRequest: func(n int) *authz.Request {
				r := newGetRequest("/x", web)
				r.Headers = &fakeMultiValueHeader{
					"x-user", append(strings.Split(strings.Repeat("x", 20), ""), fmt.Sprintf("user%d", n-1)),
				}
				return r
			},
		},
		{
			name:         "repeated-header-elsewhere",
			policyAction: authz.Deny,
			// Most policies test another attribute.
			buildClausesOfNthPolicy: func(_ testing.TB, i, _ int) (authz.Clause, authz.Clause) {
				if i == 0 {
					return getMethodClause(), &authz.Header{Name: "x-user", Pattern: authz.Exact("root")}
				}
				return exactPathClause("/service/%d", i), principalClause("%s", web)
			},
			buildRequest: func(n int) *authz.Request {
				r := newGetRequest(fmt.Sprintf("/service/%d", n-1), web)
				r.Headers = &fakeMultiValueHeader{"x-user", strings.Split(strings.Repeat("x", 20), "")}
				return r
			},
		},
		// All policies list the same 100 principals.
		{
			name: "many-values",
			buildClausesOfNthPolicy: func(_ testing.TB, i, n int) (authz.Clause, authz.Clause) {
				var or authz.Or
				for j := range min(n, 100) {
					or = append(or, principalClause("/ns/shop/sa/client%d", j))
				}
				return exactPathClause("/service/%d", i), or
			},
			buildRequest: func(n int) *authz.Request {
				return newGetRequest(fmt.Sprintf("/service/%d", n-1), fmt.Sprintf("/ns/shop/sa/client%d", min(n, 100)-1))
			},
		},
	}
	for _, base := range []string{"design", "principals-and-paths", "pairs", "namespaces"} {
		for _, s := range all {
			if s.name == base {
				s.name = base + "-deny-miss"
				s.policyAction = authz.Deny
				s.wantNoPolicyToMatch = true
				hit := s.buildRequest
				s.buildRequest = func(n int) *authz.Request {
					r := hit(n)
					r.Path += "-not"
					r.FilterState = fakeClientIdentityState("spiffe://cluster.local/ns/elsewhere/sa/web")
					return r
				}
				all = append(all, s)
			}
		}
	}
	return all
}

// generatePolicies returns n policies of the workload, sorted by name.
func (s *indexBenchmarkScenario) generatePolicies(tb testing.TB, n int) []authz.Policy {
	all := make([]authz.Policy, n)
	for i := range all {
		permission, principal := s.buildClausesOfNthPolicy(tb, i, n)
		all[i] = authz.Policy{
			Name:        fmt.Sprintf("ns[shop]-policy[p%06d]-rule[0]", i),
			Permissions: []authz.Clause{permission},
			Principals:  []authz.Clause{principal},
		}
	}
	return all
}

// An attributeAccessCounter counts the calls that a decision makes to a
// request's Headers, FilterState and Metadata.
type attributeAccessCounter struct {
	request *authz.Request
	count   int
}

func withAccessCounter(r *authz.Request) (*authz.Request, *attributeAccessCounter) {
	a := &attributeAccessCounter{request: r}
	counted := *r
	counted.Headers = a
	counted.FilterState = a
	if r.Metadata != nil {
		counted.Metadata = a
	}
	return &counted, a
}

func (a *attributeAccessCounter) Header(name string, i int) (string, bool) {
	a.count++
	return a.request.Headers.Header(name, i)
}
func (a *attributeAccessCounter) FilterState(key string) (string, bool) {
	a.count++
	return a.request.FilterState.FilterState(key)
}
func (a *attributeAccessCounter) Metadata(from authz.MetadataSource, filter string) *structpb.Struct {
	a.count++
	return a.request.Metadata.Metadata(from, filter)
}

// TestIndexEvaluatesFewPolicies verifies that a decision evaluates only a few
// policies, regardless of how many there are and which keys they share. It
// counts attribute accesses; the benchmarks measure time.
func TestIndexEvaluatesFewPolicies(t *testing.T) {
	const n = 2_000
	for _, s := range listIndexBenchmarkScenarios() {
		set := mustCompile(t, s.policyAction, s.generatePolicies(t, n)...)
		r := s.buildRequest(n)
		want := fmt.Sprintf("ns[shop]-policy[p%06d]-rule[0]", n-1)
		if s.wantNoPolicyToMatch {
			want = ""
		}
		if d := set.Decide(r); d.Policy != want {
			t.Errorf("%s: decided by %q, want %q", s.name, d.Policy, want)
		}
		counted, a := withAccessCounter(r)
		set.Decide(counted)
		// The index fetches a few attributes once each, and a few candidate
		// policies fetch theirs. A header with 21 lines is read several times.
		limit := 10
		if strings.HasPrefix(s.name, "repeated-header") {
			limit = 200
		}
		if a.count > limit {
			t.Errorf("%s: Decide() with %d policies read %d attribute values, want at most %d",
				s.name, n, a.count, limit)
		}
		if n := testing.AllocsPerRun(20, func() { set.Decide(r) }); n != 0 && !raceEnabled {
			t.Errorf("%s: got %v allocations, want 0", s.name, n)
		}
	}
}

// TestConcurrentIndexLookups verifies that many goroutines can use one index
// concurrently without mixing up pooled state. Run it with -race.
func TestConcurrentIndexLookups(t *testing.T) {
	const n = 200
	for _, s := range listIndexBenchmarkScenarios() {
		set, r := mustCompile(t, s.policyAction, s.generatePolicies(t, n)...), s.buildRequest(n)
		want := set.Decide(r)
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				for range 50 {
					if d := set.Decide(r); d != want {
						t.Errorf("%s: concurrent Decide() = %+v, want %+v", s.name, d, want)
						return
					}
				}
			})
		}
		wg.Wait()
	}
}

func BenchmarkWorkloads(b *testing.B) {
	for _, s := range listIndexBenchmarkScenarios() {
		for _, n := range []int{1, 100, 10_000, 100_000} {
			if s.name == "many-values" && n > 10_000 {
				continue // ten million clauses
			}
			var set *authz.PolicySet
			b.Run(fmt.Sprintf("%s/%d", s.name, n), func(b *testing.B) {
				if set == nil {
					set = mustCompile(b, s.policyAction, s.generatePolicies(b, n)...)
				}
				r := s.buildRequest(n)
				b.ReportAllocs()
				for b.Loop() {
					set.Decide(r)
				}
			})
		}
	}
}

// BenchmarkManyAlternatives measures one policy with an Or of 10,000
// alternatives, where either the last alternative or none matches.
func BenchmarkManyAlternatives(b *testing.B) {
	const n = 10_000
	for _, name := range []string{"one-path", "prefixes", "hosts", "cidrs", "namespaces"} {
		for _, s := range listIndexBenchmarkScenarios() {
			if s.name != name {
				continue
			}
			var permissions, principals authz.Or
			for i := range n {
				permission, principal := s.buildClausesOfNthPolicy(b, i, n)
				permissions = append(permissions, permission)
				principals = append(principals, principal)
			}
			set := mustCompile(b, authz.Allow,
				authz.Policy{Name: "p", Permissions: permissions, Principals: principals})
			miss := *s.buildRequest(n)
			miss.Path = "/x"
			miss.Authority = "x"
			miss.DirectRemoteIP = netip.MustParseAddr("192.0.2.1")
			miss.FilterState = fakeClientIdentityState("spiffe://cluster.local/ns/elsewhere/sa/x")
			for outcome, r := range map[string]*authz.Request{"last": s.buildRequest(n), "none": &miss} {
				if d := set.Decide(r); d.Allowed != (outcome == "last") {
					b.Fatalf("%s, %s: Decide() = %+v, want allowed = %v", s.name, outcome, d, outcome == "last")
				}
				b.Run(s.name+"/"+outcome, func(b *testing.B) {
					b.ReportAllocs()
					for b.Loop() {
						set.Decide(r)
					}
				})
			}
		}
	}
}

// BenchmarkMemory reports the memory per policy of a set of 100,000 policies,
// and how much of it the index uses.
func BenchmarkMemory(b *testing.B) {
	const n = 100_000
	for _, s := range listIndexBenchmarkScenarios() {
		if s.wantNoPolicyToMatch || s.name == "many-values" {
			continue
		}
		b.Run(s.name, func(b *testing.B) {
			for b.Loop() {
				policies := s.generatePolicies(b, n)
				before := testutil.LiveHeap()
				set := mustCompile(b, s.policyAction, policies...)
				whole := testutil.LiveHeap() - before
				authz.ForceLinearPolicyEvaluation(set)
				plain := testutil.LiveHeap() - before
				b.ReportMetric(float64(whole)/n, "B/policy")
				b.ReportMetric(float64(whole-plain)/n, "index-B/policy")
				runtime.KeepAlive(policies)
				runtime.KeepAlive(set)
			}
		})
	}
}
