package conformance

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/policygen"
)

const (
	ruleMesh = `
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
`
	onCart    = `targetRefs: [{kind: Service, group: "", name: cart}]`
	onGateway = `targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]`
)

func rulePolicy(name, spec string) string {
	return fmt.Sprintf("---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: %s}\nspec: {%s}\n", name, spec)
}

func readRuleSet(text string) *manifest.Set {
	return testutil.Must(manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(text)}}, manifest.Options{Namespace: "shop"}))
}

// listenersOf returns the listeners that a release generates, as istioctl prints them.
// The tests in e2e/fake use those of a real istiod.
func listenersOf(text, release string) string {
	set := readRuleSet(text)
	chains := []string{`{"name": "direct-tcp"}`}
	for _, service := range set.Mesh.Services {
		t := set.NewTarget(manifest.TargetOptions{Version: testutil.Must(istio.ParseVersion(release))})
		t.Gateway = istio.Object{Namespace: "shop", Name: "waypoint"}
		t.Objects = []istio.Object{service.Object}
		t.Unvalidated = true
		set.SetExtensionProviders(&t)
		hosts := set.ServiceEntryHosts(service.Object)
		if hosts == nil {
			hosts = []string{service.Name + ".shop.svc.example.org"}
		}
		for _, port := range service.Ports {
			t.TCP = !port.HTTP
			rules := testutil.Must(istio.Compile(set.PoliciesFor(&t.Target), t.Target))
			var filters []string
			format := `{"name": "inbound-vip|%d|tcp|%s", "filters": [%s]}`
			if port.HTTP {
				format = `{"name": "inbound-vip|%d|http|%s", "filters": [{"typedConfig": {"normalizePath": true, "httpFilters": [%s],
  "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"}}]}`
				for _, f := range rules.HTTPFilters() {
					filters = append(filters, string(testutil.Must(protojson.Marshal(f))))
				}
			} else {
				for _, f := range rules.NetworkFilters() {
					filters = append(filters, string(testutil.Must(protojson.Marshal(f))))
				}
			}
			for _, host := range hosts {
				chains = append(chains, fmt.Sprintf(format, port.Number, host, strings.Join(filters, ",")))
			}
		}
	}
	return `[{"name": "main_internal", "filterChains": [` + strings.Join(chains, ",") + `]}]`
}

func checkListeners(t *testing.T, intended, listeners string, o RuleOptions) []RuleResult {
	o.Gateway = "shop/waypoint"
	dumps := []DumpSource{FileDump("-", strings.NewReader(listeners))}
	return testutil.Must(CheckRules(t.Context(), readRuleSet(intended), o, dumps))
}

func TestRulesOfGeneratedPolicies(t *testing.T) {
	requests := policygen.Requests()
	releases := strings.Fields(translatingReleases)
	changed := 0
	for seed := range testutil.Scaled(100) {
		g := policygen.Generator{Rand: rand.New(rand.NewPCG(uint64(seed), 0)), Targets: []string{onCart, onGateway}}
		intended := g.Policies()
		loaded := g.Edit(intended)
		release := releases[seed%len(releases)]
		check := func(loaded []policygen.Policy) RuleResult {
			listeners := listenersOf(ruleMesh+policygen.YAML(loaded), release)
			return checkListeners(t, ruleMesh+policygen.YAML(intended), listeners, RuleOptions{})[0]
		}
		if got := check(intended); got.Status != RulesProved {
			t.Fatalf("seed %d: got %+v for the correct rules of %s", seed, got, release)
		}
		isChanged := slices.ContainsFunc(requests, func(r policygen.Request) bool {
			return policygen.Allows(intended, &r, g.Targets...) != policygen.Allows(loaded, &r, g.Targets...)
		})
		if got := check(loaded); got.Status == RulesNotChecked || (isChanged && !differs(got)) {
			t.Fatalf("seed %d: got %+v, but brute force finds a difference: %t", seed, got, isChanged)
		}
		if isChanged {
			changed++
		}
	}
	if changed < testutil.Scaled(20) {
		t.Errorf("only %d edits change a decision", changed)
	}
}

