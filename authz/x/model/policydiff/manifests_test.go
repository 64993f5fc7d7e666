package policydiff_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// This file builds the inputs of the tests. Objects are in the namespace shop, unless
// their name is namespace/name.

const (
	istioAPI    = "networking.istio.io/v1"
	gatewayAPI  = "gateway.networking.k8s.io/v1"
	securityAPI = "security.istio.io/v1"

	atCart = "selector: {matchLabels: {app: cart}}"
	atPay  = `targetRefs: [{kind: Service, group: "", name: pay}]`
	atEdge = "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: edge}]"

	ambient      = "istio.io/dataplane-mode: ambient"
	withWaypoint = ambient + ", istio.io/use-waypoint: waypoint"
	withSidecars = "istio-injection: enabled"
)

func object(apiVersion, kind, name, spec string) string {
	namespace, name, found := strings.Cut(name, "/")
	if !found {
		name = namespace
		namespace = "shop"
	}
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: %s, namespace: %s}, spec: {%s}}\n",
		apiVersion, kind, name, namespace, spec)
}

func namespace(name, labels string) string {
	return "---\n{apiVersion: v1, kind: Namespace, metadata: {name: " + name + ", labels: {" + labels + "}}}\n"
}

// service returns a Service whose port 80 leads to port 8080 of its pods.
func service(name, selector string) string {
	return object("v1", "Service", name, "selector: {"+selector+"}, ports: [{name: http, port: 80, targetPort: 8080}]")
}

func deployment(name, account, labels string) string {
	return object("apps/v1", "Deployment", name,
		"template: {metadata: {labels: {"+labels+"}}, spec: {serviceAccountName: "+account+", containers: [{name: a}]}}")
}

func application(name string) string {
	return service(name, "app: "+name) + deployment(name, name, "app: "+name)
}

func waypoint(name string) string {
	return object(gatewayAPI, "Gateway", name, "gatewayClassName: istio-waypoint")
}

func ingress(name string) string {
	return object(gatewayAPI, "Gateway", name, "gatewayClassName: istio, listeners: [{name: web, port: 8000, protocol: HTTP}]")
}

func classicGateway(name, label string) string {
	return object(istioAPI, "Gateway", name, "selector: {istio: "+label+"}, "+
		"servers: [{port: {number: 443, name: https, protocol: HTTPS}, hosts: ['*'], tls: {mode: MUTUAL}}]")
}

func httpRoute(name, parent string, rules ...string) string {
	return object(gatewayAPI, "HTTPRoute", name, "parentRefs: [{"+parent+"}], rules: ["+strings.Join(rules, ", ")+"]")
}

// routeTo returns a rule of an HTTPRoute for port 80 of backend.
func routeTo(backend, prefix string, filters ...string) string {
	return "{matches: [{path: {value: " + prefix + "}}], backendRefs: [{name: " + backend + ", port: 80}], " +
		"filters: [" + strings.Join(filters, ", ") + "]}"
}

func replacePrefix(prefix string) string {
	return "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: " + prefix + "}}}"
}

func policy(name, spec string) string { return object(securityAPI, "AuthorizationPolicy", name, spec) }

func allow(target, source string) string {
	return policy("allow", target+", rules: [{from: [{source: {"+source+"}}]}]")
}

func deny(target, operation string) string {
	return policy("deny", target+", action: DENY, rules: [{to: [{operation: {"+operation+"}}]}]")
}

func meshConfig(fields string) string {
	return object("install.istio.io/v1alpha1", "IstioOperator", "istio-system/istio", "meshConfig: {"+fields+"}")
}

func provider(name string) string {
	return "{name: " + name + ", envoyExtAuthzHttp: {service: " + name + ".auth.svc.cluster.local, port: 4180}}"
}

// shop returns the applications cart and pay, behind a waypoint.
func shop() string {
	return namespace("shop", withWaypoint) + waypoint("waypoint") + application("cart") + application("pay")
}

// An edit holds the manifests from before and after a change.
type edit [2]string

func adding(before, more string) edit { return edit{before, before + more} }

func (e edit) reversed() edit { return edit{e[1], e[0]} }

// replacing returns the edit that replaces each old text with the new text that follows it.
func replacing(t *testing.T, before string, oldAndNew ...string) edit {
	t.Helper()
	for i := 0; i < len(oldAndNew); i += 2 {
		if !strings.Contains(before, oldAndNew[i]) {
			t.Fatalf("the input does not contain %q:\n%s", oldAndNew[i], before)
		}
	}
	return edit{before, strings.NewReplacer(oldAndNew...).Replace(before)}
}

// revisions parses e for requests to Service/shop/cart.
func (e edit) revisions(t *testing.T) (before, after policydiff.PolicyRevision) {
	t.Helper()
	before = parsePolicyRevisionFromYAML(t, e[0])
	after = parsePolicyRevisionFromYAML(t, e[1])
	before.PathOptions = testutil.Must(before.Manifests.PathOptions())
	after.PathOptions = testutil.Must(after.Manifests.PathOptions())
	before.Manifests.Counterpart = after.Manifests
	after.Manifests.Counterpart = before.Manifests
	return before, after
}
