package conformance

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A matrix plans the requests for the matrix's Services.
//
// Its stored decisions hold in a reference mesh, which has the newest Istio,
// default settings and no other policies. The evaluator only tells whether the
// user's mesh changes a decision, so a bug that it shares with a proxy does not
// go unnoticed.
type matrix struct {
	cases     []matrixCase
	keys      *matrixKeys
	reference *manifest.Set
}

const referenceNamespace = "reference"

func newMatrix(namespace string) *matrix {
	file := manifest.SourceFile{Name: "matrix.yaml", Data: []byte(GenerateManifests(referenceNamespace, "waypoint"))}
	return &matrix{
		cases:     matrixCases(namespace),
		keys:      newMatrixKeys(),
		reference: must(manifest.Read([]manifest.SourceFile{file}, manifest.Options{})),
	}
}

// matrixCaseFor returns the case of a Service, or nil if it is not the matrix's.
func (p *TestRequestPlan) matrixCaseFor(service string) *matrixCase {
	namespace, _, _ := strings.Cut(p.WaypointGatewayName, "/")
	name, ok := strings.CutPrefix(service, "Service/"+namespace+"/"+GeneratedResourceNamePrefix)
	if !ok {
		return nil
	}
	if p.matrix == nil {
		p.matrix = newMatrix(namespace)
	}
	if i := slices.IndexFunc(p.matrix.cases, func(c matrixCase) bool { return c.Name == name }); i >= 0 {
		return &p.matrix.cases[i]
	}
	return nil
}

// addMissingFeatures lists the cases that the installed matrix lacks. services are
// the names of the installed Services.
func (p *TestRequestPlan) addMissingFeatures(services []string) {
	namespace, _, _ := strings.Cut(p.WaypointGatewayName, "/")
	for _, c := range p.matrix.cases {
		name := "Service/" + namespace + "/" + GeneratedResourceNamePrefix + c.Name
		if slices.Contains(services, name) {
			continue
		}
		omitted := OmittedRequests{Service: name, Reason: "this part of the matrix is not installed"}
		if c.Since != "" {
			omitted.Reason += "; it requires Istio " + c.Since
		}
		p.OmittedRequests = append(p.OmittedRequests, omitted)
	}
}

// needsNewerIstio reports whether the mesh's Istio release has no case of the
// matrix's feature, so that no waypoint could show it.
func (p *TestRequestPlan) needsNewerIstio(feature string) bool {
	if p.matrix == nil {
		return false
	}
	hasCases := false
	for i := range p.matrix.cases {
		c := &p.matrix.cases[i]
		if c.Feature != feature {
			continue
		}
		if !predates(p.version, c.Since) && !predates(p.version, c.FixedIn) {
			return false
		}
		hasCases = true
	}
	return hasCases
}

