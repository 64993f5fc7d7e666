// Package chainsources tests that a request gets the same decision from every
// source of a chain. It uses only the public API, and takes xDS from istiod's
// own builder.
package chainsources

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	httprbac "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkrbac "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	"istio.io/api/security/v1beta1"
	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pilot/pkg/security/authz/builder"
	"istio.io/istio/pilot/pkg/security/trustdomain"
	istiolog "istio.io/istio/pkg/log"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// randomField returns one of fields, or its negation.
func randomField(r *rand.Rand, fields ...string) string {
	field := pick(r, fields...)
	return pick(r, field, field, "not"+strings.ToUpper(field[:1])+field[1:])
}

func randomRule(r *rand.Rand) string {
	var from, to, when []string
	for range 1 + r.IntN(2) {
		from = append(from, "{source: {"+randomField(r,
			"principals: [cluster.local/ns/web/sa/front]", "principals: ['*']", "principals: ['*/sa/batch']",
			"namespaces: [web, ops]", "serviceAccounts: [web/batch]", "requestPrincipals: [issuer/ann]",
			"ipBlocks: [10.0.0.0/8]", "remoteIpBlocks: [10.1.0.0/16, '2001:db8::/32']")+"}}")
		to = append(to, "{operation: {"+randomField(r,
			"methods: [GET]", "paths: ['/admin*', /b]", "paths: ['/cart/{*}']", "hosts: [cart]", "ports: ['80']",
			"ports: ['81'], methods: [POST]")+"}}")
		when = append(when, "{"+randomField(r,
			"values: [ops], key: 'request.headers[x-team]'", "values: [write], key: 'request.auth.claims[scope]'",
			"values: [10.1.0.0/16], key: source.ip", "values: [web], key: source.namespace")+"}")
	}
	parts := []string{
		"from: [" + strings.Join(from, ", ") + "]",
		"to: [" + strings.Join(to, ", ") + "]",
		"when: [" + strings.Join(when, ", ") + "]",
	}
	first := r.IntN(3)
	return "{" + strings.Join(parts[first:first+1+r.IntN(3-first)], ", ") + "}"
}

// randomPolicies returns the same policies as YAML and as objects.
func randomPolicies(t *testing.T, r *rand.Rand) (text string, policies []istio.Policy) {
	for i := range 1 + r.IntN(2) {
		rules := []string{randomRule(r)}
		for n := range pick(r, 0, 0, 0, 40) { // a large set has an index
			rules = append(rules, fmt.Sprintf("{from: [{source: {principals: [cluster.local/ns/other/sa/s%d]}}]}", n))
		}
		spec := fmt.Sprintf("{targetRefs: [{kind: Service, name: cart}], action: %s, rules: [%s]}",
			pick(r, "ALLOW", "DENY"), strings.Join(rules, ", "))
		p := istio.Policy{Namespace: "shop", Name: fmt.Sprint("p", i), Spec: &v1beta1.AuthorizationPolicy{}}
		testutil.NoError(t, yaml.Unmarshal([]byte(spec), p.Spec))
		policies = append(policies, p)
		text += "---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n" +
			"metadata: {namespace: shop, name: " + p.Name + "}\nspec: " + spec + "\n"
	}
	return text, policies
}

// xdsChains compiles the filters that istiod sends for an HTTP and a TCP port.
func xdsChains(t *testing.T, policies []istio.Policy, waypoint bool) (httpPort, tcpPort authz.Chain) {
	var selected model.AuthorizationPoliciesResult
	for _, p := range policies {
		list := &selected.Allow
		if p.Spec.GetAction() == v1beta1.AuthorizationPolicy_DENY {
			list = &selected.Deny
		}
		*list = append(*list, model.AuthorizationPolicy{Namespace: p.Namespace, Name: p.Name, Spec: p.Spec})
	}
	b := builder.New(trustdomain.NewBundle("cluster.local", nil), nil, selected, builder.Option{UseFilterState: waypoint})
	for _, f := range b.BuildHTTP() {
		var config httprbac.RBAC
		testutil.NoError(t, f.GetTypedConfig().UnmarshalTo(&config))
		httpPort = append(httpPort, authz.Stage{Enforced: testutil.Must(rbac.FromHTTP(&config)).Enforced})
	}
	for _, f := range b.BuildTCP() {
		var config networkrbac.RBAC
		testutil.NoError(t, f.GetTypedConfig().UnmarshalTo(&config))
		tcpPort = append(tcpPort, authz.Stage{Enforced: testutil.Must(rbac.FromNetwork(&config)).Enforced})
	}
	return httpPort, tcpPort
}

