package demo

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// manifestYAML returns the manifest of a Kubernetes object. The argument id is
// NAMESPACE/NAME, optionally followed by a comma and further metadata.
func manifestYAML(kind, id, spec string) string {
	version := map[string]string{
		"Service": "v1", "Namespace": "v1", "AuthorizationPolicy": "security.istio.io/v1",
		"Gateway": "gateway.networking.k8s.io/v1", "HTTPRoute": "gateway.networking.k8s.io/v1",
		"VirtualService": "networking.istio.io/v1", "DestinationRule": "networking.istio.io/v1",
		"GRPCRoute": "gateway.networking.k8s.io/v1", "TrafficExtension": "extensions.istio.io/v1alpha1",
		"RequestAuthentication": "security.istio.io/v1", "EnvoyFilter": "networking.istio.io/v1alpha3",
	}[kind]
	namespace, name, _ := strings.Cut(id, "/")
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: {namespace: %s, name: %s}\nspec: {%s}\n",
		version, kind, namespace, name, spec)
}

func waypointObject(id string) string {
	return manifestYAML("Gateway", id,
		"gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]")
}

func serviceObject(id string) string {
	return manifestYAML("Service", id, "ports: [{name: http, port: 80}]")
}

func gatewayPolicy(namespace, gateway, action string) string {
	return manifestYAML("AuthorizationPolicy", namespace+"/for-"+gateway, fmt.Sprintf(
		"targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: %s}], action: %s, rules: [{}]",
		gateway, action))
}

func servicePolicy(id, service, rest string) string {
	return manifestYAML("AuthorizationPolicy", id,
		fmt.Sprintf(`targetRefs: [{group: "", kind: Service, name: %s}], rules: [{}], %s`, service, rest))
}

// directResponseYAML returns a VirtualService that responds to all requests for
// host.
func directResponseYAML(id, host string, status int) string {
	return manifestYAML("VirtualService", id,
		fmt.Sprintf("hosts: [%q], http: [{directResponse: {status: %d}}]", host, status))
}

