package conformance

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
)

// Options configures [NewPlan].
type Options struct {
	// Gateway is the waypoint's Gateway, as <namespace>/<name>.
	Gateway string
	// Services lists the Services to test, as Service/<namespace>/<name> with an
	// optional :<port>. If empty, all Services that use the waypoint and have a
	// policy are tested.
	Services []string
	// Version is the release of istiod, or zero if that is unknown. The decisions of
	// the newest release are then expected.
	Version istio.Version
	// OnlyNamespace, if not empty, leaves out a shared waypoint's other namespaces.
	OnlyNamespace string
	// SourceIP is the client address that the waypoint sees.
	SourceIP netip.Addr
	// SourceIPIsGuess leaves out the matrix's tests of that address.
	SourceIPIsGuess bool

	// ProbeServices, Paths and SendAllRequests select the requests that may be
	// sent. All other requests are omitted, because an application could act on
	// them.
	//
	// ProbeServices lists the Services that may receive any request. Paths
	// lists the paths that may be requested from the other Services. In both
	// lists, a trailing * matches a prefix. SendAllRequests permits all
	// requests.
	ProbeServices, Paths []string
	SendAllRequests      bool

	// ServiceAccounts lists the service accounts that exist, as
	// <namespace>/<name>. If nil, any client identity is assumed to be
	// available.
	ServiceAccounts []string

	// MaxRequests is the maximum number of requests per Service. Zero means
	// [DefaultRequestsPerService]. It does not apply to the matrix.
	MaxRequests int
	// OnlyRequestID, if not empty, restricts the plan to the request with this
	// ID.
	OnlyRequestID string
}

// unknownVersion is the value of [Options.Version] if the release is not known.
const unknownVersion = istio.Newest

// selects reports whether o.Services includes a port of service. Port 0 means any.
func (o *Options) selects(service string, port uint16) bool {
	return len(o.Services) == 0 || slices.ContainsFunc(o.Services, func(s string) bool {
		name, only, _ := strings.Cut(s, ":")
		includesPort := only == "" || port == 0 || only == fmt.Sprint(port)
		return name == service && includesPort
	})
}

// includes reports whether the Service with the given name is to be checked.
func (o *Options) includes(service string) bool {
	inNamespace := o.OnlyNamespace == "" || strings.Contains(service, "/"+o.OnlyNamespace+"/")
	return inNamespace && o.selects(service, 0)
}

// gateway returns the waypoint's Gateway.
func (o *Options) gateway() istio.Object {
	namespace, name, _ := strings.Cut(o.Gateway, "/")
	return manifest.GatewayObject(namespace, name)
}

// namespace returns the user's namespace.
func (o *Options) namespace() string { return cmp.Or(o.OnlyNamespace, o.gateway().Namespace) }

// ErrNothingToSend is returned by [NewPlan] if there is no policy to test.
var ErrNothingToSend = errors.New("found no Service that uses the waypoint and has a policy")

// DefaultRequestsPerService is the default maximum number of test requests per
// Service. Sending that many takes some seconds at the default rate. Requests
// that test different policy rules or conditions are selected first, so the
// requests beyond the limit would only repeat those tests.
const DefaultRequestsPerService = 200

const hbonePort = 15008

// maxGeneratedRequests is the maximum number of candidate requests that are
// generated before the most informative ones are selected.
const maxGeneratedRequests = 20_000

