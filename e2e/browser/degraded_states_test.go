package browser

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// startDashboard runs "waypoint dashboard" with a kubectl that forwards to the admin
// ports of the given pods, and returns its URL.
func startDashboard(t *testing.T, adminURLs map[string]string) string {
	t.Helper()
	script := "case \"$*\" in\n*--watch*) exec sleep 600 ;;\n"
	var pods []string
	for pod, address := range adminURLs {
		script += fmt.Sprintf("*pod/%s*) echo 'Forwarding from %s -> 15000'; exec sleep 600 ;;\n", pod,
			strings.TrimPrefix(address, "http://"))
		pods = append(pods, fmt.Sprintf(`{"metadata": {"name": %q, "uid": %[1]q,
			"labels": {"gateway.networking.k8s.io/gateway-name": "waypoint"}},
			"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
			"containerStatuses": [{"name": "istio-proxy", "state": {"running": {}}}]}}`, pod))
	}
	script += `*) echo '{"items": [` + strings.Join(pods, ",") + "]}' ;; esac"
	kubectl := filepath.Join(t.TempDir(), "kubectl")
	testutil.WriteFile(t, kubectl, script)
	cmd := exec.Command(os.Getenv("WAYPOINT_BINARY"), "dashboard", "-n", "shop", "waypoint", "--kubectl=sh,"+kubectl,
		"--listen", "127.0.0.1:0")
	cmd.Stderr = t.Output()
	out := testutil.Must(cmd.StdoutPipe())
	testutil.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt) // the process may have exited
		_ = cmd.Wait()                       // the exit status is irrelevant
	})
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if address := regexp.MustCompile(`http://127\.0\.0\.1:\d+`).FindString(lines.Text()); address != "" {
			return address
		}
	}
	t.Fatal("the dashboard printed no address")
	return ""
}

// TestDashboardSumsReplicas verifies that the sums lose a replica's open connections
// when it goes missing, and that the page says so.
func TestDashboardSumsReplicas(t *testing.T) {
	app, hold := startHoldingApp(t)
	demos := map[string]demoURLs{}
	for _, pod := range []string{"a", "b"} {
		demos[pod] = startDemo(t, filepath.Join("testdata", "database.yaml"), "--backend", "db.shop="+app)
		hold(demos[pod], "shop/orders")
	}
	address := startDashboard(t, map[string]string{"a": demos["a"].adminURL, "b": demos["b"].adminURL})
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address+"/#tab=policies&policy-search=db"))
	waitForText(ctx, t, "#facts", "✓ 2 of 2 replicas")
	waitForValue(ctx, t, openConnectionsScript, "db.shop:5432 2,shop/orders 2")
	waitForValue(ctx, t, `[...document.querySelectorAll("#policies tr")].map(r => r.lastChild.textContent)`, "2,2")

	demos["b"].stop()
	waitForText(ctx, t, "#facts", "! 1 of 2 replicas")
	waitForValue(ctx, t, openConnectionsScript, "db.shop:5432 1,shop/orders 1")
	waitForText(ctx, t, "#policies", "from namespaces [shop]")
	checkPageLayouts(ctx, t, "missing-replica")
}

// TestUIShowsDegradedWaypoint covers a lost istiod, a rejected update and an expiring
// certificate, and the recovery from them. It edits the demo's responses, because the
// demo's control plane and CA cannot fail, and it rolls back an invalid edit.
func TestUIShowsDegradedWaypoint(t *testing.T) {
	const chain, reason = "inbound-vip|5000|http|helloworld.default.svc.cluster.local", "invalid header x-share"
	d := startDemo(t)
	var isDegraded atomic.Bool
	address := stubAdmin(t, d, func(path string) (string, bool) {
		switch {
		case !isDegraded.Load():
		case path == "/certs":
			expiry := time.Now().Add(20 * time.Minute).Format(time.RFC3339)
			return `{"certificates": [{"cert_chain": [{"expiration_time": "` + expiry + `"}]}]}`, true
		case path == "/census":
			return fmt.Sprintf(`{"behind": [{"resource": %q, "reason": %q}]}`, chain, reason), true
		case path == "/top":
			response, err := http.Get(d.adminURL + path)
			if err != nil {
				return "", true
			}
			defer func() { _ = response.Body.Close() }()
			top := map[string]any{}
			_ = json.NewDecoder(response.Body).Decode(&top) // the page would lack what the test waits for
			top["control"] = map[string]any{"connected": false, "error": "connection refused"}
			top["problems"] = []any{
				map[string]any{"kind": "config_behind", "reason": reason, "affects": chain, "since": time.Now()},
			}
			return string(testutil.Must(json.Marshal(top))), true
		}
		return "", false
	})
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address))
	waitForText(ctx, t, "#facts", "✓ istiod")
	isDegraded.Store(true)
	waitForVisibleText(ctx, t, "#facts", "✕ istiod unreachable: configuration may be stale")
	waitForVisibleText(ctx, t, "#facts", "! certificate expires in 20 min")
	waitForVisibleText(ctx, t, "#facts", "! 1 configuration update rejected")
	waitForVisibleText(ctx, t, "#problems", "Update not applied: "+reason)
	openTab(ctx, t, "configuration")
	waitForVisibleText(ctx, t, "#parts", "The last valid version is in use")
	checkPageLayouts(ctx, t, "degraded")
	isDegraded.Store(false)
	waitForText(ctx, t, "#facts", "✓ istiod✓ certificate")
	waitForText(ctx, t, "#config-summary", "All configuration is supported")
	waitForValue(ctx, t, `document.querySelector("#problems").childElementCount`, "0")
}