type filterState map[string]string

func (s filterState) FilterState(key string) (string, bool) {
	value, ok := s[key]
	return value, ok
}

// randomRequest returns one request as a program would describe it, and with
// all the attributes that a waypoint has.
func randomRequest(t *testing.T, r *rand.Rand) (program, proxy authz.Request) {
	program = authz.Request{
		HTTP:        r.IntN(4) > 0,
		Method:      pick(r, "GET", "POST"),
		Authority:   pick(r, "cart", "other"),
		Path:        pick(r, "/", "/admin", "/cart/1"),
		SourceIP:    netip.MustParseAddr(pick(r, "10.1.0.1", "10.2.0.1", "192.0.2.1", "2001:db8::1")),
		Destination: netip.MustParseAddrPort(pick(r, "10.96.0.1:80", "10.96.0.1:81")),
	}
	program.SetHeaders(pick(r, nil, http.Header{"X-Team": {"ops"}}))
	testutil.NoError(t, program.SetClaims(pick(r, nil, map[string]any{"iss": "issuer", "sub": "ann", "scope": "write"})))
	proxy = program
	proxy.DirectRemoteIP = proxy.SourceIP
	proxy.RemoteIP = proxy.SourceIP

	id := "spiffe://cluster.local/ns/" + pick(r, "web/sa/front", "web/sa/batch", "other/sa/s7", "guest/sa/x")
	proxy.FilterState = filterState{authz.PeerPrincipal: id}
	program.Peer = pick(r, nil, &authz.Peer{URISANs: []string{"spiffe://cluster.local/ns/ops/sa/gateway"}})
	switch r.IntN(5) {
	case 0:
		program.Peer = &authz.Peer{URISANs: []string{id}}
	case 1:
		testutil.NoError(t, program.SetIdentity(""))
		proxy.FilterState = nil
		proxy.PeerUnknown = true
	default:
		testutil.NoError(t, program.SetIdentity(id))
	}
	return program, proxy
}

func TestEverySourceGivesTheProxysDecision(t *testing.T) {
	for _, scope := range istiolog.Scopes() {
		scope.SetOutputLevel(istiolog.NoneLevel)
	}
	target := istio.Target{Objects: []istio.Object{{Kind: "Service", Namespace: "shop", Name: "cart"}}}
	outcomes := map[bool]int{}
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 1))
		text, policies := randomPolicies(t, r)
		waypoint, waypointTCP := xdsChains(t, policies, true)
		sidecar, _ := xdsChains(t, policies, false)
		sources := map[string]authz.Chain{
			"YAML":         testutil.Must(policyfile.Options{Log: slog.New(slog.DiscardHandler)}.Parse(text)),
			"istio.Rules":  testutil.Must(testutil.Must(istio.Compile(policies, target)).Chain()),
			"waypoint xDS": waypoint,
			"sidecar xDS":  sidecar,
		}
		for range 40 {
			program, proxy := randomRequest(t, r)
			want := waypoint.Decide(&proxy).Decision
			if !proxy.HTTP {
				want = waypointTCP.Decide(&proxy).Decision
			}
			outcomes[want.Allowed]++
			for name, chain := range sources {
				explanation := chain.Explain(&program)
				if got := chain.Decide(&program).Decision; got != want || explanation.Verdict.Decision != want {
					t.Fatalf("seed %d, %s: %v, want %v\n%+v\n%s%s", seed, name, got, want, program, explanation, text)
				}
			}
		}
	}
	if min(outcomes[true], outcomes[false]) < 1000 {
		t.Errorf("%d requests were allowed and %d denied, want 1000 of each", outcomes[true], outcomes[false])
	}
}