// A Request is an HTTP request to send, or a TCP connection to open, together
// with the expected decision.
type Request struct {
	ID            string         `json:"id"` // stable as long as the request is the same
	Service       string         `json:"service"`
	ServiceAddr   netip.AddrPort `json:"address"` // the Service address that the client dials
	Query         query.Query    `json:"-"`
	Description   string         `json:"request"` // Query in human-readable form
	ExpectAllowed bool           `json:"allowed"`
	// Policy names the policy and rule that decide the request. If no ALLOW
	// rule matches, it names the closest one. It is empty if there is no such
	// rule.
	Policy string `json:"policy,omitempty"`
	// MatchingAuthzPolicyName is the policy that matches the request, as
	// <namespace>/<name>. It is empty if none matches.
	MatchingAuthzPolicyName string `json:"decides,omitempty"`
	// ExpectedDecisionReason explains the expected decision in one sentence.
	ExpectedDecisionReason string `json:"why"`
	// Feature is what a request of the matrix tests. Stored is false if the
	// mesh's settings or other policies change the matrix's decision.
	Feature string `json:"feature,omitempty"`
	Stored  bool   `json:"stored,omitempty"`
	transport
	wireFormat

	token, signature string // a token of the matrix, and its kind of signature
	mayReject        bool   // a rejection is as good as a denial
	mayDeny          bool   // the policies deny another reading, or the client's own address
	policyMayDiffer  bool   // another policy decides if the waypoint checks those readings
	mustAuthenticate bool   // the request gives no reason for a 401
	harmsIfAllowed   bool   // the user has not permitted its method to reach an application
	isInspected      bool   // a proxy may look for TLS on the port of this connection
	lacksPods        bool   // the input shows that the Service of this connection has no pods
}

// An OmittedRequests describes requests to a Service that are not sent, and the
// reason.
type OmittedRequests struct {
	Service string `json:"service"`
	Reason  string `json:"why"`
	Count   int    `json:"requests"` // 0 if the whole Service is omitted
}

// A TestRequestPlan lists the requests to send to a waypoint and those that
// were omitted.
type TestRequestPlan struct {
	WaypointGatewayName string            `json:"gateway"`
	Requests            []Request         `json:"requests"`
	OmittedRequests     []OmittedRequests `json:"leftOut,omitempty"`

	version istio.Version // see Options.Version
	matrix  *matrix       // nil until it is needed
}

