package authzcmd

import (
	"fmt"
	"io"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// A policyEnforcementReport lists the proxies that enforce a policy, and the
// policy's likely misconfigurations.
type policyEnforcementReport struct {
	Namespace        string           `json:"namespace"`
	Name             string           `json:"name"`
	File             string           `json:"file,omitempty"`
	Line             int              `json:"line,omitempty"`
	EnforcingProxies []enforcingProxy `json:"by"` // empty if the policy is not enforced
	// OmittedProxyCount is the number of proxies left out of EnforcingProxies.
	// A policy in a large mesh can have thousands.
	OmittedProxyCount int `json:"more,omitempty"`
	// MissingResources names the resources that determine where the policy is
	// enforced but are not in the input.
	MissingResources  []string                 `json:"unknown,omitempty"`
	Misconfigurations []policyMisconfiguration `json:"traps,omitempty"`
}

type enforcingProxy struct {
	Kind string `json:"kind"` // waypoint, ztunnel, sidecar or gateway
	// Name is the name of the gateway, or of the workload that the ztunnel or
	// sidecar serves.
	Name                  string `json:"name"`
	ProtectedResourceName string `json:"guards"`
	SeesHTTPAttributes    bool   `json:"http"`
}

type policyMisconfiguration struct {
	ID    string `json:"id"`
	Field string `json:"field,omitempty"`
	Line  int    `json:"line,omitempty"`
	Text  string `json:"text"`
	Fix   string `json:"fix,omitempty"`
}

// findEnforcers returns, for each policy in the input, the proxies that enforce
// it.
func (ac *proxyAuthzConfig) findEnforcers() []policyEnforcementReport {
	var out []policyEnforcementReport
	for i, e := range lint.Enforcements(ac.manifests) {
		p := &ac.manifests.Policies[i]
		place := p.FieldLocation("")
		one := policyEnforcementReport{
			Namespace:        p.Namespace,
			Name:             p.Name,
			File:             place.File,
			Line:             place.Line,
			EnforcingProxies: []enforcingProxy{},
		}
		for _, by := range e.By[:min(len(e.By), maxListedEnforcingProxies)] {
			one.EnforcingProxies = append(one.EnforcingProxies,
				enforcingProxy{by.Enforcer.String(), by.Name.String(), by.Guards.String(), by.L7})
		}
		one.OmittedProxyCount = max(len(e.By)-maxListedEnforcingProxies, 0)
		for _, o := range e.Unknown {
			one.MissingResources = append(one.MissingResources, describeMissingResource(o))
		}
		for _, t := range e.Traps {
			one.Misconfigurations = append(one.Misconfigurations,
				policyMisconfiguration{t.ID, t.Field, place.Line, t.Text, t.Fix})
		}
		out = append(out, one)
	}
	return out
}

// setMisconfigurationLineNumbers sets the line number of each likely
// misconfiguration in e to the manifest line of the policy field that causes
// it.
func (e *policyEnforcementReport) setMisconfigurationLineNumbers(set *manifest.Set) {
	for i := range e.Misconfigurations {
		if t := &e.Misconfigurations[i]; t.Field != "" {
			t.Line = set.Policy(e.Namespace, e.Name).FieldLocation("spec." + t.Field).Line
		}
	}
}

// maxListedEnforcingProxies limits the number of proxies listed for one policy,
// such as a mesh-wide policy.
const maxListedEnforcingProxies = 100

// describeMissingResource returns the name to use for o in a message about
// resources that the manifests lack. If o has no name, the result is "the
// workloads of namespace X". If o has no namespace either, it is "the workloads
// of the mesh".
func describeMissingResource(o istio.Object) string {
	switch {
	case o.Name == "" && o.Namespace == "":
		return "the workloads of the mesh"
	case o.Name == "":
		return "the workloads of namespace " + o.Namespace
	}
	return o.String()
}

// writeEnforcingProxies prints the proxies that enforce each policy. It omits
// policies that are unrelated to the request's destination, unless they are
// probably misconfigured.
func writeEnforcingProxies(w io.Writer, r *checkResult, set *manifest.Set) {
	others := map[string]bool{}
	for _, n := range r.UnappliedPolicies {
		if isOtherTarget(n.Reason) {
			others[n.Namespace+"/"+n.Name] = true
		}
	}
	withPitfalls := 0
	title := "\nWhere each policy is enforced\n"
	unknown := unresolvedPolicyGroups{}
	for i := range r.Enforcement {
		e := &r.Enforcement[i]
		if other := others[e.Namespace+"/"+e.Name]; (other && len(e.Misconfigurations) == 0) || unknown.add(e) {
			continue
		} else if other {
			withPitfalls++
			if withPitfalls > 4*maxListedItems {
				continue
			}
		}
		fmt.Fprintf(w, "%s  %s/%s (%s): %s\n", title, e.Namespace, e.Name,
			manifest.SourceLocation{File: e.File, Line: e.Line},
			e.describeEnforcingProxies())
		title = ""
		e.setMisconfigurationLineNumbers(set)
		for _, t := range e.Misconfigurations {
			fmt.Fprintf(w, "    ! %s", t.Text)
			if t.Field != "" {
				fmt.Fprintf(w, "   [%s, line %d]", t.Field, t.Line)
			}
			fmt.Fprintln(w)
			if t.Fix != "" {
				fmt.Fprintf(w, "      %s\n", t.Fix)
			}
		}
	}
	if more := withPitfalls - 4*maxListedItems; more > 0 {
		fmt.Fprintf(w,
			"  %s problems; run \"waypoint authz lint\" to see them\n",
			plural.Count(more, "more policy for another target has", "more policies for other targets have"))
	}
	unknown.print(w, title)
}

// unresolvedPolicyGroups collects the policies for which the manifests are too
// incomplete to show which proxies enforce them. The policies are grouped by
// the missing resource, so that one message can cover all policies with the
// same cause.
type unresolvedPolicyGroups struct {
	missing  []string
	policies map[string][]string
}

// add adds the policy in e to g if no enforcing proxy was found for it and some
// relevant resources are missing from the manifests. It returns true if it
// added the policy. A policy with misconfiguration warnings is never added,
// because it needs an individual report.
func (g *unresolvedPolicyGroups) add(e *policyEnforcementReport) bool {
	if len(e.EnforcingProxies) > 0 || len(e.Misconfigurations) > 0 || len(e.MissingResources) == 0 {
		return false
	}
	if g.policies == nil {
		g.policies = map[string][]string{}
	}
	cause := e.describeEnforcingProxies()
	if g.policies[cause] == nil {
		g.missing = append(g.missing, cause)
	}
	g.policies[cause] = append(g.policies[cause], e.Namespace+"/"+e.Name)
	return true
}

// print prints one line for each resource that is missing from the manifests.
// Each line names a few of the policies whose enforcing proxies cannot be
// determined without that resource.
func (g *unresolvedPolicyGroups) print(w io.Writer, title string) {
	for _, cause := range g.missing {
		names := g.policies[cause]
		if more := len(names) - maxListedItems; more > 1 {
			names = append(names[:maxListedItems:maxListedItems], fmt.Sprintf("and %d more", more))
		}
		fmt.Fprintf(w, "%s  %s: %s\n", title, strings.Join(names, ", "), cause)
		title = ""
	}
}

// maxListedItems is the number of items, such as policies or files, that a
// message names before it summarizes the rest. It is enough for the user to
// recognize the group.
const maxListedItems = 5

// describeEnforcingProxies returns a description of the proxies that enforce
// the policy, for the text output.
func (e *policyEnforcementReport) describeEnforcingProxies() string {
	var parts []string
	for _, by := range e.EnforcingProxies {
		text := by.Kind + " of " + by.Name
		if by.Kind == "waypoint" || by.Kind == "gateway" {
			text = by.Kind + " " + strings.TrimPrefix(by.Name, "Gateway ")
		}
		if by.ProtectedResourceName != by.Name {
			text += " for " + by.ProtectedResourceName
		}
		if !by.SeesHTTPAttributes {
			text += " (without HTTP attributes)"
		}
		parts = append(parts, text)
	}
	if more := len(parts) + e.OmittedProxyCount - 4*maxListedItems; more > 1 {
		parts = append(parts[:4*maxListedItems], fmt.Sprintf("%d more", more))
	}
	switch {
	case len(parts) > 0 && len(e.MissingResources) > 0:
		return strings.Join(parts, "; ") + "; this list may be incomplete because the input does not include " + strings.Join(e.MissingResources, ", ")
	case len(parts) > 0:
		return strings.Join(parts, "; ")
	case len(e.MissingResources) > 0:
		return "unknown, because the input does not include " + strings.Join(e.MissingResources, ", ")
	}
	return "not enforced"
}
