package demo

// A scenarioStep is one step of the scripted walkthrough that "waypoint demo
// --once" runs. The step applies a set of manifests and then sends its
// requests. The set consists of the demo's default manifests, without
// manifestFileToRemove and with extraManifestFile added.
type scenarioStep struct {
	title                string
	manifestFileToRemove string
	extraManifestFile    string
	requests             []scriptedRequest
}

// A scriptedRequest is a request that "waypoint demo --once" sends, with its
// expected response. The expectations are derived from the manifests and the
// documentation of AuthorizationPolicy and HTTPRoute, not from the waypoint's
// behavior.
type scriptedRequest struct {
	method, path string
	account      string // service account; empty means curl
	header       map[string]string

	wantStatus int
	wantBody   string
	// balanced is true if wantBody is only one of several responses that load
	// balancing can produce.
	balanced    bool
	wantDetails string
}

// requestExpecting returns a request that the backend responds to with body.
func requestExpecting(method, path, body string) scriptedRequest {
	return scriptedRequest{method: method, path: path, wantStatus: 200, wantBody: body, wantDetails: "via_upstream"}
}

func requestExpectingAllow(method string) scriptedRequest {
	return requestExpecting(method, "/hello", "Hello version: v")
}

func requestExpectingBackendVersion(version string) scriptedRequest {
	r := requestExpecting("GET", "/hello", "Hello version: "+version)
	r.balanced = true
	return r
}

func requestExpectingDenial(method string) scriptedRequest {
	return requestDeniedBy("none", method, "/hello")
}

// requestDeniedBy returns a request that the rule with the given Envoy name denies.
func requestDeniedBy(rule, method, path string) scriptedRequest {
	r := requestExpecting(method, path, "RBAC: access denied")
	r.wantStatus = 403
	r.wantDetails = "rbac_access_denied_matched_policy[" + rule + "]"
	return r
}

func (r scriptedRequest) fromAdmin() scriptedRequest {
	r.account = "admin"
	return r
}

func (r scriptedRequest) withVersionHeader(version string) scriptedRequest {
	r.header = map[string]string{"x-version": version}
	return r
}

const denyInternalRule = "ns[default]-policy[deny-internal]-rule[0]"

var scriptedDemoSteps = []scenarioStep{
	{
		title: "allow GET from all clients (policy.yaml)",
		requests: []scriptedRequest{
			requestExpectingBackendVersion("v1"), requestExpectingBackendVersion("v2"), requestExpectingDenial("POST"),
			requestExpectingDenial("PUT"), requestExpectingDenial("DELETE"),
			requestExpectingDenial("PATCH"), requestExpectingDenial("HEAD"),
		},
	},
	{
		title:                "no policy",
		manifestFileToRemove: "policy.yaml",
		requests: []scriptedRequest{
			requestExpectingBackendVersion("v1"), requestExpectingBackendVersion("v2"), requestExpectingAllow("POST"),
			requestExpectingAllow("PUT"), requestExpectingAllow("DELETE"), requestExpectingAllow("HEAD"),
		},
	},
	{
		title:             "also allow POST from admin (admin-may-post.yaml)",
		extraManifestFile: "admin-may-post.yaml",
		requests: []scriptedRequest{
			requestExpectingBackendVersion("v1"), requestExpectingDenial("POST"), requestExpectingAllow("POST").fromAdmin(),
			requestExpectingDenial("DELETE").fromAdmin(), requestExpectingAllow("GET").fromAdmin(),
		},
	},
	{
		title:             "deny /internal except for admin (deny-internal.yaml)",
		extraManifestFile: "deny-internal.yaml",
		requests: []scriptedRequest{
			requestExpectingBackendVersion("v1"),
			requestDeniedBy(denyInternalRule, "GET", "/internal/x"),
			requestDeniedBy(denyInternalRule, "GET", "/a/../internal/x"),
			requestExpecting("GET", "/internal/x", "GET /internal/x").fromAdmin(),
		},
	},
	{
		title:             "route by header and path (route-by-header.yaml)",
		extraManifestFile: "route-by-header.yaml",
		requests: []scriptedRequest{
			requestExpecting("GET", "/hello", "Hello version: v1"),
			requestExpecting("GET", "/hello", "Hello version: v2").withVersionHeader("v2"),
			requestExpecting("GET", "/hello", "Hello version: v1").withVersionHeader("v3"),
			requestExpecting("GET", "/api/users", "GET /users"),
			{method: "GET", path: "/old/page", wantStatus: 301, wantBody: "/hello", wantDetails: "direct_response"},
			requestDeniedBy("none", "POST", "/old/page"),
		},
	},
	{
		title:             "deny clients outside the pod IP range (deny-strangers.yaml)",
		extraManifestFile: "deny-strangers.yaml",
		requests:          []scriptedRequest{requestExpectingAllow("GET"), requestExpectingDenial("POST")},
	},
	{
		title: "back to the first policy (policy.yaml)",
		requests: []scriptedRequest{
			requestExpectingBackendVersion("v1"), requestExpectingBackendVersion("v2"), requestExpectingDenial("POST"),
		},
	},
}
