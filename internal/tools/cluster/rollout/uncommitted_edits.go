package rollout

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// This file finds the policies that name a waypoint in the cluster, but not in their
// manifests. Their next deployment opens or closes the Services that use the waypoint.

// An uncommittedEdit is the mention of a waypoint that a manifest lacks.
type uncommittedEdit struct {
	manifestEdit
	field string // of the spec
	risk  string
}

// An unreadManifest is the manifest of an edited policy that could not be read.
type unreadManifest struct {
	what string // that was not checked
	err  error
}

// findUncommittedEdits compares the policies and extensions that name the waypoint w,
// whose pods have the given principal, with their manifests.
func (sn *Snapshot) findUncommittedEdits(
	w waypointRef, principal string,
) (edits []uncommittedEdit, unknown []unreadManifest) {
	for _, o := range sn.allPolicies() {
		if o.knownManager() == "" || o.Kind == "Telemetry" || o.isDryRun() {
			continue
		}
		m := mentionOf(&o, w, principal)
		if m.count(&o) == 0 {
			continue
		}
		name := describeObjectFrom(w.namespace, &o)
		finding, err := sn.compareWithManifest(&o, m)
		if err != nil {
			unknown = append(unknown, unreadManifest{fmt.Sprintf("whether the manifest of %s names waypoint %s", name, w), err})
		} else if finding != "" {
			risk := fmt.Sprintf("%s %s, and it is managed by %s, whose next sync would undo that", name, finding, o.manager())
			edits = append(edits, uncommittedEdit{m.edit, m.field, risk})
		}
	}
	return edits, unknown
}

// A mention is the way in which a policy or an extension can name a waypoint.
type mention struct {
	description string
	field       string // of the spec
	count       func(*kubeObject) int
	edit        manifestEdit // that adds it
}

// mentionOf returns how o can name the waypoint w: as a target or, if o is a policy for
// pods, by its principal.
func mentionOf(o *kubeObject, w waypointRef, principal string) mention {
	if len(o.targetRefs()) > 0 {
		m := mention{
			description: "targets waypoint " + w.String(),
			field:       "targetRefs",
			count: func(p *kubeObject) int {
				if o.namespace() == w.namespace && p.targetsGateway(w.name) {
					return 1
				}
				return 0
			},
			edit: targetEdit(o, w),
		}
		if o.Spec.TargetRef != nil {
			m.field = "targetRef"
		}
		return m
	}
	identity, _ := istioname.ParsePrincipal(principal)
	return mention{
		description: "names the principal of waypoint " + w.String(),
		field:       "rules",
		count: func(p *kubeObject) int {
			// A policy may use an alias of the trust domain, or the field serviceAccounts.
			rules := encodeJSON(p.spec["rules"])
			return strings.Count(rules, identity.Path()+`"`) +
				strings.Count(rules, `"`+identity.Namespace+"/"+identity.ServiceAccount+`"`)
		},
		edit: manifestEdit{object: o, action: "add the principal " + principal + " to the same rules"},
	}
}

// compareWithManifest returns a predicate that says why the manifest of o seems to lack
// the mention m, which o has. It returns "" if nothing suggests that.
func (sn *Snapshot) compareWithManifest(o *kubeObject, m mention) (string, error) {
	manifest, err := sn.deployedManifest(o)
	path := []string{"spec", m.field}
	switch {
	case manifest != nil && m.count(newKubeObject(manifest)) >= m.count(o):
		return "", nil
	case o.isWrittenWithRecord(path): // a mutating webhook adds m to each deployment
		return "", nil
	case manifest != nil:
		return m.description + " only in the cluster", nil
	// Without the manifest, an edit shows only in that the tool no longer owns the field.
	case len(o.Metadata.ManagedFields) == 0, o.isOwnedByInstaller(path):
		return "", nil
	case o.isAppliedServerSide() && len(o.ownersOf(path)) > 0: // a webhook's field has no owner
		return m.description + ", but that field was edited in the cluster", nil
	}
	// Other tools do not regain a field when their manifest catches up with it.
	return "", err
}

// checkUncommittedEdits checks that the next deployment keeps the policies that the
// waypoint's traffic depends on.
func (c *policyChecker) checkUncommittedEdits() {
	if len(c.destinations) == 0 {
		return
	}
	r, w := c.report, c.report.waypoint()
	edits, unknown := c.cluster.findUncommittedEdits(w, c.set.WaypointPrincipal(w.object()))
	for _, e := range edits {
		hint := "To keep it, " + e.advice(w.namespace) + ". " + c.cluster.labelsToCommit(w)
		r.addCheck("policy", Failed, e.risk, strings.TrimSpace(hint))
	}
	for _, u := range unknown {
		r.addNotChecked("policy", u.what, u.err)
	}
}
