package lint

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// absentKind returns the kind of object whose absence, or whose lack of a label, f
// rests on. It returns "" if f rests on something that the input has.
func absentKind(f *Finding) string {
	if f.hasEvidence {
		return ""
	}
	switch f.RuleID {
	case findingid.SelectsNothing, findingid.NotInMesh:
		return manifest.KindWorkload
	case findingid.TargetMissing, findingid.TargetWithoutWaypoint:
		return "Service"
	case findingid.GatewayMissing, findingid.WaypointMissing:
		return "Gateway"
	case findingid.JWTWithoutAuthentication:
		return "RequestAuthentication"
	}
	return ""
}

// recordEvidence notes what the findings from index first on rest on. They report
// the pitfall t.
func (l *linter) recordEvidence(first int, t istio.Pitfall) {
	for i := first; i < len(l.findings); i++ {
		l.findings[i].hasEvidence = !t.FromAbsence
	}
}

// demoteAbsences makes notes of the findings that only a cluster can confirm. A chart,
// a patch or a command may add what the files lack.
func (l *linter) demoteAbsences() {
	for i := range l.findings {
		f := &l.findings[i]
		_, name, _ := strings.Cut(f.Object, " ")
		namespace, _, _ := strings.Cut(name, "/")
		if kind := absentKind(f); kind == "" || f.Severity == Info || l.manifests.IsComplete(kind, namespace) {
			continue
		}
		f.Severity = Info
		if f.Hint != "" && !f.hintNamesCluster && !l.manifests.HasCluster() {
			f.Hint = strings.TrimSuffix(f.Hint, ".") + " (the input may be incomplete, so check with --cluster)"
		}
	}
}

// unlessCluster returns advice to pass --cluster, or "" if the input has a cluster already.
func (l *linter) unlessCluster(advice string) string {
	if l.manifests.HasCluster() {
		return ""
	}
	return advice
}
