package conformance

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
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

// compactJSON returns m without white space, which protojson varies on purpose.
func compactJSON(m proto.Message) string {
	var out bytes.Buffer
	if err := json.Compact(&out, testutil.Must(protojson.Marshal(m))); err != nil {
		panic(err)
	}
	return out.String()
}

// listenersOf returns the listeners that a release generates for the waypoint
// shop/waypoint, as istioctl prints them. The tests in e2e/fake use those of a real
// istiod.
func listenersOf(text, release string) string {
	set := readRuleSet(text)
	gateway := manifest.GatewayObject("shop", "waypoint")
	chains := []string{`{"name": "direct-tcp"}`}
	for _, service := range set.Mesh.Services {
		usesWaypoint := service.Waypoint != nil && *service.Waypoint == gateway && service.Name != gateway.Name
		if !usesWaypoint && !isCanary(set, service.Object, "shop/waypoint") {
			continue
		}
		t := set.NewTarget(manifest.TargetOptions{Version: testutil.Must(istio.ParseVersion(release))})
		t.Gateway = istio.Object{Namespace: gateway.Namespace, Name: gateway.Name}
		t.Objects = []istio.Object{service.Object}
		t.Unvalidated = true
		t.JWKS = func(string) (string, error) { return `{"keys":[{"kid":"fetched"}]}`, nil }
		set.SetExtensionProviders(&t)
		hosts := set.ServiceEntryHosts(service.Object)
		if hosts == nil {
			hosts = []string{service.Name + "." + service.Namespace + ".svc.example.org"}
		}
		for _, port := range service.Ports {
			t.TCP = !port.HTTP
			for _, host := range hosts {
				chains = append(chains, chainOf(set, &t.Target, port.Number, host))
			}
		}
	}
	return `[{"name": "main_internal", "filterChains": [` + strings.Join(chains, ",") + `]}]`
}

func chainOf(set *manifest.Set, t *istio.Target, port uint16, host string) string {
	rules := testutil.Must(istio.Compile(set.PoliciesFor(t), *t))
	var filters []string
	if t.TCP {
		for _, f := range rules.NetworkFilters() {
			filters = append(filters, compactJSON(f))
		}
		return fmt.Sprintf(`{"name": "inbound-vip|%d|tcp|%s", "filters": [%s]}`, port, host, strings.Join(filters, ","))
	}
	var jwt []*hcmv3.HttpFilter
	if f := testutil.Must(istio.Authenticate(set.IstioAuthentications(), *t)).HTTPFilter(); f != nil {
		jwt = append(jwt, f)
	}
	for _, f := range rules.HTTPFilters(jwt...) {
		filters = append(filters, compactJSON(f))
	}
	return fmt.Sprintf(`{"name": "inbound-vip|%d|http|%s", "filters": [{"typedConfig": {"normalizePath": true, "httpFilters": [%s],
  "@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"}}]}`,
		port, host, strings.Join(filters, ",\n"))
}

// replicaWith returns the source of a proxy that has the listeners and the user agent.
func replicaWith(listeners, userAgent string) DumpSource {
	source := FileDump("-", strings.NewReader(listeners))
	source.ReadServerInfo = func(context.Context) ([]byte, error) {
		return fmt.Appendf(nil, `{"node": {"user_agent_name": %q}}`, userAgent), nil
	}
	return source
}

func checkListeners(t *testing.T, intended, listeners string, o RuleOptions) []RuleResult {
	o.Gateway = "shop/waypoint"
	dumps := []DumpSource{replicaWith(listeners, gowaypointUserAgent)}
	return testutil.Must(CheckRules(t.Context(), readRuleSet(intended), o, dumps))
}

