package policydiff_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// verdict returns what callers base their result on, without examples and wording.
func verdict(r *policydiff.Report) string {
	var parts []string
	for _, c := range r.Changes {
		change := c.Before.Decision + " -> " + c.After.Decision
		if c.Bypass {
			change = "bypass"
		}
		parts = append(parts, change+map[bool]string{true: " (wider)"}[c.ChangeInPermissiveness() > 0])
	}
	for _, u := range r.Unknowns {
		parts = append(parts, fmt.Sprintf("unknown (changed: %t, removed: %t)", u.Changed, u.Removed))
	}
	for text, holds := range map[string]bool{
		"equivalent":       r.Equivalent,
		"misses plaintext": r.MissesPlaintext,
		"sampled":          r.Method == policydiff.Sampled,
		"truncated":        r.Coverage.SearchLimitReached,
	} {
		if holds {
			parts = append(parts, text)
		}
	}
	slices.Sort(parts)
	return strings.Join(slices.Compact(parts), "; ")
}

func TestVerdicts(t *testing.T) {
	const (
		opens     = "DENIED -> ALLOWED (wider)"
		closes    = "ALLOWED -> DENIED"
		unchanged = "unknown (changed: false, removed: false)"
		parent    = "kind: Service, group: '', name: cart"
	)
	onlyWeb := allow(atWaypoint, "namespaces: [web]")
	plugin := object("extensions.istio.io/v1alpha1", "WasmPlugin", "login", atWaypoint+", phase: AUTHN, url: a")
	providers := meshConfig("extensionProviders: [" + provider("sso") + ", " + provider("opa") + "]")
	asks := policy("sso", atWaypoint+", action: CUSTOM, provider: {name: sso}, rules: [{to: [{operation: {paths: [/me]}}]}]")
	client := func(account string) string {
		return namespace("web", ambient) + deployment("web/front", account, "app: front")
	}
	byAccount := shop() + client("a") + allow(atWaypoint, "principals: [cluster.local/ns/web/sa/a, cluster.local/ns/web/sa/b]")
	jobs := shop() + onlyWeb + deployment("jobs/batch", "batch", "app: batch")
	strict := object(securityAPI, "PeerAuthentication", "strict", "mtls: {mode: STRICT}")
	withoutPods := namespace("shop", withWaypoint) + waypoint("waypoint") + service("cart", "app: cart")
	sidecars := namespace("shop", withSidecars) + application("cart")
	guardedPay := shop() + allow(atPay, "namespaces: [web]")
	toPay := func(prefix string) string {
		return httpRoute("r", parent, routeTo("pay", prefix), routeTo("cart", "/"))
	}
	guardedVersion := shop() + service("v2", "app: cart, v: b") + allow(`targetRefs: [{kind: Service, group: "", name: v2}]`, "namespaces: [web]")
	unmerged := func(before string) edit {
		return adding(before, meshConfig("pathNormalization: {normalization: MERGE_SLASHES}")).reversed()
	}
	onlyAdmin := func(target, rule string) string {
		return policy("deny", target+", action: DENY, rules: [{"+strings.Replace(rule, "OPERATION", "operation: {paths: ['/admin*']", 1)+"}]")
	}
	const admin = "to: [{OPERATION}}]"
	tokens := object(securityAPI, "RequestAuthentication", "login",
		atWaypoint+", jwtRules: [{issuer: login, audiences: [web], outputClaimToHeaders: [{header: x-role, claim: role}]}]") +
		policy("admins", atWaypoint+", rules: [{when: [{key: 'request.headers[x-role]', values: [admin]}]}]")
	twoPorts := strings.Replace(sidecars, "8080}", "8080}, {name: http-admin, port: 90, targetPort: 9090}", 1)
	unknownPods := service("cart", "app: cart") + policy("p", "rules: [{to: [{operation: {methods: [GET]}}]}]")

	for name, test := range map[string]struct {
		edit edit
		want string
	}{
		"plugin added":                {adding(shop()+onlyWeb, plugin), "unknown (changed: true, removed: false)"},
		"plugin removed":              {adding(shop()+onlyWeb, plugin).reversed(), "unknown (changed: true, removed: true)"},
		"plugin unchanged":            {adding(shop()+onlyWeb+plugin, application("blog")), ""},
		"same rules beside a plugin":  {replacing(t, shop()+onlyWeb+plugin, "[web]", "[web, web]"), "equivalent; " + unchanged},
		"split rules beside a plugin": {replacing(t, shop()+deny(atWaypoint, "paths: [/a, /b]")+plugin, "/a, /b", "/a]}}]}, {to: [{operation: {paths: [/b"), "equivalent; " + unchanged},
		"hidden rule beside a plugin": {adding(shop()+plugin+deny(atWaypoint, "paths: [/a]"), policy("b", atWaypoint+", action: DENY, rules: [{to: [{operation: {paths: [/../a]}}]}]")), "equivalent; " + unchanged},
		"other port beside a plugin":  {adding(shop()+plugin, deny(atWaypoint, "ports: ['1']")), unchanged},
		"removed beside a plugin":     {adding(shop()+plugin, deny(atWaypoint, "ports: ['1']")).reversed(), unchanged},
		"change beside a plugin":      {adding(shop()+plugin, onlyWeb), closes + "; " + unchanged},
		"same rules":                  {replacing(t, shop()+onlyWeb, "[web]", "[web, web]"), ""},

		"provider asked":         {adding(shop()+providers, asks), "ALLOWED -> ASKED"},
		"provider no longer":     {adding(shop()+providers, asks).reversed(), "ASKED -> ALLOWED (wider)"},
		"other provider":         {replacing(t, shop()+providers+asks, "{name: sso}", "{name: opa}"), "ASKED -> ASKED"},
		"provider defined":       {edit{shop() + asks + meshConfig("extensionProviders: ["+provider("opa")+"]"), shop() + asks + providers}, "DENIED -> ASKED (wider)"},
		"opened beside provider": {adding(shop()+providers+asks, onlyWeb).reversed(), opens + "; DENIED -> ASKED (wider)"},

		"account loses access":  {replacing(t, byAccount, "serviceAccountName: a", "serviceAccountName: c"), closes},
		"account gains access":  {replacing(t, byAccount, "serviceAccountName: a", "serviceAccountName: c").reversed(), opens},
		"account keeps access":  {replacing(t, byAccount, "serviceAccountName: a", "serviceAccountName: b"), ""},
		"account and policy":    {replacing(t, byAccount, "serviceAccountName: a", "serviceAccountName: c", "sa/b", "sa/b, cluster.local/ns/web/sa/c"), opens},
		"client gets a sidecar": {edit{jobs + namespace("jobs", ambient), jobs + namespace("jobs", withSidecars)}, opens},

		"mutual TLS":              {adding(sidecars, strict), closes},
		"mutual TLS, unseen pods": {adding(withoutPods, strict), closes + "; misses plaintext"},
		"mutual TLS, known pods":  {adding(shop(), strict), closes},
		"unknown data plane":      {replacing(t, unknownPods, "[GET]", "[GET, PUT]"), "DENIED -> DEPENDS (wider)"},

		"route past a policy":   {adding(guardedPay, toPay("/a")), "bypass (wider)"},
		"wider route":           {edit{guardedPay + toPay("/a/b"), guardedPay + toPay("/a")}, "bypass (wider)"},
		"narrower route":        {edit{guardedPay + toPay("/a"), guardedPay + toPay("/a/b")}, ""},
		"route to an open one":  {adding(shop(), toPay("/a")), ""},
		"route for the denied":  {adding(guardedPay+deny(atWaypoint, "paths: ['/a*']"), toPay("/a")), ""},
		"route to a version":    {adding(guardedVersion, httpRoute("r", parent, routeTo("v2", "/"))), ""},
		"backend renamed":       {replacing(t, guardedPay+toPay("/a"), "pay", "billing"), ""},
		"backend replaced":      {edit{guardedPay + application("blog") + strings.Replace(toPay("/a"), "pay", "blog", 1), guardedPay + application("blog") + toPay("/a")}, "bypass (wider)"},
		"gateway past a policy": {adding(shop()+onlyWeb+ingress("edge"), httpRoute("r", "name: edge", routeTo("cart", "/"))), "bypass (wider)"},
		"rewrite past a policy": {
			adding(shop()+deny(atPay, "paths: [/admin]"), object(istioAPI, "VirtualService", "r",
				"hosts: [cart], http: [{rewrite: {uriRegexRewrite: {match: '^/v1', rewrite: ''}}, route: [{destination: {host: pay}}]}]")),
			"bypass (wider)",
		},

		// Only samples can show the effect of a path normalization, or of a header from a claim.
		"samples":            {unmerged(shop() + onlyAdmin(atWaypoint, admin)), opens + "; sampled"},
		"samples, no change": {unmerged(shop() + onlyWeb), "sampled"},
		"samples of tokens":  {replacing(t, shop()+tokens, "claim: role", "claim: group"), closes + "; " + opens + "; sampled"},
		"samples of clients": {unmerged(sidecars + strict + onlyAdmin(atCart, admin)), opens + "; sampled"},
		"samples of ports":   {unmerged(twoPorts + onlyAdmin(atCart, "to: [{OPERATION, ports: ['9090']}}]")), opens + "; sampled"},
		"samples of a when":  {unmerged(twoPorts + onlyAdmin(atCart, admin+", when: [{key: destination.port, values: ['9090']}]")), opens + "; sampled"},
	} {
		before, after := test.edit.revisions(t)
		cart := istio.Object{Kind: "Service", Namespace: "shop", Name: "cart"}
		o := policydiff.TrafficTo(cart, before.Manifests, after.Manifests)[0].Options
		o.Clients = policydiff.GroupClients(before.Manifests, after.Manifests, istio.ModeUnknown)
		o.AccountChanges = policydiff.AccountChanges(before.Manifests, after.Manifests)
		o.FindBypasses = true
		report := testutil.Must(policydiff.Compare(before, after, o))
		if got := verdict(report); got != test.want {
			t.Errorf("%s: got %q, want %q; changes: %v", name, got, test.want, report.Changes)
		}
		isChanged := func(name string) bool {
			return slices.ContainsFunc(report.PolicyEdits, func(e policydiff.PolicyEdit) bool { return "shop/"+e.Name == name })
		}
		_, same, err := policydiff.DestinationPolicyFingerprint(before, after, o, isChanged)
		if err != nil || (same && test.want != "") {
			t.Errorf("%s: the fingerprint says that nothing changes (error: %v), want %q", name, err, test.want)
		}
	}
}