func TestRulesOfEveryReleaseAreAccepted(t *testing.T) {
	for minor := 24; minor <= 32; minor++ {
		for patch := range 11 {
			rules := `{from: [{source: {principals: ["*/sa/a.b"]}}]}, {to: [{operation: {methods: [GET]}}]},
  {when: [{key: "request.headers[host]", values: [a]}]}, {from: [{source: {ipBlocks: [10.0.0.0/8]}}]}`
			if minor > 24 {
				rules += `, {from: [{source: {serviceAccounts: [web/c.d]}}]}`
			}
			if 100*minor+patch >= 3002 {
				rules += `, {from: [{source: {trustDomains: [old.example]}}]}`
			}
			text := ruleMesh + rulePolicy("deny", onCart+", action: DENY, rules: ["+rules+"]") +
				rulePolicy("ask", onCart+", action: CUSTOM, provider: {name: opa}, rules: [{}]")
			release := fmt.Sprintf("1.%d.%d", minor, patch)
			if got := checkListeners(t, text, listenersOf(text, release), RuleOptions{})[0]; got.Status != RulesProved {
				t.Errorf("%s: got %+v", release, got)
			}
		}
	}
}

func TestRuleOutcomes(t *testing.T) {
	get := rulePolicy("get", onCart+", rules: [{to: [{operation: {methods: [GET]}}]}]")
	front := rulePolicy("front", onCart+", rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]}]")
	custom := rulePolicy("ask", onCart+", action: CUSTOM, provider: {name: opa}, rules: [{}]")
	dryRun := rulePolicy(`dry, annotations: {istio.io/dry-run: "true"}`, onCart+", action: DENY, rules: [{}]")
	root := rulePolicy("all, namespace: istio-system", "targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}]")
	account := rulePolicy("account", onCart+", action: DENY, rules: [{from: [{source: {serviceAccounts: [web/a]}}]}]")
	const aliases = "---\ntrustDomain: cluster.local\ntrustDomainAliases: [old.example]\n"
	const entry = `---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: db}
spec: {hosts: [a.example, b.example], resolution: DNS, ports: [{name: db, number: 5432, protocol: TCP}]}
`
	onEntry := rulePolicy("db", "targetRefs: [{kind: ServiceEntry, group: networking.istio.io, name: db}]")
	udp := strings.Replace(entry, "TCP", "UDP", 1)
	dryGet := strings.Replace(dryRun, "[{}]", "[{to: [{operation: {methods: [GET]}}]}]", 1)
	stray := "---\n{apiVersion: v1, kind: Namespace, metadata: {name: web}}\n" + rulePolicy("stray, namespace: web", onCart)
	const externalName = `---
{apiVersion: v1, kind: Service, metadata: {name: alias},
  spec: {type: ExternalName, externalName: a.example, selector: {app: a}, ports: [{port: 80}]}}`
	const onlyCart = `^\[{[^}]*proved[^}]*}\]$`
	foreign := []string{`"httpFilters": [`, `"httpFilters": [{"name": "envoy.filters.http.rbac", "typedConfig": {
  "@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
  "rules": {"action": "DENY", "policies": {"own": {"permissions": [{"any": true}], "principals": [{"any": true}]}}}}},`}
	tls := []string{`"direct-tcp"`, `"direct-tcp", "transportSocket": {"typedConfig": {"commonTlsContext": {"combinedValidationContext": {"defaultValidationContext":
  {"matchTypedSubjectAltNames": [{"matcher": {"prefix": "spiffe://cluster.local/"}}, {"matcher": {"prefix": "spiffe://old.example/"}}]}}}}}`}
	for _, test := range []struct {
		name, intended, loaded, release string
		replace                         []string // in the dump
		options                         RuleOptions
		want                            string
	}{
		{name: "no policy", want: `^\[{Service/shop/cart 80 \[-\] proved +\[\] \[\]}\]$`},
		{name: "leftover policy", loaded: get, want: "differs .* allow less.*POST /.*closest rule, shop/get"},
		{name: "old release", intended: get, loaded: strings.Replace(get, "GET", "GET, DELETE", 1), release: "1.24", want: "differs .*DELETE /.*allow, because shop/get"},
		{name: "missing CUSTOM", intended: custom, want: "differs .*provider opa"},
		{name: "other provider", intended: custom, loaded: strings.Replace(custom, "opa", "other", 1), want: "differs .*provider opa.*provider other"},
		{name: "missing ext_authz", intended: custom, loaded: custom, replace: []string{".ExtAuthz", ".Other"}, want: "differs"},
		{name: "dry run", intended: get + dryRun, loaded: get + dryRun, want: `proved .*shop/dry.* \[\]}`},
		{name: "missing dry run", intended: get + dryRun, loaded: get, want: `proved +\[shop/get rules\[0\]\] \[shop/dry`},
		{name: "dry run of an old release", intended: dryGet, loaded: dryGet, release: "1.24", want: `proved +\[shop/dry`},
		{name: "correct rule beside a missing one", intended: get + account + dryRun, loaded: get + dryRun, want: `differs .*shop/account rules\[0\].*\] \[shop/dry rules\[0\]\]}`},
		{name: "UDP", intended: udp, want: onlyCart},
		{name: "UDP with a policy", intended: udp + onEntry, want: `db 5432 \[-\] not checked .*UDP`},
		{name: "ExternalName", intended: externalName, want: onlyCart},
		{name: "stray policy elsewhere", intended: stray, want: onlyCart},
		{name: "--for with a typo", options: RuleOptions{Options: Options{Services: []string{"Service/shop/cart", "Service/shop/typo"}}}, want: `proved .*typo 0 \[-\] not checked`},
		{name: "unreadable elsewhere", loaded: get, options: RuleOptions{Unreadable: Unreadable{"forbidden", "shop"}}, want: "differs"},
		{name: "missing policy that 1.24 ignores", intended: root, want: "differs"},
		{name: "missing field that 1.24 lacks", intended: account, want: "differs"},
		{name: "root namespace not in files", loaded: root, want: "not checked .*root namespace"},
		{name: "unreadable", loaded: get, options: RuleOptions{Unreadable: Unreadable{Reason: "forbidden"}}, want: "not checked forbidden"},
		{name: "aliases", intended: front + aliases, loaded: front + aliases, want: "proved"},
		{name: "missing alias", intended: front + aliases, loaded: front, want: "differs .*old.example"},
		{name: "aliases only in dump", intended: front, loaded: front + aliases, replace: tls, want: "proved"},
		{name: "ServiceEntry", intended: entry + onEntry, loaded: entry, want: `proved .*ServiceEntry/shop/db 5432 \[-\] differs .*TCP`},
		{name: "missing host", intended: entry, loaded: entry, replace: []string{"b.example", "c.example"}, want: `db 5432 \[-\] differs.*c.example 0 \[-\] not checked`},
		{name: "--for", intended: entry + onEntry, loaded: entry, options: RuleOptions{Options: Options{Services: []string{"Service/shop/cart:80"}}}, want: onlyCart},
		{name: "missing port", replace: []string{"|80|", "|81|"}, want: `cart 80 \[-\] differs the waypoint has no configuration`},
		{name: "EnvoyFilter", intended: get, loaded: get, replace: foreign, want: "not checked .*EnvoyFilter"},
		{name: "difference beside EnvoyFilter", intended: get, loaded: front, replace: foreign, want: "differs"},
		{name: "disabled filter", intended: get, loaded: get, replace: []string{`"httpFilters": [{`, `"httpFilters": [{"disabled": true, `}, want: "not checked"},
		{name: "declined clause", intended: get, loaded: get, replace: []string{`":method"`, `":method", "treatMissingHeaderAsEmpty": true`}, want: "not checked the solver does not support"},
		{name: "truncated dump", intended: get, replace: []string{"}]}]", ""}, want: "not checked cannot read .*shop/get"},
		{name: "sidecar's dump", replace: []string{"inbound-vip", "inbound", "direct-", ""}, want: "not checked .*no listener of a waypoint"},
	} {
		t.Run(test.name, func(t *testing.T) {
			listeners := strings.NewReplacer(test.replace...).Replace(listenersOf(ruleMesh+test.loaded, test.release))
			got := fmt.Sprint(checkListeners(t, ruleMesh+test.intended, listeners, test.options))
			if !regexp.MustCompile(test.want).MatchString(got) {
				t.Errorf("got %s, want a match for %s", got, test.want)
			}
		})
	}
}

func TestRulesOfReplicasDuringUpdate(t *testing.T) {
	intended := ruleMesh + rulePolicy("nothing", onCart)
	replica := func(name string, staleReads int) DumpSource {
		return DumpSource{Name: name, Live: true, Read: func(context.Context) ([]byte, error) {
			staleReads--
			switch {
			case name == "down":
				return nil, errors.New("connection refused")
			case staleReads >= 0:
				return []byte(listenersOf(ruleMesh, "")), nil
			}
			return []byte(listenersOf(intended, "")), nil
		}}
	}
	synctest.Test(t, func(t *testing.T) {
		dumps := []DumpSource{replica("current", 0), replica("late", 1), replica("stale", 100), replica("down", 0)}
		got := ""
		for _, r := range testutil.Must(CheckRules(t.Context(), readRuleSet(intended), RuleOptions{Options: Options{Gateway: "shop/waypoint"}}, dumps)) {
			got += fmt.Sprintf("%v %s; ", r.Replicas, r.Status)
		}
		if want := "[current late] proved; [stale] differs; [down] not checked; "; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