// TestRulesOfGeneratedPolicies verifies that correct rules are proved, and that an
// edit differs exactly if brute force finds a changed decision.
func TestRulesOfGeneratedPolicies(t *testing.T) {
	requests := policygen.Requests()
	for _, r := range slices.Clone(requests) { // namespaces, unlike most principals, match in any trust domain
		r.Principal = strings.Replace(r.Principal, "cluster.local", "other.example", 1)
		requests = append(requests, r)
	}
	releases := istio.DistinctVersions()
	changed := 0
	for seed := range testutil.Scaled(100) {
		g := policygen.Generator{Rand: rand.New(rand.NewPCG(uint64(seed), 0)), Targets: []string{onCart, onGateway}}
		intended := g.Policies()
		loaded := g.Edit(intended)
		release := releases[seed%len(releases)].String()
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
		got := check(loaded)
		if differs(got) != isChanged {
			t.Fatalf("seed %d: got %+v, but brute force finds a difference: %t", seed, got, isChanged)
		}
		if got.Status == RulesNotChecked && got.Reason != onlyEquivalent {
			t.Fatalf("seed %d: got %+v, want a complete search", seed, got)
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

// A portWant describes the expected result for a port. Texts need only be contained
// in the result, and lists are compared only if they are not nil.
type portWant struct {
	port                              string // the default is that of cart
	status                            RuleStatus
	reason, request, expected, loaded string
	note                              string // empty if there must be none
	rules, otherRules                 []string
}

func (w *portWant) check(t *testing.T, got *RuleResult) {
	t.Helper()
	if want := cmp.Or(w.port, "Service/shop/cart:80"); portName(got) != want || got.Status != w.status {
		t.Fatalf("got %+v, want the status %q for %s", *got, w.status, want)
	}
	for _, field := range []struct{ name, got, want string }{
		{"reason", got.Reason, w.reason},
		{"request", got.Request, w.request},
		{"expected decision", got.Expected, w.expected},
		{"loaded decision", got.Loaded, w.loaded},
		{"note", strings.Join(got.Notes, "; "), w.note},
	} {
		if !strings.Contains(field.got, field.want) {
			t.Errorf("the %s is %q, want it to contain %q", field.name, field.got, field.want)
		}
	}
	if w.note == "" && got.Notes != nil {
		t.Errorf("got the notes %q, want none", got.Notes)
	}
	if w.rules != nil && !slices.Equal(got.Rules, w.rules) {
		t.Errorf("the status applies to %q, want %q", got.Rules, w.rules)
	}
	if w.otherRules != nil && !slices.Equal(got.OtherRules, w.otherRules) {
		t.Errorf("the other rules are %q, want %q", got.OtherRules, w.otherRules)
	}
}

// A ruleTest compares the intended objects with the dump for the loaded ones. Both
// are added to ruleMesh.
type ruleTest struct {
	name, intended, loaded, release string
	replace                         []string            // in the dump
	edit                            func(string) string // of the dump
	options                         RuleOptions
	want                            portWant
	more                            []portWant // the results after the first
}

func runRuleTests(t *testing.T, tests []ruleTest) {
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			original := listenersOf(ruleMesh+test.loaded, test.release)
			listeners := strings.NewReplacer(test.replace...).Replace(original)
			if test.edit != nil {
				listeners = test.edit(listeners)
			}
			if (test.replace != nil || test.edit != nil) && listeners == original {
				t.Fatalf("the test did not change the dump:\n%s", original)
			}
			got := checkListeners(t, ruleMesh+test.intended, listeners, test.options)
			want := append([]portWant{test.want}, test.more...)
			if len(got) != len(want) {
				t.Fatalf("got %+v, want %d results", got, len(want))
			}
			for i := range want {
				want[i].check(t, &got[i])
			}
		})
	}
}

func proved() portWant                 { return portWant{status: RulesProved} }
func different(reason string) portWant { return portWant{status: RulesDiffer, reason: reason} }
func unchecked(reason string) portWant { return portWant{status: RulesNotChecked, reason: reason} }

func (w portWant) at(port string) portWant {
	w.port = port
	return w
}

