package demo

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
)

// explainDecision describes which policy allowed or denied the request x, or
// why no ALLOW policy matched. It evaluates the request as the client sent it
// against the manifests' policies, using package authz. The actual decision was
// made by the waypoint.
func explainDecision(x *loggedRequest) string {
	mesh := x.activeMesh
	rules, err := istio.Compile(mesh.Policies, policyTarget(mesh, x.service))
	if err != nil {
		return err.Error()
	}
	chain, err := rules.Chain()
	if err != nil {
		return err.Error()
	}
	if len(chain) == 0 {
		return "no policy applies to " + x.service.Name
	}
	req, err := x.authzRequest()
	if err != nil {
		return err.Error()
	}
	var b strings.Builder
	for _, f := range chain {
		if f.Enforced != nil {
			d := f.Enforced.Explain(req)
			writeExplanation(&b, d)
			if !d.Decision.Allowed {
				break
			}
		}
		if f.Shadow != nil {
			if d := f.Shadow.Decide(req); d.Policy != "" {
				fmt.Fprintf(&b, "dry run: %s policy %s would match\n", f.Shadow.Action(), shortRuleName(d.Policy))
			}
		}
	}
	return b.String()
}

// policyTarget returns the target whose policies the waypoint evaluates for
// requests to s.
func policyTarget(m *manifests.Mesh, s *manifests.Service) istio.Target {
	return istio.Target{
		Gateway: istio.Object{Namespace: m.Waypoint.Namespace, Name: m.Waypoint.Name},
		Objects: []istio.Object{{Kind: "Service", Namespace: s.Namespace, Name: s.Name}},
	}
}

func writeExplanation(b *strings.Builder, x authz.Explanation) {
	d := x.Decision
	switch {
	case d.Policy != "" && d.Action == authz.Log:
		fmt.Fprintf(b, "audited by %s\n", shortRuleName(d.Policy))
	case d.Policy != "" && d.Allowed:
		fmt.Fprintf(b, "allowed by %s\n", shortRuleName(d.Policy))
	case d.Policy != "":
		fmt.Fprintf(b, "denied by %s\n", shortRuleName(d.Policy))
	case !d.Allowed:
		b.WriteString("no ALLOW policy matches:\n")
		for _, p := range x.Policies {
			for _, f := range p.Reasons {
				fmt.Fprintf(b, "  %s: %s\n", shortRuleName(p.Policy), f)
			}
		}
	}
}

// shortRuleName shortens an RBAC rule name such as
// ns[default]-policy[allow-get]-rule[0] to "allow-get rule 0".
func shortRuleName(key string) string {
	src, ok := authz.ParseSource(key)
	if !ok {
		return key
	}
	return fmt.Sprintf("%s rule %d", src.Name, src.Rule)
}

// authzRequest converts x to a request that package authz can evaluate.
func (x *loggedRequest) authzRequest() (*authz.Request, error) {
	q := query.Query{
		ClientIdentity: x.clientPod.ServiceAccount.Principal(), Method: x.method, Scheme: "http",
		Host: x.host, Path: x.uri,
		Claims: x.jwtClaims, Port: x.port,
		DestinationIP: x.service.VIP, SourceIP: x.clientPod.IP, RemoteIP: x.clientPod.IP,
	}
	for name, values := range x.header {
		for _, v := range values {
			q.Headers = append(q.Headers, query.Header{Name: name, Value: v})
		}
	}
	return q.ToAuthzRequest(pathnorm.Base)
}
