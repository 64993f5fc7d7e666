package conformance

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A candidateRequest is a generated test request that may be selected for
// sending. Its reasonKey is the same for all requests that are allowed or
// denied for the same reason.
type candidateRequest struct {
	Request
	reasonKey string
}

func (rp *serviceRequestPlanner) computeExpectedDecision(request Request) (d candidateRequest, skipReason string) {
	q := request.Query
	d.Request = request
	d.Service = rp.serviceName
	d.ServiceAddr = netip.AddrPortFrom(rp.vip, q.Port)
	d.Description = describeQuery(q) + d.describeForm()
	sum := sha256.Sum256([]byte(d.Service + "\x00" + q.ShellArgs() + d.describeForm()))
	const idBytes = 4 // short enough to type
	d.ID = hex.EncodeToString(sum[:idBytes])
	d.MatchingAuthzPolicyName = ""
	looksLikeHost := !d.Absolute && strings.HasPrefix(q.Path, "//")
	if d.Feature == "" && looksLikeHost && d.httpRequest().URL.RequestURI() != q.Path {
		return d, "the HTTP client would change their path"
	}
	// The policies also see the headers that the client and the waypoint add.
	for _, added := range []query.Header{
		{Name: TestRequestMarkerHeader, Value: d.ID},
		{Name: "x-request-id", Value: requestIDPrefix + d.ID},
		{Name: "x-forwarded-proto", Value: "http"},
		{Name: "content-length", Value: d.contentLength()},
	} {
		isSame := func(h query.Header) bool { return strings.EqualFold(h.Name, added.Name) }
		if !q.IsTCPConnection && added.Value != "" && !slices.ContainsFunc(q.Headers, isSame) {
			q.Headers = append(slices.Clip(q.Headers), added)
		}
	}
	r, err := q.ToAuthzRequest(rp.normalization)
	if err != nil && d.mayReject {
		d.ExpectedDecisionReason = "the path is invalid"
		return d, ""
	}
	if err != nil {
		return d, "the path is rejected before policies are evaluated"
	}
	x := rp.authzChain.ExplainTop(r, 1).IfProviderAllows()
	if x.Verdict.Custom != nil {
		return d, "an external authorization service makes the decision"
	}
	d.ExpectAllowed = x.Verdict.Allowed
	r.CheckReadings = true
	r.Rewrite = mesh.PrefixRewriteOf(rp.manifests.MeshRoutes(rp.service), q, r.Path)
	r.KeepEscapedSlashes = rp.waypoint.KeepsEscapedSlashes(q.Host)
	r.CheckCallerAddress = rp.waypoint.Distrusts(&q) // unless it is listed, the test's client is no gateway
	withReadings := rp.authzChain.Decide(r).IfProviderAllows()
	if withReadings.Custom != nil {
		return d, "an external authorization service may make the decision"
	}
	d.mayDeny = d.ExpectAllowed && !withReadings.Allowed
	d.policyMayDiffer = withReadings.Source != x.Verdict.Source
	d.ExpectedDecisionReason, d.Policy, d.reasonKey = describeDecision(&x)
	if q.IsTCPConnection {
		d.reasonKey = "TCP " + d.reasonKey
	}
	if s := x.Verdict.Source; s.Name != "" {
		d.MatchingAuthzPolicyName = s.Namespace + "/" + s.Name
	}
	return d, ""
}

