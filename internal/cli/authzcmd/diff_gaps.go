package authzcmd

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/lint"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/policydiff"
)

// gaps describes the changes to the target of c whose effect c does not cover.
func (di *differ) gaps(c *comparison) (out []string) {
	if c.aliasOf != "" {
		return nil
	}
	if len(c.droppedHosts) > 0 {
		out = append(out,
			fmt.Sprintf("the policies of %s no longer apply to %q, and requests to those hosts were not compared: "+
				"check that they are unreachable or covered by another ServiceEntry", c.target, c.droppedHosts))
	}
	for _, port := range policydiff.RedeclaredPorts(di.parseTarget(c.target), di.sets[0], di.sets[1]) {
		out = append(out,
			fmt.Sprintf("port %d of %s changes between TCP and HTTP, and connections that do not use HTTP were not compared: they usually fail on an HTTP port",
				port, c.target))
	}
	return out
}

// findGaps records the edits to other resources that no comparison in found covers.
func (di *differ) findGaps(found []*serviceChanges) {
	var sides [2]policydiff.PolicyRevision
	for i, set := range di.sets {
		sides[i] = policydiff.PolicyRevision{
			Manifests:   set,
			PathOptions: di.normalization[i],
			Options:     di.proxyPathOptions("", di.TCP),
		}
	}
	o := policydiff.GapOptions{FoundChanges: hasDecisionChanges(found)}
	if di.TargetName != "" {
		o.Target = di.parseTarget(di.TargetName)
	}
	gaps := policydiff.FindGaps(sides[0], sides[1], o)
	for _, message := range gaps.Incomplete {
		di.unknownMessages = append(di.unknownMessages, lint.EscapeControlChars(message))
	}
	di.changedSettings = gaps.Settings
}

// describeSettings returns one line that names di.changedSettings, or nothing if there
// are none.
func (di *differ) describeSettings() []string {
	if len(di.changedSettings) == 0 {
		return nil
	}
	return []string{"these settings changed, and may have effects that were not compared: " + di.listNames(di.changedSettings)}
}

// trustDomainGaps describes the policies that name a trust domain that the new
// input gives up. A comparison uses the same identity on both sides, but every
// client's identity changes.
func (di *differ) trustDomainGaps() (out []string) {
	old, domains := di.sets[0].TrustDomains()[0], di.sets[1].TrustDomains()
	// In a policy, cluster.local stands for the mesh's trust domain.
	if old == "cluster.local" || slices.Contains(domains, old) || len(di.TrustDomains) > 0 {
		return nil
	}
	for i := range di.sets[1].Policies {
		if p := &di.sets[1].Policies[i]; strings.Contains(p.Spec.String(), `"`+old+"/") {
			out = append(out,
				lint.EscapeControlChars(fmt.Sprintf("the trust domain changes to %s, "+
					"but %s/%s still names %s, which no longer matches any client: add it to trustDomainAliases",
					domains[0], p.Namespace, p.Name, old)))
		}
	}
	return out
}

// unreadableGaps describes the namespaces that the files change, but that the
// user may not read in full. An unseen policy could make any change matter.
func (di *differ) unreadableGaps() (out []string) {
	for _, namespace := range di.sets[1].NamespacesInFiles() {
		if slices.ContainsFunc(di.sets[1].Unreadable(namespace), func(u *manifest.Unknown) bool { return u.Name == "*" }) {
			out = append(out, di.describeUnreadable(namespace))
		}
	}
	return out
}

// describeUnreadable names all kinds that could not be read in namespace.
func (di *differ) describeUnreadable(namespace string) string {
	var kinds []string
	for _, u := range di.sets[1].Unreadable(namespace) {
		if u.Name == "*" {
			kinds = appendUnique(kinds, []string{u.Kind})
		}
	}
	return lint.EscapeControlChars(fmt.Sprintf("objects in namespace %s could not be read, and may affect the result: "+
		"use an account that may list its %s objects",
		namespace, strings.Join(kinds, ", ")))
}

// isUnchangedConflict reports whether o has conflicting definitions, and the inputs
// agree on everything that could change its decisions, whichever is deployed.
func (di *differ) isUnchangedConflict(o istio.Object) bool {
	return o.Kind != "Workload" && di.sets[1].ConflictError(o) != nil && di.sets[0].HasSameContent(di.sets[1])
}

// conflictError returns an error if o is a Service with conflicting definitions
// whose pods may have policies. A comparison would cover only the first one.
func (di *differ) conflictError(o istio.Object) error {
	for _, set := range di.sets {
		err := set.ConflictError(o)
		if err != nil && o.Kind != "Workload" && slices.ContainsFunc(set.Policies, func(p manifest.Policy) bool {
			return len(p.Spec.GetTargetRefs()) == 0 &&
				(p.Namespace == o.Namespace || p.Namespace == set.RootNamespace())
		}) {
			return err
		}
	}
	return nil
}
