package authzcmd

import (
	"strings"
	"testing"
)

// TestDiffDetectsDryRunAnnotationChange verifies that diff reports the effect
// of istio.io/dry-run, although the policy's spec is the same on both sides.
func TestDiffDetectsDryRunAnnotationChange(t *testing.T) {
	const spec, diff = cartTargetRef + denyAdminSpec, "diff a.yaml b.yaml"
	enforced, dryRun := policyYAML("no-admin", spec), dryRunPolicy("no-admin", spec)
	notDryRun := strings.Replace(dryRun, `"true"`, `"false"`, 1)
	unrelated := strings.Replace(dryRun, "istio.io/dry-run", "example.com/reviewed", 1)
	files := func(before, after string) map[string]string {
		return map[string]string{"a.yaml": before, "b.yaml": after}
	}
	runCommandCases(t, []commandCase{
		{"dry-run added", files(enforced, dryRun), diff, exitDenied, "DENIED -> ALLOWED"},
		{"dry-run removed", files(dryRun, enforced), diff, exitDenied, "ALLOWED -> DENIED"},
		{"dry-run changed to true", files(notDryRun, dryRun), diff, exitDenied, "DENIED -> ALLOWED"},
		{"dry-run added as false", files(enforced, notDryRun), diff, exitOK, "!DENIED"},
		{"unrelated annotation added", files(enforced, unrelated), diff, exitOK, "!DENIED"},
	})
}