func (w portWant) noting(note string) portWant {
	w.note = note
	return w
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
	oneHost := strings.Replace(entry, ", b.example", "", 1)
	audit := rulePolicy("audit", onCart+", action: AUDIT, rules: [{to: [{operation: {methods: [GET]}}]}]")
	udp := strings.Replace(entry, "TCP", "UDP", 1)
	dryGet := strings.Replace(dryRun, "[{}]", "[{to: [{operation: {methods: [GET]}}]}]", 1)
	stray := "---\n{apiVersion: v1, kind: Namespace, metadata: {name: web}}\n" + rulePolicy("stray, namespace: web", onCart)
	const externalName = `---
{apiVersion: v1, kind: Service, metadata: {name: alias},
  spec: {type: ExternalName, externalName: a.example, selector: {app: a}, ports: [{port: 80}]}}`
	foreign := []string{`"httpFilters": [`, `"httpFilters": [{"name": "envoy.filters.http.rbac", "typedConfig": {
  "@type": "type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC",
  "rules": {"action": "DENY", "policies": {"own": {"permissions": [{"any": true}], "principals": [{"any": true}]}}}}},`}
	tls := []string{`"direct-tcp"`, `"direct-tcp", "transportSocket": {"typedConfig": {"commonTlsContext": {"combinedValidationContext": {"defaultValidationContext":
  {"matchTypedSubjectAltNames": [{"matcher": {"prefix": "spiffe://cluster.local/"}}, {"matcher": {"prefix": "spiffe://old.example/"}}]}}}}}`}
	const db = "ServiceEntry/shop/db:5432"
	none := []string{}
	runRuleTests(t, []ruleTest{
		{name: "no policy", want: portWant{status: RulesProved, rules: none, otherRules: none}},
		{
			name: "leftover policy", loaded: get,
			want: portWant{status: RulesDiffer, reason: "allow less", request: "POST /", loaded: "closest rule, shop/get"},
		},
		{
			name: "old release", intended: get, loaded: strings.Replace(get, "GET", "GET, DELETE", 1), release: "1.24",
			want: portWant{status: RulesDiffer, request: "DELETE /", loaded: "allow, because shop/get"},
		},
		{name: "missing CUSTOM", intended: custom, want: portWant{status: RulesDiffer, expected: "provider opa"}},
		{
			name: "other provider", intended: custom, loaded: strings.Replace(custom, "opa", "other", 1),
			want: portWant{status: RulesDiffer, expected: "provider opa", loaded: "provider other"},
		},
		{name: "missing ext_authz", intended: custom, loaded: custom, replace: []string{".ExtAuthz", ".Other"}, want: different("")},
		{
			name: "dry run", intended: get + dryRun, loaded: get + dryRun,
			want: portWant{status: RulesProved, rules: []string{"shop/get rules[0]", "shop/dry rules[0]"}, otherRules: none},
		},
		{
			name: "missing dry run", intended: get + dryRun, loaded: get,
			want: portWant{status: RulesProved, rules: []string{"shop/get rules[0]"}, otherRules: []string{"shop/dry rules[0]"}},
		},
		{
			name: "dry run of an old release", intended: dryGet, loaded: dryGet, release: "1.24",
			want: portWant{status: RulesProved, rules: []string{"shop/dry rules[0]"}},
		},
		{
			name: "correct rule beside a missing one", intended: get + account + dryRun, loaded: get + dryRun,
			want: portWant{status: RulesDiffer, expected: "shop/account rules[0]", otherRules: []string{"shop/dry rules[0]"}},
		},
		{
			name: "equivalent rules", intended: get, loaded: strings.Replace(get, "[GET]", `[GET], notMethods: [PUT]`, 1),
			want: unchecked(onlyEquivalent),
		},
		{
			name:     "difference that needs a second header line",
			intended: rulePolicy("team", onCart+`, rules: [{when: [{key: "request.headers[x-team]", values: ["guest-*"], notValues: [ops]}]}]`),
			loaded:   rulePolicy("team", onCart+`, rules: [{when: [{key: "request.headers[x-team]", values: ["guest-*"]}]}]`),
			want:     unchecked(onlyEquivalent),
		},
		{
			name:     "source IP beside the remote IP",
			intended: rulePolicy("ip", onCart+`, action: DENY, rules: [{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}, {from: [{source: {ipBlocks: [10.1.1.1]}}]}]`),
			loaded:   rulePolicy("ip", onCart+`, action: DENY, rules: [{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}]`),
			want:     different("allow more"), // on Envoy, that pod can forward another address
		},
		{
			name:     "missing rule for a path that normalization produces",
			intended: rulePolicy("dots", onCart+`, action: DENY, rules: [{to: [{operation: {paths: ["/..;/*"]}}]}]`),
			want:     different("allow more"),
		},
		{name: "UDP", intended: udp, want: proved()},
		{name: "UDP with a policy", intended: udp + onEntry, want: proved(), more: []portWant{unchecked("UDP").at(db)}},
		{name: "ExternalName", intended: externalName, want: proved()},
		{name: "stray policy elsewhere", intended: stray, want: proved()},
		{
			name: "--for with a typo", options: RuleOptions{Options: Options{Services: []string{"Service/shop/cart", "Service/shop/typo"}}},
			want: proved(), more: []portWant{unchecked("does not exist").at("Service/shop/typo")},
		},
		{name: "unreadable elsewhere", loaded: get, options: RuleOptions{Unreadable: Unreadable{Reason: "forbidden", ExceptNamespace: "shop"}}, want: different("")},
		{name: "missing policy that 1.24 ignores", intended: root, want: different("")},
		{name: "missing field that 1.24 lacks", intended: account, want: different("")},
		{name: "root namespace not in files", loaded: root, want: unchecked("root namespace")},
		{name: "unreadable", loaded: get, options: RuleOptions{Unreadable: Unreadable{Reason: "forbidden"}}, want: unchecked("forbidden")},
		{name: "aliases", intended: front + aliases, loaded: front + aliases, want: proved()},
		{name: "missing alias", intended: front + aliases, loaded: front, want: portWant{status: RulesDiffer, request: "old.example"}},
		{name: "aliases only in dump", intended: front, loaded: front + aliases, replace: tls, want: proved()},
		{
			name: "ServiceEntry", intended: entry + onEntry, loaded: entry,
			want: proved(), more: []portWant{{port: db, status: RulesDiffer, request: "TCP"}},
		},
		{
			name: "missing host", intended: entry, loaded: entry, replace: []string{"b.example", "c.example"},
			want: proved(), more: []portWant{proved().at(db), different("no configuration").at(db), unchecked("serves it").at("c.example")},
		},
		{
			name: "--for", intended: entry + onEntry, loaded: entry,
			options: RuleOptions{Options: Options{Services: []string{"Service/shop/cart:80"}}}, want: proved(),
		},
		{
			name: "missing port", replace: []string{"|80|", "|81|"},
			want: different("the waypoint has no configuration"), more: []portWant{proved().at("Service/shop/cart:81")},
		},
		{name: "EnvoyFilter", intended: get, loaded: get, replace: foreign, want: unchecked("EnvoyFilter")},
		{name: "difference beside EnvoyFilter", intended: get, loaded: front, replace: foreign, want: different("")},
		{
			name: "disabled filter", intended: get, loaded: get, replace: []string{`"httpFilters": [{`, `"httpFilters": [{"disabled": true, `},
			want: unchecked("EnvoyFilter"),
		},
		{
			name: "declined clause", intended: get, loaded: get, replace: []string{`":method"`, `":method", "treatMissingHeaderAsEmpty": true`},
			want: unchecked("the solver does not support"),
		},
		{
			name: "truncated dump", intended: get, replace: []string{"}]}]", ""},
			want: portWant{status: RulesNotChecked, reason: "cannot read", rules: []string{"shop/get rules[0]"}},
		},
		{
			name: "other protocol", intended: entry, loaded: strings.Replace(entry, "TCP", "HTTP", 1),
			want: proved(), more: []portWant{different("carries HTTP").at(db)},
		},
		{
			name: "host of two ServiceEntries", intended: oneHost + onEntry + strings.Replace(oneHost, "{name: db}", "{name: twin}", 1), loaded: oneHost,
			want: proved(), more: []portWant{unchecked("several objects").at(db), proved().at("ServiceEntry/shop/twin:5432")},
		},
		{
			name: "wildcard host", intended: strings.Replace(oneHost, "a.example", `"*.example"`, 1),
			want: proved(), more: []portWant{unchecked("wildcard").at(db)},
		},
		{
			name: "policy for a Service that is nowhere", intended: rulePolicy("web", onService("web")),
			want: proved(), more: []portWant{unchecked("does not show that it should").at("Service/shop/web")},
		},
		{name: "AUDIT", intended: audit, loaded: audit, want: portWant{status: RulesProved, rules: []string{"shop/audit rules[0]"}}},
		{name: "missing AUDIT", intended: audit, want: portWant{status: RulesProved, otherRules: []string{"shop/audit rules[0]"}}},
		{name: "sidecar's dump", replace: []string{"inbound-vip", "inbound", "direct-", ""}, want: unchecked("no listener of a waypoint")},
	})
}

