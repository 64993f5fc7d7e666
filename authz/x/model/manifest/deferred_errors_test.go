package manifest

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestUnreadableInputSkippedOnlyWithOption covers unreadable manifests that
// could affect authorization decisions. It verifies that Load skips them only
// if the caller sets Options.SkipUnreadable.
func TestUnreadableInputSkippedOnlyWithOption(t *testing.T) {
	const policy = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: a, namespace: " +
		"shop}\nspec: {}\n"
	for name, text := range map[string]string{
		"a variable":               strings.Replace(policy, "shop", `"${NAMESPACE}"`, 1),
		"a Helm template":          "{{- if .Values.deny }}\n" + policy + "{{- end }}\n",
		"a Service with a mistake": "apiVersion: v1\nkind: Service\nmetadata: {name: b}\nspec: {typo: 1}\n",
	} {
		dir := t.TempDir()
		testutil.WriteFile(t, filepath.Join(dir, "b.yaml"), text)
		if _, err := Load([]string{dir}, Options{}); err == nil || !strings.Contains(err.Error(), "b.yaml") {
			t.Errorf("%s: Load() error = %v, want one that names b.yaml", name, err)
		}
		set, err := Load([]string{dir}, Options{SkipUnreadable: true})
		if err != nil || len(set.SkippedInputs) != 1 {
			t.Errorf("%s: Load() with SkipUnreadable = %v, want one skipped input", name, err)
		}
	}
}