// useRealAccount changes the client identity of the test request d from a
// made-up service account to one that exists in the cluster. The new account
// must be allowed or denied for the same reason as the old one. If there is no
// such account, it returns a reason to omit the request.
func (rp *serviceRequestPlanner) useRealAccount(
	d candidateRequest,
) (_ candidateRequest, skipReason string) {
	client, _ := istioname.ParsePrincipal(d.Query.ClientIdentity)
	if rp.opts.ServiceAccounts == nil ||
		slices.Contains(rp.opts.ServiceAccounts, client.Namespace+"/"+client.ServiceAccount) {
		return d, ""
	}
	var near, far []string
	for _, account := range rp.opts.ServiceAccounts {
		if strings.HasPrefix(account, client.Namespace+"/") {
			near = append(near, account)
		} else if !strings.Contains(account, "/"+GeneratedResourceNamePrefix) {
			far = append(far, account)
		}
	}
	// Among this many accounts, one is likely not named in any policy.
	const maxAccounts = 10
	for _, account := range slices.Concat(near[:min(maxAccounts, len(near))], far[:min(maxAccounts, len(far))]) {
		namespace, name, _ := strings.Cut(account, "/")
		r := d.Request
		id := istioname.Principal{TrustDomain: client.TrustDomain, Namespace: namespace, ServiceAccount: name}
		r.Query.ClientIdentity = id.String()
		other, skipReason := rp.computeExpectedDecision(r)
		isDecidedAlike := other.reasonKey == d.reasonKey && other.ExpectAllowed == d.ExpectAllowed
		if skipReason == "" && isDecidedAlike {
			return other, ""
		}
	}
	return d, "the client's service account does not exist in the cluster"
}

// describeQuery returns q in human-readable form. It omits the IP addresses,
// which are the same for all requests to a Service.
func describeQuery(q query.Query) string {
	q.SourceIP = netip.Addr{}
	q.RemoteIP = netip.Addr{}
	q.DestinationIP = netip.Addr{}
	return q.String()
}

// describeForm returns what the query does not show of r. It is empty for a plain
// request on a new connection.
func (r *Request) describeForm() (text string) {
	isPlainProtocol := r.Protocol == protocolHTTP1 || r.Protocol == protocolTCP
	for _, part := range []struct {
		applies bool
		text    string
	}{
		{r.signature != "", " (signature: " + r.signature + ")"},
		{r.Body != "", " with a " + r.Body + " body"},
		{r.Absolute, " with an absolute URL"},
		{r.Padded, " with many headers"},
		{r.Reused || !isPlainProtocol, " over " + r.describe()},
	} {
		if part.applies {
			text += part.text
		}
	}
	return text
}

// describeDecision explains the decision in x. It returns the reason as a
// sentence, the name of the matching or closest rule, and a key that is equal
// for requests that are decided for the same reason.
func describeDecision(x *authz.ChainExplanation) (reason, policy, key string) {
	v := &x.Verdict
	if v.Policy != "" {
		name := reasontext.RuleName(v.Policy, v.Source)
		return name + " matches", name, v.Policy
	}
	if v.Allowed {
		return "no policy denies it", "", ""
	}
	// No rule of an ALLOW stage matched.
	set := x.Stages[v.Stage].Enforced
	if set.Nearest < 0 {
		return "no ALLOW policy matches", "", ""
	}
	n := &set.Policies[set.Nearest]
	name := reasontext.RuleName(n.Policy, n.Source)
	var asked []string
	key = "not " + n.Policy
	for _, r := range n.Reasons {
		asked = append(asked, reasontext.AttributeName(r.Attribute))
		key += " " + r.Attribute
	}
	slices.Sort(asked)
	asked = slices.DeleteFunc(slices.Compact(asked), func(s string) bool { return s == "" })
	return fmt.Sprintf("no ALLOW policy matches; the closest rule, %s, requires a different %s", name,
		cmp.Or(strings.Join(asked, ", "), "request")), name, key
}

// selectRequests returns at most limit of the candidate requests, in their
// original order. It groups the requests by the reason for their expected
// decision, and selects the first request of each group, then the second of
// each group, and so on.
func selectRequests(all []candidateRequest, limit int) []candidateRequest {
	round := make([]int, len(all))
	seen := map[string]int{}
	order := make([]int, len(all))
	for i, d := range all {
		round[i] = seen[d.reasonKey]
		order[i] = i
		seen[d.reasonKey]++
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(round[a], round[b]) })
	order = order[:min(limit, len(order))]
	slices.Sort(order)
	out := make([]candidateRequest, 0, len(order))
	for _, i := range order {
		out = append(out, all[i])
	}
	return out
}