// A search that runs out of samples must say so, even if only their variations are left.
func TestSamplesStopAtLimit(t *testing.T) {
	before, after := adding(shop()+deny(atWaypoint, "methods: [PUT]"), meshConfig("pathNormalization: {normalization: NONE}")).revisions(t)
	var ports []uint16
	for port := range uint16(200) {
		ports = append(ports, port+1)
	}
	for count, want := range map[int]bool{1: false, len(ports): true} {
		o := policydiff.Options{MaxRequests: 100, ExtraPorts: ports[:count]}
		report := testutil.Must(policydiff.Compare(before, after, o))
		if got := report.Coverage.SearchLimitReached; got != want {
			t.Errorf("%d ports: stopped at the limit = %t, want %t", count, got, want)
		}
	}
}

func TestDroppedHosts(t *testing.T) {
	const atEntry = "targetRefs: [{kind: ServiceEntry, group: networking.istio.io, name: api}]"
	open := namespace("shop", withWaypoint) + waypoint("waypoint") + serviceEntry("api", "a.example, b.example")
	guarded := open + allow(atEntry, "namespaces: [web]")
	for name, test := range map[string]struct {
		edit   edit
		absent [2]bool
		want   []string
	}{
		"host deleted":         {edit: replacing(t, guarded, "a.example, ", ""), want: []string{"a.example"}},
		"host added":           {edit: replacing(t, guarded, "a.example, ", "").reversed()},
		"no policy":            {edit: replacing(t, open, "a.example, ", "")},
		"ServiceEntry deleted": {edit: edit{guarded, guarded}, absent: [2]bool{false, true}, want: []string{"a.example", "b.example"}},
		"ServiceEntry added":   {edit: edit{guarded, guarded}, absent: [2]bool{true, false}},
	} {
		before, after := test.edit.revisions(t)
		for i, side := range []*policydiff.PolicyRevision{&before, &after} {
			side.Options.TargetName = "ServiceEntry/shop/api"
			side.Absent = test.absent[i]
		}
		got := testutil.Must(policydiff.DroppedHosts(before, after, policydiff.Options{}))
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestSkipsClient(t *testing.T) {
	const client = "cluster.local/ns/web/sa/a"
	onlyWeb := shop() + allow(atWaypoint, "principals: [cluster.local/ns/web/sa/other]")
	for more, want := range map[string]int{client: 0, client + ", cluster.local/ns/web/sa/b": 1} {
		before, after := replacing(t, onlyWeb, "sa/other", "sa/other, "+more).revisions(t)
		report := testutil.Must(policydiff.Compare(before, after, policydiff.Options{SkipClient: client}))
		if len(report.Changes) != want {
			t.Errorf("allowing %s: changes = %v, want %d", more, report.Changes, want)
		}
	}
}
