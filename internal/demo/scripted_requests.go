package demo

// A scenarioStep is one step of the scripted walkthrough that "waypoint demo
// --once" runs. The step applies a set of manifests and then sends its
// requests. The set consists of the demo's default manifests, without
// manifestFileToRemove and with extraManifestFiles added.
type scenarioStep struct {
	title                string
	manifestFileToRemove string
	extraManifestFiles   []string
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

const (
	deniedBody          = "RBAC: access denied"
	noAllowMatchDetails = "rbac_access_denied_matched_policy[none]"
	viaUpstreamDetails  = "via_upstream"
)

func requestExpectingBackendVersion(version string) scriptedRequest {
	return scriptedRequest{
		method:      "GET",
		path:        "/hello",
		wantStatus:  200,
		wantBody:    "Hello version: " + version,
		balanced:    true,
		wantDetails: viaUpstreamDetails,
	}
}

func requestExpectingDenial(method string) scriptedRequest {
	return scriptedRequest{
		method:      method,
		path:        "/hello",
		wantStatus:  403,
		wantBody:    deniedBody,
		wantDetails: noAllowMatchDetails,
	}
}

func requestExpectingAllow(method string) scriptedRequest {
	return scriptedRequest{
		method:      method,
		path:        "/hello",
		wantStatus:  200,
		wantBody:    "Hello version: v",
		wantDetails: viaUpstreamDetails,
	}
}

func withClientServiceAccount(account string, p scriptedRequest) scriptedRequest {
	p.account = account
	return p
}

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
			requestExpectingAllow("PUT"), requestExpectingAllow("DELETE"),
			requestExpectingAllow("HEAD"),
		},
	},
	{
		title:              "also allow POST from admin (admin-may-post.yaml)",
		extraManifestFiles: []string{"admin-may-post.yaml"},
		requests: []scriptedRequest{
			requestExpectingBackendVersion("v1"), requestExpectingDenial("POST"),
			withClientServiceAccount("admin", requestExpectingAllow("POST")),
			withClientServiceAccount("admin", requestExpectingDenial("DELETE")), withClientServiceAccount("admin", requestExpectingAllow("GET")),
		},
	},
	{
		title:              "deny /internal except for admin (deny-internal.yaml)",
		extraManifestFiles: []string{"deny-internal.yaml"},
		requests: []scriptedRequest{
			requestExpectingBackendVersion("v1"),
			{
				method:      "GET",
				path:        "/internal/x",
				wantStatus:  403,
				wantBody:    deniedBody,
				wantDetails: "rbac_access_denied_matched_policy[ns[default]-policy[deny-internal]-rule[0]]",
			},
			{
				method:      "GET",
				path:        "/a/../internal/x",
				wantStatus:  403,
				wantBody:    deniedBody,
				wantDetails: "rbac_access_denied_matched_policy[ns[default]-policy[deny-internal]-rule[0]]",
			},
			{
				method:      "GET",
				path:        "/internal/x",
				account:     "admin",
				wantStatus:  200,
				wantBody:    "GET /internal/x",
				wantDetails: viaUpstreamDetails,
			},
		},
	},
	{
		title:              "route by header and path (route-by-header.yaml)",
		extraManifestFiles: []string{"route-by-header.yaml"},
		requests: []scriptedRequest{
			{
				method:      "GET",
				path:        "/hello",
				wantStatus:  200,
				wantBody:    "Hello version: v1",
				wantDetails: viaUpstreamDetails,
			},
			{
				method:      "GET",
				path:        "/hello",
				header:      map[string]string{"x-version": "v2"},
				wantStatus:  200,
				wantBody:    "Hello version: v2",
				wantDetails: viaUpstreamDetails,
			},
			{
				method:      "GET",
				path:        "/hello",
				header:      map[string]string{"x-version": "v3"},
				wantStatus:  200,
				wantBody:    "Hello version: v1",
				wantDetails: viaUpstreamDetails,
			},
			{
				method:      "GET",
				path:        "/api/users",
				wantStatus:  200,
				wantBody:    "GET /users",
				wantDetails: viaUpstreamDetails,
			},
			{
				method:      "GET",
				path:        "/old/page",
				wantStatus:  301,
				wantBody:    "/hello",
				wantDetails: "direct_response",
			},
			{
				method:      "POST",
				path:        "/old/page",
				wantStatus:  403,
				wantBody:    deniedBody,
				wantDetails: noAllowMatchDetails,
			},
		},
	},
	{title: "deny clients outside the pod IP range (deny-strangers.yaml)",
		extraManifestFiles: []string{"deny-strangers.yaml"},
		requests: []scriptedRequest{
			requestExpectingAllow("GET"), requestExpectingDenial("POST"),
		}},
	{
		title: "back to the first policy (policy.yaml)",
		requests: []scriptedRequest{
			requestExpectingBackendVersion("v1"), requestExpectingBackendVersion("v2"), requestExpectingDenial("POST"),
		},
	},
}
