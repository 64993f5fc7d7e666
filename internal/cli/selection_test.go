package cli

import (
	"strings"
	"testing"
)

func TestClusterCommandsRejectInvalidFlags(t *testing.T) {
	for args, want := range map[string]string{
		"top -n shop --admin :15000":                      "--admin cannot be combined",
		"tap cart-waypoint --admin :15000":                "--admin cannot be combined",
		"tap -n shop --status bad":                        "invalid status",
		"dashboard --listen 0.0.0.0:0":                    "must be a loopback address",
		"status -o yaml":                                  "must be text or json",
		"canary 10% --service-account cart --timeout -1s": "must be positive",
	} {
		if out, code := runCommand(t, strings.Fields(args)...); code != 2 || !strings.Contains(out, want) {
			t.Errorf("%s: exit code %d, output %q; want 2 and %q", args, code, out, want)
		}
	}
}
