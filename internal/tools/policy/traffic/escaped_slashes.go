package traffic

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// At gowaypoint, a wildcard admits a name with an escaped slash only for a listed Service. For
// another one, a rule must spell the name. Allowing the decoded path would open other operations.

const keepSlashesAdvice = "if the backend keeps %2F inside a segment, list the Service in " +
	proxysetting.KeepEscapedSlashes + " and run this command again"

// keepsSlashes reports whether k has an escaped slash that can satisfy a wildcard.
func (pg *PolicyGenerator) keepsSlashes(k requestKey) bool {
	return pathnorm.HasEscapedSlash(k.path) && pg.keepsSlashesAt(k.destination)
}

func (pg *PolicyGenerator) keepsSlashesAt(to policyTarget) bool {
	if to.usesSelector {
		return true // a sidecar or a gateway runs Envoy
	}
	if pg.Mesh == nil {
		return false
	}
	s := pg.Mesh.Service(to.Object)
	if s == nil || s.Waypoint == nil {
		return false
	}
	waypoint := pg.Mesh.WaypointRuntimeFor(*s.Waypoint, s.Object)
	return waypoint.KeepsEscapedSlashes("")
}

// mustSpell reports whether no wildcard can replace segment, a part of the path of k.
func (pg *PolicyGenerator) mustSpell(k requestKey, segment string) bool {
	return pathnorm.HasEscapedSlash(segment) && !pg.keepsSlashesAt(k.destination)
}

// SpelledNameWarnings returns a sentence for each of policies that spells so many names with an
// escaped slash that it would otherwise have a wildcard.
func (pg *PolicyGenerator) SpelledNameWarnings(policies []GeneratedPolicy) (warnings []string) {
	for _, p := range policies {
		spelled := map[string]bool{}
		for _, rule := range p.Rules {
			for _, op := range rule.Operations {
				for _, path := range op.Paths {
					if pathnorm.HasEscapedSlash(path) {
						spelled[path] = true
					}
				}
			}
		}
		if len(spelled) > maxSegmentValues && !pg.keepsSlashesAt(policyTarget{p.Service, p.UsesWorkloadSelector}) {
			warnings = append(warnings, fmt.Sprintf("the policy for %q spells %d paths with an escaped slash, and denies other names; %s.",
				p.ProtectedResourceName, len(spelled), keepSlashesAdvice))
		}
	}
	return warnings
}
