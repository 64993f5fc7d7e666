package rollout

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// This file words the fixes for the unsafe changes of a plan.

// An identityChange is a change of the principal that a namespace's pods see.
type identityChange struct{ namespace, from, to string }

// addExemptions adds a fix for each Service and workload that stops the others of
// its account from being repaired.
func (c *comparison) addExemptions() {
	sn := c.cluster
	// Until the account uses the waypoint, its labels do not opt out.
	isInUse := slices.ContainsFunc(sn.accountsOf(c.waypoint), func(account string) bool {
		return sn.membersOf(c.waypoint, account).percent > 0
	})
	if !isInUse {
		return
	}
	for _, o := range sn.straysAmong(c.blocked, c.waypoint) {
		if exemption := sn.exemption(o); exemption != "" && c.repairs.joining[o.destination()] {
			addOnce(&c.Fixes, "to leave %s where it is, %s", o.destination(), exemption)
		}
	}
}

// addFix adds the fix for an unsafe transition.
func (c *comparison) addFix(t *transition) {
	d, from, to, after := t.destination, t.from, t.to, t.after
	switch {
	case to.waypoint == noWaypoint:
		addOnce(&c.Fixes, "move %s to another waypoint first, or delete the policies that need one, which allows what they deny", d)
	case to.deniedIdentity == "" && from.waypoint == noWaypoint:
		addOnce(&c.Fixes,
			"behind a waypoint, the pods see its identity instead of the client's: copy the rules about clients to a policy whose targetRefs name %s",
			verdict.PolicyTarget(d, to.waypoint.object()))
	case to.waypoint == from.waypoint && c.repairs.restored[d]:
		addOnce(&c.Fixes,
			"%s lacks policies of its previous waypoint: to restore them, use --force; to keep its access as it is, annotate %s with %s=%s",
			d, annotatedPart(d), movedAnnotation, movedForGood)
	case to.waypoint == from.waypoint:
		addOnce(&c.Fixes,
			"the policies that follow the moved traffic to waypoint %s would also apply to %s: name Services in their targetRefs instead of a Gateway; %s",
			to.waypoint, d, retargetCaution)
	case to.deniedIdentity == "" && from.deniedIdentity == "":
		addOnce(&c.Fixes,
			"give %s the same policies at waypoint %s as at %s: if only one has a policy, name its Services in the targetRefs instead of the Gateway; %s",
			d, to.waypoint, from.waypoint, retargetCaution)
	case from.waypoint == noWaypoint:
		c.addIdentityFix(nil, d, "", after.WaypointPrincipal(to.waypoint.object()))
	default:
		oldIdentity := after.WaypointPrincipal(from.waypoint.object())
		newIdentity := after.WaypointPrincipal(to.waypoint.object())
		c.addIdentityFix(c.cluster.in(d.Namespace), d, oldIdentity, newIdentity)
	}
}

// annotatedPart returns the words for the objects of d that hold its annotations.
func annotatedPart(d istio.Object) string {
	if d.Kind == "Workload" {
		return "its pods"
	}
	return "it"
}

// addIdentityFix adds the fix for pods of d that admit the principal from but not
// the principal to. Their namespace n may be nil.
func (c *comparison) addIdentityFix(n *Snapshot, d istio.Object, from, to string) {
	var patches []KubectlStep
	if n != nil {
		patches = n.mirrorIdentity(from, to)
	}
	if len(patches) == 0 {
		addOnce(&c.Fixes, "make the policies that select the pods of %s admit the principal %s for the same requests as today", d, to)
		return
	}
	key := identityChange{namespace: d.Namespace, from: from, to: to}
	if _, known := c.identityRisks[key]; !known {
		c.identityRisks[key] = c.cluster.riskOfAdvice(c.waypoint, patches, to)
	}
	if risk := c.identityRisks[key]; risk != "" {
		addOnce(&c.Fixes, "the pods of %s must treat the principal %s like %s, but that %s", d, to, from, risk)
		return
	}
	c.admissions = append(c.admissions, patches...)
	for _, patch := range patches {
		if patch.target.knownManager() == "" {
			addOnce(&c.Fixes, "%s", patch.ShellCommand(c.kubectl))
			continue
		}
		c.addManifestFix(manifestEdit{object: patch.target, action: "add the principal " + to + " beside " + from})
	}
}

// mirrorIdentity returns the steps that add the principal to beside every
// mention of the principal from in the policies for pods. They are printed
// rather than run, because they grant access.
func (sn *Snapshot) mirrorIdentity(from, to string) (steps []KubectlStep) {
	old, _ := istioname.ParsePrincipal(from)
	next, _ := istioname.ParsePrincipal(to)
	account := func(p istioname.Principal) string { return p.Namespace + "/" + p.ServiceAccount }
	changed := false
	var mirror func(v any) any
	mirror = func(v any) any {
		switch v := v.(type) {
		case jsonObject:
			for key, value := range v {
				v[key] = mirror(value)
			}
		case []any:
			for _, item := range v {
				text, _ := mirror(item).(string)
				added := ""
				// A policy may use an alias of the trust domain.
				if domain, ok := strings.CutSuffix(text, old.Path()); ok {
					added = domain + next.Path()
				} else if text == account(old) {
					added = account(next)
				}
				if added != "" && !slices.Contains(v, any(added)) {
					v = append(v, added)
					changed = true
				}
			}
			return v
		}
		return v
	}
	for i := range sn.policies {
		p := &sn.policies[i]
		changed = false
		if rules := mirror(lookupPath(p.decode(), "spec", "rules")); changed && len(p.targetRefs()) == 0 {
			steps = append(steps, patchStep(p, jsonObject{"spec": jsonObject{"rules": rules}}))
		}
	}
	return steps
}
