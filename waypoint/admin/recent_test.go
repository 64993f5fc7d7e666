package admin

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// TestExplainArgsSurviveTheShell verifies that a shell passes the text of a
// request to the command unchanged.
func TestExplainArgsSurviveTheShell(t *testing.T) {
	const path = "/a b'$(echo x)`echo y`\"; echo z #!*\\"
	args := explainArgs(&tap.Request{
		Verdict:  "denied",
		Action:   "ALLOW",
		Protocol: "HTTP/1.1",
		Method:   "P|&'",
		Path:     path + "?token=1",
		Host:     "$HOME",
		Client:   "10.0.0.1",
		ClientIP: "10.0.0.1",
		Service:  "cart.shop.svc.cluster.local",
		Port:     80,
	})
	out, err := exec.CommandContext(t.Context(), "sh", "-c", `printf '%s\n' `+args).Output()
	want := []string{
		"--for", "Service/shop/cart", "--method", "P|&'", "--host", "$HOME", "--path", path, "--port", "80",
		"--source-ip", "10.0.0.1", "",
	}
	if got := strings.Split(string(out), "\n"); err != nil || !slices.Equal(got, want) {
		t.Errorf("the shell read %s as %q, %v; want %q", args, got, err, want)
	}
}

func TestExplainArgsUseDeniedReading(t *testing.T) {
	args := explainArgs(&tap.Request{
		Verdict: "denied", Action: "DENY", Protocol: "HTTP/1.1", Method: "GET", Service: "cart.shop.svc.cluster.local",
		Path: "//ADMIN", DeniedPath: "/admin", Host: "admin.example:80", DeniedHost: "admin.example",
	})
	if want := "--host admin.example --path /admin"; !strings.Contains(args, want) {
		t.Errorf("explainArgs() = %q, want %q", args, want)
	}
}
