package demo

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strings"

	securityv1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// An exampleRequest is a request that the startup banner suggests to the user.
type exampleRequest struct {
	query.Query
	client                  *manifests.Pod
	hasClientIdentityHeader bool   // the command sets x-demo-as
	service                 string // empty for the default Service
}

// curlCommand returns the curl command line that sends e to the demo's listener
// at baseURL.
func (e *exampleRequest) curlCommand(baseURL string) string {
	words := []string{"curl"}
	add := func(flag, value string) { words = append(words, flag, query.ShellQuote(value)) }
	if e.Method != http.MethodGet {
		add("-X", e.Method)
	}
	if e.hasClientIdentityHeader {
		add("-H", "x-demo-as: "+e.client.ServiceAccount.String())
	}
	if e.service != "" {
		add("-H", "x-demo-to: "+e.service)
	}
	if e.Claims != nil {
		// The claims are strings and string lists from policies, so encoding
		// cannot fail.
		claims, _ := json.Marshal(e.Claims)
		add("-H", "x-demo-claims: "+string(claims))
	}
	for _, h := range e.Headers {
		add("-H", h.Name+": "+h.Value)
	}
	return strings.Join(append(words, query.ShellQuote(baseURL+e.Path)), " ")
}

// An exampleRequestFinder searches for example requests to one port of a
// Service.
type exampleRequestFinder struct {
	mesh    *manifests.Mesh
	service *manifests.Service
	port    uint16
	name    string // the value of x-demo-to, if any
}

// maxExampleCandidates is the maximum number of requests that the demo
// generates when it looks for example requests to show the user. The limit
// keeps the demo's startup fast.
const maxExampleCandidates = 2000

// findRequest returns an example request from clientPod. The policies allow the
// request if wantAllowed is true, and deny it otherwise. Simple requests are
// tried first. The result is nil if no such request is found.
func (rf *exampleRequestFinder) findRequest(clientPod *manifests.Pod, wantAllowed bool) *exampleRequest {
	target := rf.mesh.Target(rf.service)
	target.TCP = isTCPPort(rf.service, rf.port)
	rules, err := istio.Compile(rf.mesh.Policies, *target)
	if err != nil {
		return nil // invalid policies are reported elsewhere
	}
	chain, err := rules.Chain()
	if err != nil {
		return nil //nolint:nilerr // also reported elsewhere
	}
	path := rf.pathMatchingRoute()
	tries := []query.Query{{Method: http.MethodGet, Path: path}, {Method: http.MethodPost, Path: path}}
	own := slices.DeleteFunc(slices.Clone(rf.mesh.Policies), func(p istio.Policy) bool {
		return !target.IsSelectedBy(p.Namespace, p.Spec)
	})
	if found, err := witness.Generate(own,
		witness.Options{
			Settings:        *rf.mesh.Target(rf.service),
			RequestTemplate: tries[0],
			MaxRequests:     maxExampleCandidates,
		}); err == nil {
		tries = append(tries, found.Queries...)
	}
	defaultPod, _ := findClientPod(rf.mesh, "")
	for _, q := range tries {
		if !isCurlFriendly(&q, len(rf.mesh.JWTRules(rf.service)) > 0) {
			continue
		}
		q.Claims = withKnownIssuer(q.Claims, rf.mesh.JWTRules(rf.service))
		q.ClientIdentity = clientPod.ServiceAccount.Principal()
		q.SourceIP = clientPod.IP
		q.RemoteIP = clientPod.IP
		q.IsTCPConnection = target.TCP
		q.Scheme = "http"
		q.Host = hostHeader(rf.name, rf.service, rf.port)
		q.Port = rf.port
		q.DestinationIP = rf.service.VIP
		r, err := q.ToAuthzRequest(pathnorm.Base)
		if err != nil {
			continue
		}
		passes := true
		for _, f := range chain {
			passes = passes && (f.Enforced == nil || f.Enforced.Decide(r).Allowed)
		}
		if passes == wantAllowed {
			return &exampleRequest{Query: q, client: clientPod, hasClientIdentityHeader: clientPod != defaultPod}
		}
	}
	return nil
}

// withKnownIssuer returns claims with an issuer that one of rules accepts. A
// policy may match any issuer, but the waypoint rejects an unknown one first.
func withKnownIssuer(claims map[string]any, rules []*securityv1.JWTRule) map[string]any {
	accepts := func(r *securityv1.JWTRule) bool { return claims["iss"] == r.GetIssuer() }
	if claims == nil || len(rules) == 0 || slices.ContainsFunc(rules, accepts) {
		return claims
	}
	claims = maps.Clone(claims)
	claims["iss"] = rules[0].GetIssuer()
	return claims
}

// isCurlFriendly reports whether q is a request that a user would plausibly
// type and that curl sends unchanged. A request with JWT claims qualifies only
// if hasJWTRules is true.
func isCurlFriendly(q *query.Query, hasJWTRules bool) bool {
	plain := q.Path != "" && !strings.ContainsAny(q.Path, "%\\#") && !strings.Contains(q.Path, "//") &&
		!strings.Contains(q.Path, "/.")
	return plain && q.Method != "" && strings.ToUpper(q.Method) == q.Method && q.Method != http.MethodHead &&
		q.Method != http.MethodConnect &&
		q.Metadata == nil && q.ServerName == "" && (q.Claims == nil || hasJWTRules)
}

// pathMatchingRoute returns a request path that one of the Service's routes
// matches. It returns "/hello" if the Service has no suitable route.
func (rf *exampleRequestFinder) pathMatchingRoute() string {
	for _, g := range rf.mesh.RouteGroups(rf.service, rf.port) {
		for _, r := range g.Rules {
			m := r.Match
			if r.Action.GetFault() == nil && m.GetMethod() == nil && m.GetUri().GetRegex() == "" &&
				len(m.GetHeaders())+len(m.GetQueryParams()) == 0 {
				path := cmp.Or(m.GetUri().GetExact(), m.GetUri().GetPrefix())
				if path != "" && m.GetUri().GetPrefix() != "/" {
					return path
				}
				return "/hello"
			}
		}
	}
	return "/hello"
}