// TestUnsupportedManifestsFailClosed covers manifests that the demo cannot
// simulate, such as a policy for a second waypoint. Ignoring such a manifest
// must not cause a request to be allowed. In the test cases, status 400 means
// that the demo does not let the user call the Service at all.
func TestUnsupportedManifestsFailClosed(t *testing.T) {
	const (
		hello     = "helloworld.default.svc.cluster.local"
		usesOther = ", labels: {istio.io/use-waypoint: other}"
		toHello   = "route: [{destination: {host: helloworld}}]"
	)
	two := waypointObject("a/waypoint") + waypointObject("b/waypoint")
	for name, c := range map[string]struct {
		manifests, to string
		status        int
		warning       string
	}{
		"second waypoint": {
			two + serviceObject("a/x") + serviceObject("b/z") + gatewayPolicy("b", "waypoint", "DENY"),
			"z", 400, "b/z: cannot be called because it could be meant for the waypoint b/waypoint",
		},
		"second waypoint without policies": {
			two + serviceObject("b/z") + directResponseYAML("b/v", "z", 204), "z", 204, "only one waypoint",
		},
		"first waypoint without Services": {
			two + serviceObject("b/z") + gatewayPolicy("b", "waypoint", "DENY"), "z", 403, "one waypoint, b/waypoint",
		},
		"extension of a second waypoint": {
			two + serviceObject("a/x") + serviceObject("c/z") + manifestYAML("TrafficExtension", "b/e",
				"targetRef: {kind: Gateway, name: waypoint}, lua: {inlineCode: x}"),
			"z", 400, "the waypoint b/waypoint",
		},
		"label for another waypoint": {
			serviceObject("b/z"+usesOther) + gatewayPolicy("default", "waypoint", "ALLOW") +
				gatewayPolicy("b", "other", "DENY"),
			"z", 400, "it uses the waypoint b/other",
		},
		"ALLOW of a waypoint that the Service does not use": {
			serviceObject("b/z"+usesOther) + gatewayPolicy("default", "waypoint", "ALLOW") +
				servicePolicy("b/p", "z", "action: ALLOW"),
			"z", 400, "it uses the waypoint b/other",
		},
		"label for a waypoint without policies": {
			serviceObject("b/z"+usesOther) + servicePolicy("b/p", "z", "action: DENY"), "z", 403, "",
		},
		"second undefined Gateway": {
			gatewayPolicy("a", "waypoint", "ALLOW") + gatewayPolicy("default", "waypoint", "DENY"),
			"helloworld", 403, "a/for-waypoint: not enforced",
		},
		"namespace wildcard": {
			directResponseYAML("default/v", "*.default.svc.cluster.local", 403), "helloworld", 403, "",
		},
		"cluster wildcard": {directResponseYAML("default/v", "*.local", 403), "helloworld", 403, ""},
		"wildcard from another namespace": {
			directResponseYAML("other/v", "*.svc.cluster.local", 403), "helloworld", 200, "matches no Service",
		},
		"wildcard for another port": {
			manifestYAML("VirtualService", "default/v",
				`hosts: ["*.local"], http: [{match: [{port: 1}], `+toHello+"}]"),
			"helloworld", 200, "",
		},
		"VirtualService from another namespace": {
			directResponseYAML("a/a", hello, 204) + directResponseYAML("default/v", hello, 403),
			"helloworld", 403, "a/a: skipped for Service default/helloworld",
		},
		"VirtualService next to an assumed waypoint": {
			directResponseYAML("default/a", "z.b.svc.cluster.local", 204) + directResponseYAML("b/v", "z", 403),
			"z", 403, "default/a: skipped for Service b/z",
		},
		"VirtualService that is not exported": {
			manifestYAML("VirtualService", "default/a", "hosts: [helloworld], exportTo: [x], http: [{"+toHello+"}]") +
				directResponseYAML("default/v", hello, 403),
			"helloworld", 403, "spec.exportTo",
		},
		"VirtualServices by name": {
			directResponseYAML("default/b", hello, 204) + directResponseYAML("default/a", hello, 403),
			"helloworld", 403, "default/b: the demo tries the rules of VirtualService default/a first",
		},
		"VirtualServices by age": {
			directResponseYAML("default/a", hello, 204) +
				directResponseYAML(`default/b, creationTimestamp: "2020-01-01T00:00:00Z"`, hello, 403),
			"helloworld", 403, "",
		},
		"partly qualified host": {
			directResponseYAML("shop/v", "cart.shop", 403), "cart", 403, "istiod does not expand",
		},
		"undefined namespace": {
			directResponseYAML("default/v", "cart.shop", 403), "cart", 403, "istiod does not expand",
		},
		"namespace named like a domain": {
			directResponseYAML("dev/v", "cart.dev", 403), "cart", 403, "istiod does not expand",
		},
		"internet host": {
			manifestYAML("DestinationRule", "default/d", "host: httpbin.org"), "httpbin", 400, "is not a Service",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"a.yaml": c.manifests})
			if status, body := sendRequest(t, d, "GET", "/", map[string]string{"x-demo-to": c.to}); status != c.status {
				t.Errorf("response = %d %s, want %d", status, body, c.status)
			}
			got := strings.Join(d.mesh.Load().Warnings, "\n")
			if !strings.Contains(got, c.warning) || (c.warning == "" && got != "") {
				t.Errorf("warnings = %q, want %q", got, c.warning)
			}
		})
	}
}

