package browser

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// runShell returns the output and the exit code of a command.
func runShell(ctx context.Context, t *testing.T, command string) (output string, code int) {
	t.Helper()
	out, err := exec.CommandContext(ctx, "sh", "-c", command).CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return string(out), exit.ExitCode()
	}
	testutil.NoError(t, err)
	return string(out), 0
}

// TestOfferedCommandFollowsEdits runs the page's command before an edit, after one that
// only seems to admit the request, and after one that does.
func TestOfferedCommandFollowsEdits(t *testing.T) {
	pathRule := func(pattern string) string { return `{to: [{operation: {paths: ["` + pattern + `"]}}]}` }
	addressRule := func(blocks string) string { return `{from: [{source: {remoteIpBlocks: [` + blocks + `]}}]}` }
	for _, c := range []struct {
		name, path, forwardedFor string
		rules                    [3]string
	}{
		{
			name: "escaped slash", path: "/projects/team%2Fshop",
			rules: [3]string{pathRule("/projects/{*}"), pathRule("/projects/{*}/{*}"), pathRule("/projects/*")},
		},
		{
			name: "forwarded address", path: "/", forwardedFor: "192.0.2.7",
			rules: [3]string{addressRule("198.51.100.0/24"), addressRule("192.0.2.0/24"), addressRule("0.0.0.0/0")},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			policy := func(version int) string {
				return policyYAML(fmt.Sprint("v", version), "ALLOW") + "  - " + c.rules[version] + "\n"
			}
			file := writeManifests(t, policy(0))
			d := startDemo(t, file)
			headers := http.Header{"X-Demo-To": {"cart.shop"}}
			if c.forwardedFor != "" {
				headers.Set("X-Forwarded-For", c.forwardedFor)
			}
			sendRequest(t, http.MethodGet, d.trafficURL+c.path, headers)
			ctx, _ := startBrowser(t)
			runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open=cart.shop.svc.cluster.local"))
			waitForText(ctx, t, "#latest", " --path "+c.path+" ")
			command := readElementText(ctx, t, "#latest .command code")

			for version, want := range []struct {
				decision     string
				code, status int
			}{{"DENY", 1, 403}, {"DENY", 1, 403}, {"ALLOW", 0, 200}} {
				testutil.WriteFile(t, file, policy(version))
				waitForText(ctx, t, "#services .policies", fmt.Sprint("shop/v", version))
				if status := sendRequest(t, http.MethodGet, d.trafficURL+c.path, headers); status != want.status {
					t.Errorf("with %s, the status is %d, want %d", c.rules[version], status, want.status)
				}
				output, code := runShell(ctx, t, command)
				if code != want.code || !strings.HasPrefix(output, want.decision) {
					t.Errorf("with %s, %s exits with %d, want %s:\n%s", c.rules[version], command, code, want.decision, output)
				}
			}
		})
	}
}