// NewPlan generates the test requests for the policies in set. The same input
// always yields the same plan.
func NewPlan(set *manifest.Set, o Options) (*TestRequestPlan, error) {
	o.MaxRequests = cmp.Or(o.MaxRequests, DefaultRequestsPerService)
	p := &TestRequestPlan{WaypointGatewayName: o.Gateway, version: o.Version}
	var tested []string
	for _, service := range set.CandidateTargets() {
		name := manifest.ObjectName(service)
		if service.Kind == "Gateway" || !o.includes(name) {
			continue
		}
		target, err := waypointTarget(set, name, o.Gateway, o.Version)
		if err != nil {
			return nil, err
		}
		if target == nil {
			continue
		}
		tested = append(tested, name)
		if err := p.addService(set, target, name, &o); err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	gateway := o.gateway()
	if tested == nil && set.GatewayByName(gateway.Namespace, gateway.Name) == nil {
		return nil, fmt.Errorf("the Gateway %s does not exist in the manifests, and no Service with a policy uses it",
			o.Gateway)
	}
	if tested == nil {
		return nil, fmt.Errorf("waypoint %s: %w", o.Gateway, ErrNothingToSend)
	}
	if len(o.Services) == 0 && slices.ContainsFunc(p.Requests, func(r Request) bool { return r.Feature != "" }) {
		p.addMissingFeatures(tested)
	}
	for _, s := range o.Services {
		if name, _, _ := strings.Cut(s, ":"); !slices.Contains(tested, name) {
			p.addOmittedRequests(name, "it does not exist, has no policy or does not use this waypoint", 0)
		}
	}
	if o.OnlyRequestID != "" {
		p.Requests = slices.DeleteFunc(p.Requests, func(r Request) bool { return r.ID != o.OnlyRequestID })
		p.OmittedRequests = nil
		if len(p.Requests) == 0 {
			return nil, fmt.Errorf("no request has the ID %s; IDs change when the policies or the --path, --probe or --send-all flags change", o.OnlyRequestID)
		}
	}
	return p, nil
}

// OmitUnsafeRequests omits the requests that are only safe if they are denied, for
// the Services whose loaded rules are known or suspected to be wrong.
func (p *TestRequestPlan) OmitUnsafeRequests(rules []RuleResult) {
	isWrong := map[string]bool{}
	for _, r := range rules {
		isWrong[r.Service] = isWrong[r.Service] || differs(r) || r.isSuspect
	}
	p.Requests = slices.DeleteFunc(p.Requests, func(r Request) bool {
		isUnsafe := r.harmsIfAllowed && isWrong[r.Service]
		if isUnsafe {
			p.addOmittedRequests(r.Service, "the waypoint's rules differ or are in doubt, and their method could change data in an application", 1)
		}
		return isUnsafe
	})
}

// waypointTarget returns the description that is needed to compile the policies
// that a waypoint enforces for a Service. name is the Service's name, and
// gateway is the waypoint's name.
//
// It returns nil if requests to the Service do not pass through that waypoint.
// If the manifests do not show which waypoint the Service uses, gateway is
// assumed.
func waypointTarget(set *manifest.Set, name, gateway string, version istio.Version) (*manifest.Target, error) {
	o := proxypath.Options{
		AssumeEnforced: true,
		TargetOptions:  manifest.TargetOptions{TargetName: name, Version: version},
		SkipNameCheck:  true,
	}
	if service, err := manifest.ParseObject(name); err == nil && isCanary(set, service, gateway) {
		o.Waypoint = gateway
	}
	plan, err := proxypath.FindPossiblePaths(set, o)
	if err != nil {
		o.Waypoint = gateway
		if plan, err = proxypath.FindPossiblePaths(set, o); err != nil {
			return nil, err
		}
	}
	for i := range plan.Paths {
		for k := range plan.Paths[i].Proxies {
			t := &plan.Paths[i].Proxies[k].Target
			if t.Workload != nil {
				continue // the pods' own proxy
			}
			if t.Gateway.Name == "" {
				t.Gateway.Namespace, t.Gateway.Name, _ = strings.Cut(gateway, "/")
			}
			if t.Gateway.Namespace+"/"+t.Gateway.Name == gateway {
				return t, nil
			}
		}
	}
	return nil, nil //nolint:nilnil // a nil target is a valid result
}

// isCanary reports whether gateway is the second of two waypoints between which
// service splits its traffic.
func isCanary(set *manifest.Set, service istio.Object, gateway string) bool {
	canary := set.CanaryWaypoint(service)
	return canary != nil && canary.Namespace+"/"+canary.Name == gateway && *canary != *set.Service(service).Waypoint
}

func (p *TestRequestPlan) addOmittedRequests(service, reason string, requests int) {
	for i := len(p.OmittedRequests) - 1; i >= 0 && p.OmittedRequests[i].Service == service; i-- {
		if l := &p.OmittedRequests[i]; l.Reason == reason {
			l.Count += requests
			return
		}
	}
	p.OmittedRequests = append(p.OmittedRequests, OmittedRequests{Service: service, Reason: reason, Count: requests})
}

// A serviceRequestPlanner generates the requests for one Service and computes
// the decisions that the waypoint should make.
type serviceRequestPlanner struct {
	manifests       *manifest.Set
	opts            *Options
	service         istio.Object
	serviceName     string // the Service, as Service/<namespace>/<name>
	vip             netip.Addr
	normalization   pathnorm.Options
	policies        []istio.Policy
	authentications []*manifest.RequestAuthentication
	trustDomains    []string
	waypoint        query.Waypoint
	authzChain      authz.Chain // compiled for the current protocol
}

func (p *TestRequestPlan) addService(set *manifest.Set, target *manifest.Target, name string, o *Options) error {
	if _, waypoint := set.FindServicePort(target.Object, hbonePort); waypoint {
		return nil // a waypoint's own Service
	}
	rp := &serviceRequestPlanner{
		manifests:       set,
		opts:            o,
		service:         target.Object,
		serviceName:     name,
		vip:             set.ServiceAddress(target.Object),
		trustDomains:    target.TrustDomains,
		waypoint:        set.WaypointRuntimeFor(target.Gateway, target.Object),
		policies:        set.PoliciesFor(&target.Target),
		authentications: set.AuthenticationsFor(target),
	}
	if !rp.vip.IsValid() {
		p.addOmittedRequests(name,
			"its manifest has no clusterIP; export it from the cluster with kubectl get -o yaml", 0)
		return nil
	}
	var err error
	if rp.normalization, err = set.PathOptions(); err != nil {
		return err
	}
	if c := p.matrixCaseFor(name); c != nil {
		return p.addMatrixService(rp, target, c)
	}
	if len(rp.policies) == 0 {
		p.addOmittedRequests(name, "no policy applies", 0)
		return nil
	}
	var http, tcp []uint16
	for _, port := range set.Ports(target.Object) {
		if !o.selects(name, port.Number) {
			continue
		}
		if port.HTTP {
			http = append(http, port.Number)
		} else {
			tcp = append(tcp, port.Number)
		}
	}
	policyTarget := target.Target
	policyTarget.TCP = false
	candidates, err := p.generateRequests(rp, policyTarget, http)
	if err != nil {
		return err
	}
	policyTarget.TCP = true
	connections, err := p.generateRequests(rp, policyTarget, tcp)
	if err != nil {
		return err
	}
	candidates = append(candidates, connections...)
	chosen := selectRequests(candidates, o.MaxRequests)
	if more := len(candidates) - len(chosen); more > 0 && o.OnlyRequestID == "" {
		p.addOmittedRequests(name, "they exceed --limit and repeat rules that other requests test", more)
	}
	for _, d := range chosen {
		p.Requests = append(p.Requests, d.Request)
	}
	return nil
}

// generateRequests derives test requests from the policies of one Service, for
// the given ports. The results are TCP connections if policyTarget.TCP is set,
// and HTTP requests otherwise. A generated request that cannot be sent is added
// to p.OmittedRequests instead.
func (p *TestRequestPlan) generateRequests(
	rp *serviceRequestPlanner, policyTarget istio.Target, ports []uint16,
) ([]candidateRequest, error) {
	if len(ports) == 0 {
		return nil, nil
	}
	if err := rp.compile(policyTarget); err != nil {
		return nil, err
	}
	// A request whose rule names no port goes to one that may receive it.
	probed := slices.IndexFunc(ports, rp.isProbed)
	found, err := witness.Generate(rp.policies, witness.Options{
		Settings:    policyTarget,
		PathOptions: rp.normalization,
		Ports:       ports,
		MaxRequests: maxGeneratedRequests,
		RequestTemplate: query.Query{
			ClientIdentity: rp.principal(rp.service.Namespace, "default"),
			Method:         "GET",
			Path:           rp.defaultPath(),
			Host:           rp.service.Name + "." + rp.service.Namespace,
			Port:           ports[max(probed, 0)],
			SourceIP:       rp.opts.SourceIP,
			RemoteIP:       rp.opts.SourceIP,
			DestinationIP:  rp.vip,
		},
	})
	if err != nil {
		return nil, err
	}
	var plain, allowed, denied []candidateRequest
	reasons := map[string]bool{}
	for _, q := range found.Queries {
		r, ok := rp.plainRequest(q)
		if !ok {
			continue
		}
		reason := rp.reasonNotToSendRequest(&r.Query)
		var d candidateRequest
		if reason == "" {
			d, reason = rp.prepare(r)
		}
		if reason != "" {
			p.addOmittedRequests(rp.serviceName, reason, 1)
			continue
		}
		plain = append(plain, d)
		switch {
		case reasons[d.reasonKey]:
		case d.ExpectAllowed:
			allowed = append(allowed, rp.otherForms(d.Request)...)
		default:
			denied = append(denied, rp.otherForms(d.Request)...)
		}
		reasons[d.reasonKey] = true
	}
	// On a reused connection, the denials follow an allowed request.
	var candidates []candidateRequest
	seen := map[string]bool{}
	for _, d := range slices.Concat(plain, allowed, denied) {
		if !seen[d.ID] {
			seen[d.ID] = true
			candidates = append(candidates, d)
		}
	}
	return candidates, nil
}

// compile sets rp.authzChain.
func (rp *serviceRequestPlanner) compile(target istio.Target) error {
	rules, err := istio.Compile(rp.policies, target)
	if err != nil {
		return rp.manifests.LocateErrors(err)
	}
	rp.authzChain, err = rules.Chain()
	return err
}

func (rp *serviceRequestPlanner) principal(namespace, account string) string {
	return istioname.Principal{TrustDomain: rp.trustDomains[0], Namespace: namespace, ServiceAccount: account}.String()
}

// prepare completes r with its expected decision and an existing client, or
// returns why r must not be sent. Every planned request passes through it.
func (rp *serviceRequestPlanner) prepare(r Request) (d candidateRequest, skipReason string) {
	q := &r.Query
	restricted := !rp.opts.SendAllRequests && !rp.isProbed(q.Port)
	switch {
	case restricted && q.IsTCPConnection:
		return d, "the connection would reach an application; permit it with --probe or --send-all"
	case restricted && !rp.isPermittedPath(q):
		return d, "they could have side effects in an application; permit them with --path, --probe or --send-all"
	}
	if q.IsTCPConnection {
		r.isInspected = rp.manifests.IsTLSPortNumber(q.Port)
		r.lacksPods = rp.manifests.LacksPods(rp.service)
	}
	r.harmsIfAllowed = restricted && !slices.Contains([]string{"GET", "HEAD", "OPTIONS", "POST"}, q.Method)
	if d, skipReason = rp.computeExpectedDecision(r); skipReason != "" {
		return d, skipReason
	}
	if d.harmsIfAllowed && d.ExpectAllowed {
		return d, "their method could change data in an application; permit them with --probe or --send-all"
	}
	return rp.useRealAccount(d)
}

// defaultPath returns the URL path for test requests whose policy rule does not
// specify one. It is the first entry of Options.Paths, the paths that the user
// permits testing, without a trailing "*". If that list is empty, it is "/".
func (rp *serviceRequestPlanner) defaultPath() string {
	if len(rp.opts.Paths) == 0 {
		return "/"
	}
	return strings.TrimSuffix(rp.opts.Paths[0], "*")
}

// reasonNotToSendRequest returns the reason why the test request q cannot be
// tested. It returns "" if it can.
func (rp *serviceRequestPlanner) reasonNotToSendRequest(q *query.Query) string {
	client, isServiceAccount := istioname.ParsePrincipal(q.ClientIdentity)
	hasInvalidHost := !q.IsTCPConnection && !h1.ValidAuthority(q.Host)
	hasInvalidPath := strings.ContainsFunc(q.Path, func(c rune) bool { return c <= ' ' || c > '~' })
	switch {
	case q.Claims != nil:
		return "they require a JWT"
	case !isServiceAccount:
		return "the client is not a service account"
	case !slices.Contains(rp.trustDomains, client.TrustDomain):
		return "the client belongs to another mesh"
	case q.SourceIP != rp.opts.SourceIP || q.RemoteIP != rp.opts.SourceIP:
		return "they require a different source IP"
	case q.DestinationIP != rp.vip:
		return "they require a different destination IP"
	case q.ServerName != "" || q.Metadata != nil:
		return "they require SNI or metadata from other filters"
	case slices.ContainsFunc(q.Headers, rp.isUncontrolled):
		return "they require a header that the connection or the JWT filter sets"
	case hasInvalidHost, hasInvalidPath:
		return "their host or path is not valid in HTTP"
	}
	return ""
}

// isProbed reports whether [Options.ProbeServices] includes a port of the Service.
func (rp *serviceRequestPlanner) isProbed(port uint16) bool {
	return slices.ContainsFunc(rp.opts.ProbeServices, func(p string) bool {
		if prefix, all := strings.CutSuffix(p, "*"); all {
			return strings.HasPrefix(rp.serviceName, prefix)
		}
		return p == rp.serviceName || p == fmt.Sprint(rp.serviceName, ":", port)
	})
}

// isPermittedPath reports whether [Options.Paths] includes the path of q.
func (rp *serviceRequestPlanner) isPermittedPath(q *query.Query) bool {
	return slices.ContainsFunc(rp.opts.Paths, func(allowed string) bool {
		// An application may interpret dot segments and escapes in its own way,
		// so only a plain path is certain to be within the permitted paths.
		asked, _, _ := strings.Cut(q.Path, "?")
		isClean := path.Clean(asked) == asked || path.Clean(asked)+"/" == asked
		if strings.ContainsAny(asked, `%\#`) || !isClean {
			return false
		}
		prefix, all := strings.CutSuffix(allowed, "*")
		return q.Path == allowed || (all && strings.HasPrefix(asked, prefix))
	})
}
