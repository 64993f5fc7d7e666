package authzcmd

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/policydiff"
)

// gaps describes the changes to the target of c whose effect c does not cover.
func (di *differ) gaps(c *comparison) (out []string) {
	if c.aliasOf != "" {
		return nil
	}
	if len(c.droppedHosts) > 0 {
		out = append(out, fmt.Sprintf("the policies of %s no longer apply to %q, and requests to those hosts were not compared: check that they are unreachable or covered by another ServiceEntry", c.target, c.droppedHosts))
	}
	for _, port := range policydiff.RedeclaredPorts(di.parseTarget(c.target), di.sets[0], di.sets[1]) {
		out = append(out, fmt.Sprintf("port %d of %s changes between TCP and HTTP, and connections that do not use HTTP were not compared: they usually fail on an HTTP port", port, c.target))
	}
	return out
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
