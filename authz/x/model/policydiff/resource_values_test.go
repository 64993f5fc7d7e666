package policydiff_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// routedShop has a Service cart whose waypoint routes some requests to vault, and
// which a gateway reaches without the waypoint.
const routedShop = `---
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint, namespace: shop}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: shop},
  spec: {gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop}, spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: vault, namespace: shop}, spec: {selector: {app: vault}, ports: [{name: http, port: 80}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: users, namespace: shop},
  spec: {targetRefs: [{kind: Service, name: cart}], rules: [{from: [{source: {requestPrincipals: ["*"]}}], to: [{operation: {methods: [GET]}}]}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: vault, namespace: shop},
  spec: {targetRefs: [{kind: Service, name: vault}], rules: [{to: [{operation: {paths: [/public*]}}]}]}}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: shop},
  spec: {targetRefs: [{kind: Service, name: cart}], jwtRules: [{issuer: login, audiences: [web]}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: inner, namespace: shop}
spec:
  parentRefs: [{group: "", kind: Service, name: cart}]
  rules:
  - {matches: [{path: {value: /public}}], backendRefs: [{name: vault, port: 80}]}
  - {matches: [{path: {value: /items}}], backendRefs: [{name: cart, port: 80}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: outer, namespace: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [shop.example]
  rules: [{matches: [{path: {value: /home}}], backendRefs: [{name: cart, port: 80}]}]
`

func TestEditedSettingsAreNamed(t *testing.T) {
	for name, test := range map[string]struct {
		edits []string
		want  string
	}{
		"matches at the waypoint": {
			[]string{"/public}}", "/public}}, {path: {value: /keys}}, {path: {type: Exact, value: /dump}, method: GET}, {path: {value: /public2}}"},
			"added route matches: /keys*; added route matches: GET /dump",
		},
		"matches of a renamed route at the gateway": {
			[]string{"outer", "front", "/home}}", "/home}}, {path: {value: /healthz}}, {path: {value: /admin}}"},
			"added route matches: /admin*; added route matches: /healthz*",
		},
		"host": {[]string{"shop.example", "shop.example, www.example"}, "added route hosts: www.example"},
		"backend": {
			[]string{"/items}}], backendRefs: [", "/items}}], backendRefs: [{name: vault, port: 80}, "},
			"added route backends: /items* -> vault.shop.svc.cluster.local:80",
		},
		"rewrite": {
			[]string{"/public}}]", "/public}}], filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /keys}}}]"},
			"added route rewrites: /public* -> /keys",
		},
		"credential in a header": {
			[]string{"/public}}]", "/keys}}], filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-key, value: secret}]}}]"},
			"added route matches: /keys*; added route rewrites: /keys* -> set x-key",
		},
		"harmless match beside a policy's edit": {[]string{"/items", "/goods", "[GET]", "[GET, PUT]"}, "added methods: PUT"},
		"audiences":                             {[]string{"[web]", "[web, cli, ci]"}, "added JWT audiences: ci; added JWT audiences: cli"},
		"any audience":                          {[]string{", audiences: [web]", ""}, "removed JWT audiences: web"},
		"issuers":                               {[]string{"[web]}", "[web]}, {issuer: a}, {issuer: b}"}, "added JWT issuers: a; added JWT issuers: b"},
		"target":                                {[]string{"{kind: Service, name: vault}", "{kind: Service, name: vault}, {kind: Service, name: cart}"}, "activated paths: /public*"},
	} {
		before := parsePolicyRevisionFromYAML(t, routedShop)
		after := parsePolicyRevisionFromYAML(t, strings.NewReplacer(test.edits...).Replace(routedShop))
		report, err := policydiff.Compare(before, after, policydiff.Options{
			NameValues:   true,
			FindBypasses: true,
			Ports:        []uint16{80},
			Clients:      policydiff.GroupClients(before.Manifests, after.Manifests, before.Options.DefaultPodMode),
		})
		testutil.NoError(t, err)
		var named []string
		for _, c := range report.Changes {
			for _, v := range c.Values {
				for _, value := range v.Values {
					named = append(named, v.ChangeType+" "+v.Field+": "+value)
				}
			}
		}
		slices.Sort(named)
		if got := strings.Join(slices.Compact(named), "; "); got != test.want {
			t.Errorf("%s: the report names %q, want %q; changes: %v", name, got, test.want, report.Changes)
		}
	}
}