func TestRulesOfWarmingListener(t *testing.T) {
	const web = "---\n{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{name: http, port: 80}]}}\n"
	intended := web + rulePolicy("get", onCart+", rules: [{to: [{operation: {methods: [GET]}}]}]")
	// withActive returns an edit that makes the dump the warming state.
	withActive := func(active string) func(string) string {
		return func(warming string) string {
			return fmt.Sprintf(`{"configs": [{"@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump.DynamicListener",
  "active_state": {"listener": %s}, "warming_state": {"listener": %s}}]}`, active[1:len(active)-1], warming[1:len(warming)-1])
		}
	}
	withoutCart := strings.Replace(ruleMesh, "name: cart, ", "name: cart, labels: {istio.io/use-waypoint: none}, ", 1)
	others := []portWant{proved().at("Service/shop/web:80")}
	runRuleTests(t, []ruleTest{
		{
			name: "absent chain", intended: intended, loaded: intended, edit: withActive(listenersOf(withoutCart+web, "")),
			want: unchecked("has not activated"), more: others,
		},
		{
			name: "absent chain without a policy", intended: web, loaded: web, edit: withActive(listenersOf(withoutCart+web, "")),
			want: unchecked("has not activated"), more: others,
		},
		{
			name: "earlier chain", intended: intended, loaded: intended, edit: withActive(listenersOf(ruleMesh+web, "")),
			want: unchecked("has not activated"), more: others,
		},
		{
			name: "same chain", intended: intended, loaded: intended, edit: withActive(listenersOf(ruleMesh+intended, "")),
			want: proved(), more: others,
		},
	})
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

func TestPolicyIsReadAgainDuringUpdate(t *testing.T) {
	updated := ruleMesh + rulePolicy("nothing", onCart)
	source := DumpSource{Live: true, IsPod: true, Read: func(context.Context) ([]byte, error) { return []byte(listenersOf(updated, "")), nil }}
	errReload := errors.New("forbidden")
	for _, test := range []struct {
		reloaded string
		err      error
		want     RuleStatus
	}{{updated, nil, RulesProved}, {ruleMesh, nil, RulesDiffer}, {updated, errReload, ""}} {
		synctest.Test(t, func(t *testing.T) {
			o := RuleOptions{Options: Options{Gateway: "shop/waypoint"}}
			o.Reload = func(context.Context) (*manifest.Set, error) { return readRuleSet(test.reloaded), test.err }
			got, err := CheckRules(t.Context(), readRuleSet(ruleMesh), o, []DumpSource{source})
			if !errors.Is(err, test.err) {
				t.Fatalf("got the error %v, want %v", err, test.err)
			}
			if err == nil && (got[0].Status != test.want || (got[0].Hint != "") != differs(got[0])) {
				t.Errorf("got %+v, want the status %q, and a hint for a difference", got[0], test.want)
			}
		})
	}
}

func TestInvalidPolicyStopsComparison(t *testing.T) {
	set := readRuleSet(ruleMesh + rulePolicy("p", onCart+", rules: [{when: [{key: typo, values: [a]}]}]"))
	dumps := []DumpSource{replicaWith(listenersOf(ruleMesh, ""), "envoy")}
	_, err := CheckRules(t.Context(), set, RuleOptions{Options: Options{Gateway: "shop/waypoint"}}, dumps)
	if !strings.Contains(fmt.Sprint(err), "typo") {
		t.Errorf("got %v, want an error that names the key", err)
	}
}

func TestUserAgentOfServerInfo(t *testing.T) {
	for info, want := range map[string]string{
		`{"version": "abc/1.35.0/Clean/RELEASE/BoringSSL"}`:                               "",
		`{"version": "abc/0.1.0/Clean/RELEASE/go1.27"}`:                                   gowaypointUserAgent,
		`{"version": "abc/0.1.0/Clean/RELEASE/go1.27", "node": {"user_agent_name": "x"}}`: "x",
		"not JSON": "",
	} {
		source := DumpSource{ReadServerInfo: func(context.Context) ([]byte, error) { return []byte(info), nil }}
		if got := readUserAgent(t.Context(), source); got != want {
			t.Errorf("%s: the user agent is %q, want %q", info, got, want)
		}
	}
}

// A port without a declared protocol has two chains, and either can be wrong.
func TestRulesOfPortWithTwoChains(t *testing.T) {
	sniffed := strings.Replace(ruleMesh, "name: http, ", "", 1)
	tcp := strings.Replace(ruleMesh, "name: http, ", "name: tcp, ", 1)
	policy := rulePolicy("p", onCart+denyWeb)
	both := policy + rulePolicy(`dry, annotations: {istio.io/dry-run: "true"}`, onCart+", action: DENY, rules: [{}]")
	withoutDryRun := portWant{status: RulesProved, otherRules: []string{"shop/dry rules[0]"}}
	for _, test := range []struct {
		http, tcp string
		want      portWant
	}{
		{both, both, portWant{status: RulesProved, otherRules: []string{}}},
		{both, "", different("allow more")},
		{"", both, different("allow more")},
		{"", policy, different("allow more")},
		{both, policy, withoutDryRun},
		{policy, both, withoutDryRun},
	} {
		_, tcpChain, _ := strings.Cut(listenersOf(tcp+test.tcp, ""), `{"name": "direct-tcp"},`)
		listeners := strings.TrimSuffix(listenersOf(ruleMesh+test.http, ""), "]}]") + "," + tcpChain
		test.want.check(t, &checkListeners(t, sniffed+both, listeners, RuleOptions{})[0])
	}
}

func TestRulesForPodAddresses(t *testing.T) {
	mesh := strings.Replace(ruleMesh, "name: waypoint, namespace: shop", "name: waypoint, namespace: shop, labels: {istio.io/waypoint-for: all}", 1)
	for objects, want := range map[string]portWant{
		"":                                 proved(),
		rulePolicy("p", onCart+denyWeb):    proved().noting("do not apply to requests to the addresses"),
		rulePolicy("p", onGateway+denyWeb): different("allow more"), // listenersOf leaves that chain empty
	} {
		got := checkListeners(t, mesh+objects, listenersOf(mesh+objects, ""), RuleOptions{})
		want = want.at("Gateway/shop/waypoint")
		want.check(t, &got[0])
	}
}

// If one release explains the loaded rules, the example of another must not make a
// correct waypoint differ.
func TestClosestTranslation(t *testing.T) {
	closestFirst := []*proof{
		{RuleResult: RuleResult{Status: RulesProved}, distance: 9},
		{isEquivalent: true, distance: 3},
		{isEquivalent: true, distance: 4},
		{distance: 1},
		{distance: 2},
	}
	for i, closer := range closestFirst {
		for _, farther := range closestFirst[i+1:] {
			if !closer.isCloserThan(farther) || farther.isCloserThan(closer) {
				t.Errorf("%+v is not closer than %+v", closer, farther)
			}
		}
	}
}

func TestRulesOfTwoProviders(t *testing.T) {
	ask := func(name string) string {
		return rulePolicy(name, onCart+", action: CUSTOM, provider: {name: "+name+"}, rules: [{}]")
	}
	text := ruleMesh + ask("opa") + ask("second") + strings.Replace(opaMesh, "}}]", "}}, {name: second, envoyExtAuthzGrpc: {service: b.example, port: 1}}]", 1)
	set := readRuleSet(text)
	for _, isSupported := range []bool{false, true} {
		target := testutil.Must(waypointTarget(set, "Service/shop/cart", "shop/waypoint", istio.Newest))
		set.SetExtensionProviders(target)
		target.MultipleProviders = isSupported
		listeners := `[{"name": "main_internal", "filterChains": [` + chainOf(set, &target.Target, 80, "cart.shop.svc.example.org") + `]}]`
		got := checkListeners(t, text, listeners, RuleOptions{})[0]
		if got.Status != RulesProved || (len(got.defects) == 0) != isSupported {
			t.Errorf("istiod supports several providers: %t; got %+v", isSupported, got)
		}
	}
}
