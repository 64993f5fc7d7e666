package demo

// A scenarioStep is one step of "waypoint demo --once": a set of manifests, and
// the requests to send while they are active. The manifests are the default
// ones, without omittedFile and with extraFiles.
type scenarioStep struct {
	title       string
	omittedFile string
	extraFiles  []string
	probes      []scriptedRequest
}

// A scriptedRequest is a request that "waypoint demo --once" sends, with its
// expected response. The expectations are derived from the manifests and the
// documentation of AuthorizationPolicy and HTTPRoute, not from the waypoint's
// behavior.
type scriptedRequest struct {
	method, path string
	client       string // service account; empty means curl
	header       map[string]string

	wantStatus int
	wantBody   string
	// loadBalanced is true if wantBody is only one of several responses that
	// load balancing can produce.
	loadBalanced bool
	wantDetails  string
}

const (
	deniedBody          = "RBAC: access denied"
	noAllowMatchDetails = "rbac_access_denied_matched_policy[none]"
	viaUpstreamDetails  = "via_upstream"
)

func versionProbe(version string) scriptedRequest {
	return scriptedRequest{
		method: "GET", path: "/hello", wantStatus: 200, wantBody: "Hello version: " + version, loadBalanced: true,
		wantDetails: viaUpstreamDetails,
	}
}

func deniedProbe(method string) scriptedRequest {
	return scriptedRequest{
		method: method, path: "/hello", wantStatus: 403, wantBody: deniedBody, wantDetails: noAllowMatchDetails,
	}
}

func allowedProbe(method string) scriptedRequest {
	return scriptedRequest{
		method: method, path: "/hello", wantStatus: 200, wantBody: "Hello version: v", wantDetails: viaUpstreamDetails,
	}
}

func withClient(account string, p scriptedRequest) scriptedRequest {
	p.client = account
	return p
}

var scenario = []scenarioStep{
	{title: "allow GET from all clients (policy.yaml)", probes: []scriptedRequest{
		versionProbe("v1"), versionProbe("v2"), deniedProbe("POST"), deniedProbe("PUT"), deniedProbe("DELETE"),
		deniedProbe("PATCH"), deniedProbe("HEAD"),
	}},
	{title: "no policy", omittedFile: "policy.yaml", probes: []scriptedRequest{
		versionProbe("v1"), versionProbe("v2"), allowedProbe("POST"), allowedProbe("PUT"), allowedProbe("DELETE"),
		allowedProbe("HEAD"),
	}},
	{title: "also allow POST from admin (admin-may-post.yaml)", extraFiles: []string{"admin-may-post.yaml"},
		probes: []scriptedRequest{
			versionProbe("v1"), deniedProbe("POST"), withClient("admin", allowedProbe("POST")),
			withClient("admin", deniedProbe("DELETE")), withClient("admin", allowedProbe("GET")),
		}},
	{title: "deny /internal except for admin (deny-internal.yaml)", extraFiles: []string{"deny-internal.yaml"},
		probes: []scriptedRequest{
			versionProbe("v1"),
			{method: "GET", path: "/internal/x", wantStatus: 403, wantBody: deniedBody,
				wantDetails: "rbac_access_denied_matched_policy[ns[default]-policy[deny-internal]-rule[0]]"},
			{method: "GET", path: "/a/../internal/x", wantStatus: 403, wantBody: deniedBody,
				wantDetails: "rbac_access_denied_matched_policy[ns[default]-policy[deny-internal]-rule[0]]"},
			{
				method: "GET", path: "/internal/x", client: "admin", wantStatus: 200, wantBody: "GET /internal/x",
				wantDetails: viaUpstreamDetails,
			},
		}},
	{title: "route by header and path (route-by-header.yaml)", extraFiles: []string{"route-by-header.yaml"},
		probes: []scriptedRequest{
			{
				method: "GET", path: "/hello", wantStatus: 200, wantBody: "Hello version: v1",
				wantDetails: viaUpstreamDetails,
			},
			{
				method: "GET", path: "/hello", header: map[string]string{"x-version": "v2"}, wantStatus: 200,
				wantBody: "Hello version: v2", wantDetails: viaUpstreamDetails,
			},
			{
				method: "GET", path: "/hello", header: map[string]string{"x-version": "v3"}, wantStatus: 200,
				wantBody: "Hello version: v1", wantDetails: viaUpstreamDetails,
			},
			{
				method: "GET", path: "/api/users", wantStatus: 200, wantBody: "GET /users",
				wantDetails: viaUpstreamDetails,
			},
			{method: "GET", path: "/old/page", wantStatus: 301, wantBody: "/hello", wantDetails: "direct_response"},
			{
				method: "POST", path: "/old/page", wantStatus: 403, wantBody: deniedBody,
				wantDetails: noAllowMatchDetails,
			},
		}},
	{title: "deny clients outside the pod IP range (deny-strangers.yaml)", extraFiles: []string{"deny-strangers.yaml"},
		probes: []scriptedRequest{
			allowedProbe("GET"), deniedProbe("POST"),
		}},
	{
		title:  "back to the first policy (policy.yaml)",
		probes: []scriptedRequest{versionProbe("v1"), versionProbe("v2"), deniedProbe("POST")},
	},
}