func TestSubdirectoriesKeepTheirPolicies(t *testing.T) {
	allow := servicePolicy("default/allow", "helloworld", "action: ALLOW")
	deny := servicePolicy("default/deny", "helloworld", "action: DENY")
	oldAllow := servicePolicy("default/allow", "helloworld", "action: AUDIT")
	for name, c := range map[string]struct {
		files map[string]string // in addition to allow.yaml and sec/deny.yaml
		err   string
	}{
		"CUSTOM policy": {map[string]string{
			"ext/a.yaml": servicePolicy("default/c", "helloworld", "action: CUSTOM, provider: {name: x}"),
		}, "external authorization"},
		"policy with a syntax error": {map[string]string{"ext/a.yaml": deny + "x: ["}, "invalid YAML"},
		"policy in values.yaml":      {map[string]string{"values.yaml": deny + "x: ["}, "invalid YAML"},
		"policy with the wrong group": {map[string]string{
			"ext/a.yaml": strings.Replace(deny, "security.", "networking.", 1),
		}, "apiVersion"},
		"conflicting policy": {map[string]string{"sec/old.yaml": oldAllow}, "defined more than once"},
		"old copy":           {files: map[string]string{"old/allow.yaml": oldAllow}},
		"unrelated error":    {files: map[string]string{"ci/job.yaml": "x: ["}},
		"redefined Namespace": {files: map[string]string{
			"a/ns.yaml": manifestYAML("Namespace", "x/x", ""),
			"b/ns.yaml": manifestYAML("Namespace", "x/x, labels: {a: b}", ""),
		}},
		"Helm and Kustomize": {files: map[string]string{
			"Chart.yaml": "apiVersion: v2\nname: x\n", "sec/values.yaml": "kind: Deployment\n",
			"sec/kustomization.yaml": "kind: Kustomization\nresources: [deny.yaml]\n",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			c.files["allow.yaml"] = allow
			c.files["sec/deny.yaml"] = deny
			for name, text := range c.files {
				name = filepath.Join(dir, name)
				testutil.WriteFile(t, name, text)
			}
			for _, paths := range [][]string{{dir}, {filepath.Join(dir, "allow.yaml"), dir}} {
				files, _, err := readManifests(Options{ManifestPaths: paths})
				var got []string
				if err == nil {
					var mesh *manifests.Mesh
					if mesh, err = manifests.Load(files); err == nil {
						for _, p := range mesh.Policies {
							got = append(got, p.Spec.GetAction().String())
						}
					}
				}
				if c.err != "" && (err == nil || !strings.Contains(err.Error(), c.err)) {
					t.Errorf("got error %v, want %q", err, c.err)
				}
				if c.err == "" && strings.Join(got, " ") != "ALLOW DENY" {
					t.Errorf("got policies %q and error %v, want ALLOW and DENY", got, err)
				}
			}
		})
	}
}

func TestDemoSkipsOnlySubdirectoriesWithInvalidManifests(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{
		"a.yaml": serviceObject("default/a"), "services/b.yaml": serviceObject("default/b"), "ci/job.yaml": "x: [",
	})
	if d.mesh.Load().Service("default", "b") == nil {
		t.Error("the Service in the valid subdirectory is missing")
	}
}

func TestGRPCRouteMatchesMethods(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"a.yaml": manifestYAML(
		"GRPCRoute", "default/r", `parentRefs: [{group: "", kind: Service, name: cart}], rules: [{
  matches: [{method: {service: a.B, method: Get}}, {method: {service: a.C}}, {method: {method: List}}],
  backendRefs: [{name: cart, port: 80}]}]`)})
	for path, want := range map[string]int{"/a.B/Get": 200, "/a.B/Put": 404, "/a.C/Put": 200, "/a.D/List": 200} {
		if status, body := sendRequest(t, d, "POST", path, nil); status != want {
			t.Errorf("POST %s = %d %s, want %d", path, status, body, want)
		}
	}
}

func TestVirtualServiceFaultsAndNames(t *testing.T) {
	d, _ := startWithManifests(t, testOptions(&bytes.Buffer{}), map[string]string{"a.yaml": manifestYAML(
		"VirtualService", "default/v", `hosts: [helloworld], http: [
  {match: [{uri: {exact: /grpc}}], fault: {abort: {grpcStatus: UNAVAILABLE, percentage: {value: 100}}},
   route: [{destination: {host: helloworld}}]},
  {name: rule, match: [{name: match, uri: {exact: /named}}], route: [{destination: {host: helloworld, subset: x}}]},
  {route: [{destination: {host: helloworld, subset: x}}]}]`)})
	seen := d.requestLog.subscribeToCompletedRequests()
	for path, route := range map[string]string{"/named": "rule.match", "/unnamed": ""} {
		status, _ := sendRequest(t, d, "GET", path, nil)
		e := (<-seen).logEntry
		if status != 503 {
			t.Errorf("%s: status = %d, want 503", path, status)
		}
		if got := strings.Trim(e.Route, "-"); got != route {
			t.Errorf("%s: logged route = %q, want %q", path, got, route)
		}
		if !strings.Contains(e.FailureReason+e.TroubleshootingHint, "VirtualService v.default") {
			t.Errorf(`%s: reason and hint = %q, want it to contain "VirtualService v.default"`,
				path, e.FailureReason+e.TroubleshootingHint)
		}
	}
	r := httptest.NewRequestWithContext(t.Context(), "GET", "http://localhost/grpc", http.NoBody)
	r.Header.Set("Content-Type", "application/grpc")
	r.Header.Set("X-Demo-To", "helloworld")
	w := httptest.NewRecorder()
	d.requestFrontend.ServeHTTP(w, r)
	if got := w.Header().Get("Grpc-Status"); got != "14" {
		t.Errorf("got status %d and grpc-status %q, want 14", w.Code, got)
	}
}
