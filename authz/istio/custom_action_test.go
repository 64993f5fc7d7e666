package istio

import (
	"net/netip"
	"strings"
	"testing"

	httpextauthzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func parseProviders(t *testing.T, providers ...string) []*extensionProvider {
	t.Helper()
	var out []*extensionProvider
	for _, text := range providers {
		p := testutil.FromJSON(t, &extensionProvider{}, text)
		out = append(out, p)
	}
	return out
}

// customPolicy returns a CUSTOM policy that delegates requests for port 80 to
// the named provider.
func customPolicy(provider string) Policy {
	return Policy{
		Namespace: "default",
		Name:      "ask",
		Spec: &securityv1beta1.AuthorizationPolicy{
			TargetRefs: []*typev1beta1.PolicyTargetReference{{Kind: "Service", Name: "helloworld"}},
			Action:     securityv1beta1.AuthorizationPolicy_CUSTOM,
			ActionDetail: &securityv1beta1.AuthorizationPolicy_Provider{
				Provider: &securityv1beta1.AuthorizationPolicy_ExtensionProvider{Name: provider},
			},
			Rules: []*securityv1beta1.Rule{
				{To: []*securityv1beta1.Rule_To{{Operation: &securityv1beta1.Operation{Ports: []string{"80"}}}}},
			},
		},
	}
}

var helloworldTarget = Target{Objects: []Object{{Kind: "Service", Namespace: "default", Name: "helloworld"}}}

// TestUnusableProviderDeniesRequests verifies which configurations make a
// provider unusable. The requests that match its policies are then denied, and
// a note reports the reason.
func TestUnusableProviderDeniesRequests(t *testing.T) {
	const good = `{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b", "port": 1}}`
	for _, c := range []struct {
		version   Version
		providers []string
		want      string // empty if the provider is usable
	}{
		{Newest, []string{good}, ""},
		{
			Newest, []string{
				`{"name": "p", "envoyExtAuthzHttp": {"service": "default/a.b", "port": 65535, "pathPrefix": "/x"}}`,
			}, "",
		},
		{Newest, []string{
			`{"name": "p", "envoyExtAuthzHttp": {"service": "10.1.2.3", "port": 80}}`,
		}, "service 10.1.2.3 not found in " +
			"the mesh"},
		{Newest, nil, `provider "p" is not defined`},
		{Newest, []string{`{"name": "p", "prometheus": {}}`}, `provider "p" is not defined`},
		{Newest, []string{`{"name": "p", "prometheus": {}}`, good}, ""},
		{Newest, []string{good, good}, "duplicate provider name"},
		{Newest, []string{`{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b"}}`}, "port 0"},
		{Newest, []string{`{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b", "port": 65536}}`}, "port 65536"},
		{Newest, []string{`{"name": "p", "envoyExtAuthzGrpc": {"port": 1}}`}, "not found in the mesh"},
		{Newest, []string{`{"name": "p", "envoyExtAuthzGrpc": {"service": "a_b.c", "port": 1}}`}, "a_b.c"},
		{Newest, []string{
			`{"name": "p", "envoyExtAuthzGrpc": {"service": "missing.b", "port": 1}}`,
		}, "service missing.b not found " +
			"in the mesh"},
		{
			Newest, []string{`{"name": "p", "envoyExtAuthzGrpc": {"service": "other/a.b", "port": 1}}`},
			"service other/a.b not found in the mesh",
		},
		{
			Newest, []string{`{"name": "p", "envoyExtAuthzGrpc": {"service": "twice.b", "port": 1}}`},
			"specify it as NAMESPACE/twice.b",
		},
		{Newest, []string{`{"name": "p", "envoyExtAuthzGrpc": {"service": "y/twice.b", "port": 1}}`}, ""},
		{
			Newest, []string{
				`{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b", "port": 1, "statusOnError": "999"}}`,
			}, "statusOnError",
		},
		{
			Newest, []string{
				`{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b", "port": 1, "statusOnError": "403"}}`,
			}, "",
		},
		// 403 in its lower 32 bits.
		{
			Newest, []string{
				`{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b", "port": 1, "statusOnError": "-4294966893"}}`,
			}, "statusOnError",
		},
		{
			Newest, []string{`{"name": "p", "envoyExtAuthzHttp": {"service": "a.b", "port": 1, "pathPrefix": "x"}}`},
			"pathPrefix",
		},
		{
			Newest, []string{
				`{"name": "p", "envoyExtAuthzHttp": {"service": "a.b", "port": 1, "includeHeadersInCheck": ["*"]}}`,
			}, "includeHeadersInCheck",
		},
		{
			Newest, []string{
				`{"name": "p", "envoyExtAuthzHttp": {"service": "a.b", "port": 1, "headersToUpstreamOnAllow": ["*"]}}`,
			}, "headersToUpstreamOnAllow",
		},
	} {
		target := helloworldTarget
		target.Version = c.version
		target.Providers = parseProviders(t, c.providers...)
		target.Hosts = map[string][]string{"a.b": {"default"}, "twice.b": {"x", "y"}}
		rules, err := Compile([]Policy{customPolicy("p")}, target)
		testutil.NoError(t, err)
		got := rules.Custom[0]
		if (got.Bad == "") != (c.want == "") || !strings.Contains(got.Bad, c.want) {
			t.Errorf("providers %s: Bad = %q, want %q", c.providers, got.Bad, c.want)
		}
		if wantNil := c.want != ""; (got.HTTP == nil) != wantNil {
			t.Errorf("providers %s: HTTP = %+v, want nil = %t", c.providers, got.HTTP, wantNil)
		}
		if noted := strings.Contains(strings.Join(noteTexts(rules), "\n"), "are denied"); noted != (c.want != "") {
			t.Errorf("providers %s: notes = %q, want a note about denials = %v", c.providers, rules.Notes, c.want != "")
		}
	}
}

// TestValidateServiceName verifies that a provider's service must be a host
// name, an IP address, or of the form namespace/hostname.
func TestValidateServiceName(t *testing.T) {
	for service, ok := range map[string]bool{
		"a": true, "a.b-c.D9": true, "a.b.": true, "10.0.0.1": true, "::1": true, "ns/a.b": true, "*/a.b": true,
		"./a.b": true, "~/a.b": true, "~ns/a.b": true, "ns/*.b": true, "ns/*": true,
		"": false, "a..b": false, ".a": false, "a.1": false, "a_b": false, "-a": false, "a-": false, "/a.b": false,
		"n s/a.b": false, "ns/a": false, "ns/a..b": false, "ns/a.b/c": false,
		"ns/a_b.c": false, "ns/.b": false, strings.Repeat("a.", 127) + "aa": false,
		"ns/" + strings.Repeat("a.", 127) + "aa": false,
		strings.Repeat("a", 63) + ".b":           true, strings.Repeat("a", 64) + ".b": false,
		strings.Repeat("a.", 127) + "a": true, strings.Repeat("a.", 128) + "a": false,
		"ns/" + strings.Repeat("a.", 127) + "a": true, "ns/" + strings.Repeat("a.", 128) + "a": false,
	} {
		if err := validateServiceName(service); (err == nil) != ok {
			t.Errorf("validateServiceName(%q) = %v, want valid = %v", service, err, ok)
		}
	}
}

// TestProviderNameValidation verifies that a provider's name must be a DNS
// label from 1.30 on, when it becomes part of policy keys.
func TestProviderNameValidation(t *testing.T) {
	for name, ok := range map[string]bool{
		"a-1": true, "A": false, "a.b": false, "-a": false, "a-": false, strings.Repeat("a", 63): true,
		strings.Repeat("a", 64): false,
	} {
		for _, v := range []Version{V127, V132} {
			target := helloworldTarget
			target.Version = v
			target.Providers = parseProviders(t,
				`{"name": "`+name+`", "envoyExtAuthzGrpc": {"service": "a.b", "port": 1}}`)
			rules, err := Compile([]Policy{customPolicy(name)}, target)
			testutil.NoError(t, err)
			if called := rules.Custom[0].Bad == ""; called != (ok || v == V127) {
				t.Errorf("provider %s in %s: usable = %v, want %v", name, v, called, !called)
			}
		}
	}
}

func noteTexts(r *Rules) (out []string) {
	for _, n := range r.Notes {
		out = append(out, n.String())
	}
	return out
}

// TestChainReportsCustomActionProvider verifies that a chain reports the
// provider to call for a matching request, and denies the request if the
// provider is unusable.
func TestChainReportsCustomActionProvider(t *testing.T) {
	target := helloworldTarget
	target.Providers = parseProviders(t, `{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b", "port": 1}}`)
	for _, c := range []struct {
		provider string
		port     uint16
		allowed  bool
		called   string
		policy   string
	}{
		{"p", 80, true, "istio-ext-authz-p-ns[default]-policy[ask]-rule[0]", ""},
		{"p", 81, true, "", ""},
		{"q", 80, false, "", "istio-ext-authz-q-ns[default]-policy[ask]-rule[0]-deny-due-to-bad-CUSTOM-action"},
		{"q", 81, true, "", ""},
	} {
		for _, tcp := range []bool{false, true} {
			target.TCP = tcp
			rules, err := Compile([]Policy{customPolicy(c.provider)}, target)
			testutil.NoError(t, err)
			chain, err := rules.Chain()
			testutil.NoError(t, err)
			v := chain.Decide(&authz.Request{
				HTTP:        !tcp,
				Destination: netip.AddrPortFrom(netip.MustParseAddr("10.0.0.1"), c.port),
			}).IfProviderAllows()
			called := ""
			if v.Custom != nil {
				called = v.Custom.Policy
			}
			if v.Allowed != c.allowed {
				t.Errorf("port %d, TCP %t: Allowed = %v, want %v", c.port, tcp, v.Allowed, c.allowed)
			}
			if called != c.called {
				t.Errorf("port %d, TCP %t: CUSTOM policy = %q, want %q", c.port, tcp, called, c.called)
			}
			if v.Policy != c.policy {
				t.Errorf("port %d, TCP %t: Policy = %q, want %q", c.port, tcp, v.Policy, c.policy)
			}
		}
	}
}

// TestInvalidUTF8IsRejected verifies that a policy with invalid UTF-8, which
// cannot be sent over xDS, causes an error instead of being skipped.
func TestInvalidUTF8IsRejected(t *testing.T) {
	p := customPolicy("p")
	p.Spec.Rules[0].To[0].Operation.Paths = []string{"/\xff"}
	if _, err := Compile([]Policy{p}, helloworldTarget); err == nil || !strings.Contains(err.Error(), "default/ask: ") {
		t.Error(err)
	}
	p = customPolicy("p")
	p.Name = "\xff"
	if _, err := Compile([]Policy{p}, helloworldTarget); err == nil {
		t.Error("Compile() with invalid UTF-8 succeeded, want an error")
	}
}

// TestProvidersValidatedWithoutMeshHosts verifies that providers are validated
// even if the hosts of the mesh are not known.
func TestProvidersValidatedWithoutMeshHosts(t *testing.T) {
	notText := parseProviders(t, `{"name": "p", "envoyExtAuthzHttp": {"service": "a.b", "port": 1}}`)
	notText[0].GetEnvoyExtAuthzHttp().HeadersToUpstreamOnAllow = []string{"\xff"}
	for want, providers := range map[string][]*extensionProvider{
		"name is required":   parseProviders(t, `{"envoyExtAuthzGrpc": {"service": "a.b", "port": 1}}`),
		"must be a hostname": parseProviders(t, `{"name": "p", "envoyExtAuthzGrpc": {"service": "a_b.c", "port": 1}}`),
		"UTF-8":              notText,
	} {
		target := helloworldTarget
		target.Providers = providers
		target.Unvalidated = true
		got := mustCompile(t, target, customPolicy(providers[0].GetName())).Custom[0]
		if !strings.Contains(got.Bad, want) || got.HTTP != nil {
			t.Errorf("Bad = %q, want %q", got.Bad, want)
		}
	}
}

// TestMultipleProvidersUnusableInOlderIstio covers two CUSTOM policies for one
// workload that use different extension providers. Istio supports only one
// provider before version 1.30. The compiled rules must therefore contain a
// single Custom value with an empty Provider and with an error message in its
// Bad field.
func TestMultipleProvidersUnusableInOlderIstio(t *testing.T) {
	target := helloworldTarget
	target.Version = V127
	got := mustCompile(t, target, customPolicy("p"), customPolicy("q")).Custom
	if len(got) != 1 {
		t.Fatalf("CUSTOM filters = %+v, want one", got)
	}
	if got[0].Provider != "" {
		t.Errorf(`Provider = %q, want ""`, got[0].Provider)
	}
	if !strings.Contains(got[0].Bad, "several providers (p, q)") {
		t.Errorf(`Bad = %q, want it to contain "several providers (p, q)"`, got[0].Bad)
	}
}

// TestDryRunCustomPolicyWithNoValidRulesEnforcesNothing verifies that a dry-run
// CUSTOM policy whose rules are all dropped produces no enforced rules.
func TestDryRunCustomPolicyWithNoValidRulesEnforcesNothing(t *testing.T) {
	target := helloworldTarget
	target.Providers = parseProviders(t,
		`{"name": "p", "envoyExtAuthzGrpc": {"service": "a.b", "port": 1}}`)
	target.Unvalidated = true
	p := customPolicy("p")
	p.Annotations = map[string]string{DryRun: "true"}
	p.Spec.Rules[0].When = []*securityv1beta1.Condition{{Key: "nothing", Values: []string{"a"}}}
	if got := mustCompile(t, target, p).Custom[0]; got.Enforced != nil || got.HTTP == nil {
		t.Errorf("CUSTOM filter = %+v, want an HTTP provider and no enforced rules", got)
	}
}

// TestProviderHeaderListsAreTranslated verifies that each header list of an
// HTTP provider is translated independently, and that no empty message is
// generated if there are no lists.
func TestProviderHeaderListsAreTranslated(t *testing.T) {
	a := headerNameMatchers([]string{"a"})
	type response = httpextauthzv3.AuthorizationResponse
	for _, c := range []struct {
		fields       string
		checkHeaders []string
		wantResponse *response
	}{
		{`"failOpen": false`, nil, nil},
		{`"includeHeadersInCheck": ["old"]`, []string{"old"}, nil},
		{`"includeHeadersInCheck": ["old"], "includeRequestHeadersInCheck": ["new"]`, []string{"new"}, nil},
		{`"headersToUpstreamOnAllow": ["a"]`, nil, &response{AllowedUpstreamHeaders: a}},
		{`"headersToDownstreamOnDeny": ["a"]`, nil, &response{AllowedClientHeaders: a}},
		{`"headersToDownstreamOnAllow": ["a"]`, nil, &response{AllowedClientHeadersOnSuccess: a}},
	} {
		target := helloworldTarget
		target.Providers = parseProviders(t,
			`{"name": "p", "envoyExtAuthzHttp": {"service": "a.b", "port": 1, `+c.fields+`}}`)
		got := mustCompile(t, target, customPolicy("p")).Custom[0].HTTP
		if !proto.Equal(got.GetAllowedHeaders(), headerNameMatchers(c.checkHeaders)) ||
			!proto.Equal(got.GetHttpService().GetAuthorizationResponse(), c.wantResponse) {
			t.Errorf("provider %s: HTTP config = %v, want allowed headers %v and response %v",
				c.fields, got, c.checkHeaders, c.wantResponse)
		}
	}
}
