package generated

import (
	"testing"

	"istio.io/istio/pilot/pkg/config/kube/crd"

	"github.com/gowaypoint/gowaypoint/e2e/internal/demorun"
)

// TestDemoValidation verifies that the demo rejects the same VirtualServices
// and DestinationRules as istiod's webhook.
func TestDemoValidation(t *testing.T) {
	const route = "route: [{destination: {host: cart}}]"
	var objects Mesh
	for _, rule := range []string{
		"", route + ", redirect: {uri: /}", route + ", directResponse: {status: 200}", "redirect: {}",
		"redirect: {scheme: ftp}", "redirect: {derivePort: FROM_REQUEST_PORT}", "redirect: {uri: /, redirectCode: 200}",
		"redirect: {uri: /}, rewrite: {uri: /}", "redirect: {port: 70000}", "directResponse: {status: 99}",
		"directResponse: {status: 503}", "route: [{}]", "route: [{destination: {host: '*'}}]",
		"route: [{destination: {host: a}}, {destination: {host: b}}]",
		"route: [{destination: {host: a}, weight: 3}, {destination: {host: b}}]",
		"route: [{destination: {host: a}, weight: -1}]", "route: [{destination: {host: a, subset: v1.0}}]",
		"route: [{destination: {host: a, port: {number: 0}}}]",
	} {
		objects = append(objects, NewObject("VirtualService", "shop/x", "", "hosts: [cart], http: [{"+rule+"}]"))
	}
	for _, field := range []string{
		"", "timeout: 0s", "timeout: 0.0005s", "timeout: 2s", "retries: {attempts: 0}", "retries: {retryOn: 5xx}",
		"retries: {attempts: 3, retryOn: '5XX,gateway_error'}", "retries: {attempts: 3, retryOn: '5xx, reset'}",
		"retries: {attempts: 3, retryOn: '503,reset'}", "retries: {attempts: -1}", "fault: {}",
		"fault: {abort: {httpStatus: 99}}", "fault: {abort: {grpcStatus: unavailable}}", "fault: {abort: {}}",
		"fault: {abort: {httpStatus: 500, percentage: {value: 101}}}", "fault: {delay: {fixedDelay: 1s, percent: 50}}",
		"fault: {delay: {exponentialDelay: 1s}}", "rewrite: {}", "rewrite: {uriRegexRewrite: {match: '(', rewrite: a}}",
		"rewrite: {uri: /, uriRegexRewrite: {match: a, rewrite: b}}", "headers: {request: {set: {host: a}}}",
		"rewrite: {authority: a}, headers: {request: {set: {Host: b}}}", "headers: {response: {set: {host: a}}}",
		"headers: {request: {remove: [host]}}", "headers: {request: {set: {':path': a}}}",
		"headers: {request: {set: {a: '5%'}}}", "headers: {request: {set: {a: '%REQ(b)%'}}}",
		"rewrite: {uriRegexRewrite: {match: a, rewrite: ''}}",
		"match: [{uri: {regex: '*'}}]", "match: [{uri: {prefix: ''}}]", "match: [{headers: {a: {prefix: ''}}}]",
		"match: [{headers: {'a b': {exact: c}}}]", "match: [{headers: {a: {regex: '*'}}}]", "match: [{port: 70000}]",
		"match: [{withoutHeaders: {a: {regex: '*'}}}]", "match: [{headers: {'@request.auth.claims.a': {exact: b}}}]",
	} {
		objects = append(objects,
			NewObject("VirtualService", "shop/x", "", "hosts: [cart], http: [{"+join(route, field)+"}]"))
	}
	for _, spec := range []string{
		"hosts: ['*']", "hosts: ['*'], gateways: [mesh, edge]", "hosts: [cart, cart]",
		"hosts: [cart], exportTo: ['*', a]",
		"hosts: ['*.local', cart.shop.svc.cluster.local]",
	} {
		objects = append(objects, NewObject("VirtualService", "shop/x", "", spec+", http: [{"+route+"}]"))
	}
	objects = append(objects, NewObject("VirtualService", "shop/x", "", "hosts: [cart]"))
	for _, field := range []string{
		"", "subsets: [{labels: {a: b}}]", "subsets: [{name: v1.0}]", "trafficPolicy: {}",
		"trafficPolicy: {connectionPool: {}}", "trafficPolicy: {connectionPool: {tcp: {maxConnections: -1}}}",
		"trafficPolicy: {connectionPool: {tcp: {connectTimeout: 0s}}}", "trafficPolicy: {outlierDetection: {}}",
		"trafficPolicy: {outlierDetection: {maxEjectionPercent: 101}}",
		"trafficPolicy: {portLevelSettings: [{port: {number: 80}}]}",
		"trafficPolicy: {portLevelSettings: [{loadBalancer: {simple: RANDOM}}]}",
		"trafficPolicy: {loadBalancer: {consistentHash: {httpCookie: {ttl: 0s}}}}",
		"trafficPolicy: {loadBalancer: {consistentHash: {httpCookie: {name: a, ttl: 0s}}}}",
	} {
		objects = append(objects, NewObject("DestinationRule", "shop/x", "", join("host: cart", field)))
	}
	base := Mesh{
		NewObject("Gateway", "shop/waypoint", "",
			"gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]"),
		NewObject("Service", "shop/cart", useWaypoint, "ports: [{port: 80}]"),
	}
	for _, o := range objects {
		_, _, want := crd.ParseInputs(Mesh{o}.YAML())
		if _, got := demorun.Check(base.With(o).YAML()); (got == nil) != (want == nil) {
			t.Errorf("loading %v: the demo's error is %v, and istiod's is %v", o["spec"], got, want)
		}
	}
}
