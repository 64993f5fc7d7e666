package extensions

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/guidetest"
)

// TestGuideExampleRunsInDemo verifies that the first program in the extensions
// guide applies its filter, in the demo, to the Service that the WasmPlugin
// names.
func TestGuideExampleRunsInDemo(t *testing.T) {
	guidetest.Follow(t, "../../..", "docs/guides/extensions.md")
}
