package tap_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// TestFilterValidationRejectsMalformedStatusCode verifies that Check accepts
// only the spellings of a status code or class that Match understands.
func TestFilterValidationRejectsMalformedStatusCode(t *testing.T) {
	for status, valid := range map[string]bool{
		"100": true, "999": true, "1xx": true, "5XX": true,
		"5": false, "50x": false, "1000": false, "0xx": false, "xx": false,
		"+503": false, "0503": false, "+5xx": false, "05xx": false, "503xx": false,
	} {
		if err := (tap.Filter{Status: status}).Check(); (err == nil) != valid {
			t.Errorf("Check of status %q = %v, want valid = %v", status, err, valid)
		}
	}
}
