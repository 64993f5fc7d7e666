package lint

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// absentKind returns the kind of object whose absence, or whose lack of a label, f
// rests on. It returns "" if f rests on something that the input has.
func absentKind(f *Finding) string {
	switch {
	case f.looksMisspelled:
	case f.RuleID == "selects-nothing", f.RuleID == "not-in-mesh":
		return manifest.KindWorkload
	case f.RuleID == "target-missing", f.RuleID == "target-without-waypoint" && !strings.Contains(f.Message, "use sidecars"):
		return "Service"
	case f.RuleID == "gateway-missing", f.RuleID == "waypoint-missing" && strings.Contains(f.Message, "does not exist"):
		return "Gateway"
	case f.RuleID == "jwt-without-authentication":
		return "RequestAuthentication"
	}
	return ""
}

// demoteAbsences makes notes of the findings that only a cluster can confirm. A chart,
// a patch or a command may add what the files lack. The messages stay as they are,
// because fingerprints include them.
func (l *linter) demoteAbsences() {
	for i := range l.findings {
		f := &l.findings[i]
		_, name, _ := strings.Cut(f.Object, " ")
		namespace, _, _ := strings.Cut(name, "/")
		if kind := absentKind(f); kind == "" || f.Severity == Info || l.manifests.IsComplete(kind, namespace) {
			continue
		}
		f.Severity = Info
		if f.Hint != "" && !strings.Contains(f.Hint, "--cluster") {
			f.Hint = strings.TrimSuffix(f.Hint, ".") + " (the input may be incomplete, so check with --cluster)"
		}
	}
}