// addMatrixService adds the stored requests of c.
func (p *TestRequestPlan) addMatrixService(rp *serviceRequestPlanner, target *manifest.Target, c *matrixCase) error {
	switch {
	case predates(rp.opts.Version, c.FixedIn):
		p.addOmittedRequests(rp.serviceName, "its decisions require Istio "+c.FixedIn, 0)
		return nil
	case c.NeedsSourceIP && rp.opts.SourceIPIsGuess:
		p.addOmittedRequests(rp.serviceName, "its decisions depend on your IP address; pass it with --from", 0)
		return nil
	}
	reference := must(p.matrix.reference.ResolveTarget(manifest.TargetOptions{
		TargetName: "Service/" + referenceNamespace + "/" + rp.service.Name,
		TCP:        isTCPPort(c.Base.Port),
	}))
	policies := p.matrix.reference.PoliciesFor(&reference.Target)
	chain := must(must(istio.Compile(policies, reference.Target)).Chain())
	target.TCP = reference.TCP
	if err := rp.compile(target.Target); err != nil {
		return err
	}
	isForeign := func(name string) bool { return !strings.HasPrefix(name, GeneratedResourceNamePrefix) }
	otherPolicies := slices.ContainsFunc(rp.policies, func(p istio.Policy) bool {
		return isForeign(p.Name) && target.IsSelectedBy(p.Namespace, p.Spec)
	})
	otherIssuers := slices.ContainsFunc(rp.authentications, func(a *manifest.RequestAuthentication) bool {
		return isForeign(a.Name)
	})
	anyMethod := !slices.ContainsFunc(c.Policies, matrixPolicy.testsMethods)

	add := func(m matrixRequest, allowed bool, via transport) {
		r, ok := via.apply(p.matrix.request(rp, c, m), anyMethod)
		if !ok || !rp.opts.selects(rp.serviceName, r.Query.Port) {
			return
		}
		d, reason := rp.prepare(r)
		inReference := allowedInReference(chain, r.Query, rp.service.Namespace)
		// The evaluator does not model what the JWT filter does to a request.
		dependsOnJWTFilter := inReference != allowed && !m.Odd
		hasBadToken := r.token != "" && !allowed
		if (otherPolicies && dependsOnJWTFilter) || (otherIssuers && hasBadToken) {
			reason = "other policies of the waypoint may change the decision"
		}
		if reason != "" {
			p.addOmittedRequests(rp.serviceName, reason, 1)
			return
		}
		if d.ExpectAllowed == inReference && d.ExpectAllowed != allowed {
			d.ExpectAllowed = allowed
			d.ExpectedDecisionReason = "Istio specifies it for " + c.Feature
		}
		dependsOnRelease := c.FixedIn != "" || m.Method != strings.ToUpper(m.Method)
		if rp.opts.Version == unknownVersion && dependsOnRelease {
			d.ExpectedDecisionReason += " (older Istio releases differ; see --istio)"
		}
		d.Stored = d.ExpectAllowed == allowed
		d.MatchingAuthzPolicyName = "" // /tap cannot keep up with the matrix
		d.mayReject = m.Odd || m.Unread
		d.mustAuthenticate = !otherIssuers
		if !m.Odd || !d.ExpectAllowed {
			p.Requests = append(p.Requests, d.Request)
		}
	}
	// Allowed and denied requests alternate, so that a proxy fails if it applies
	// a decision to the next request on the connection.
	for i := range max(len(c.Allow), len(c.Deny)) {
		for side, list := range [][]matrixRequest{c.Allow, c.Deny} {
			allowed := side == 0
			for _, via := range transports() {
				// Only the first HTTP request is tried over every transport.
				usesTransport := i == 0 || via.Reused || reference.TCP
				if i < len(list) && usesTransport {
					add(list[i], allowed, via)
				}
			}
		}
	}
	return nil
}

// allowedInReference returns the evaluator's decision for q in the reference mesh.
func allowedInReference(chain authz.Chain, q query.Query, namespace string) bool {
	client, _ := istioname.ParsePrincipal(q.ClientIdentity)
	client.TrustDomain = "cluster.local"
	if client.Namespace == namespace {
		client.Namespace = referenceNamespace
	}
	q.ClientIdentity = client.String()
	q.SourceIP = netip.MustParseAddr("127.0.0.1")
	q.DestinationIP = netip.MustParseAddr("10.96.0.1")
	r, err := q.ToAuthzRequest(pathnorm.Base)
	return err == nil && chain.Decide(r).IfProviderAllows().Allowed
}

// request returns the request that m describes, without its decision.
func (x *matrix) request(rp *serviceRequestPlanner, c *matrixCase, m matrixRequest) Request {
	namespace := rp.service.Namespace
	if m.Elsewhere {
		namespace += "-other"
	}
	r := Request{Feature: c.Feature, wireFormat: m.wireFormat, mayReject: m.Odd}
	r.Query = query.Query{
		IsTCPConnection: isTCPPort(c.port(&m)),
		ClientIdentity:  rp.principal(namespace, m.account()),
		Method:          cmp.Or(m.Method, "GET"),
		Host:            cmp.Or(m.Host, c.Base.Host, "conformance.example"),
		Path:            cmp.Or(m.Path, c.Base.Path, "/"),
		Port:            c.port(&m),
		SourceIP:        rp.opts.SourceIP,
		DestinationIP:   rp.vip,
	}
	if m.Headers == nil {
		m.Headers = c.Base.Headers
	}
	if m.Claims != nil || c.Base.Claims != nil {
		r.token = x.keys.sign(m.Claims, m.Signature)
		r.signature = m.Signature
		if !m.Unread {
			r.Query.Claims = tokenClaims(m.Claims)
		}
		hasToken := func(text string) bool { return strings.Contains(text, "$TOKEN") }
		if !hasToken(m.Path) && !slices.ContainsFunc(m.Headers, hasToken) {
			m.Headers = append(slices.Clone(m.Headers), "authorization: Bearer $TOKEN")
		}
	}
	for _, line := range m.Headers {
		name, value, _ := strings.Cut(line, ": ")
		r.Query.Headers = append(r.Query.Headers, query.Header{Name: name, Value: value})
	}
	return r
}
