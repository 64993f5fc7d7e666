package authzcmd

import (
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// tempFile writes text to a file in a temporary directory and returns the
// file's path.
func tempFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	testutil.WriteFile(t, path, text)
	return path
}

func expectAuthzOutput(t *testing.T, code int, want string, args ...string) string {
	t.Helper()
	out, got := runAuthz(t, args...)
	if got != code || !strings.Contains(out, want) {
		t.Errorf("%s: exit code %d, want %d and %q in:\n%s", args, got, code, want, out)
	}
	return out
}

// TestPrometheusCredentialsAndWarnings verifies the handling of CA files,
// bearer tokens and server warnings. The queries themselves are tested against
// a real Prometheus in e2e/policy/leastprivilege.
func TestPrometheusCredentialsAndWarnings(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer secret" || r.URL.Path != "/prom/api/v1/query_range" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		fmt.Fprint(w, `{"status":"success","data":{"resultType":"matrix","result":[]},"warnings":["a store is down"]}`)
	}))
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.StartTLS()
	defer server.Close()
	url := "--prometheus=" + server.URL + "/prom/"
	ca := "--ca-file=" + tempFile(t, "ca.pem",
		string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	expectAuthzOutput(t, 2, "unknown authority", "observe", "-n", "shop", url)
	expectAuthzOutput(t, 2, "status 401", "observe", "-n", "shop", url, ca)
	expectAuthzOutput(t, 2, "more than 36000 steps", "observe", "-n", "shop", url, "--since", "10y")
	var token string
	for _, text := range []string{"secret", "\ufeffsecret\r\n", "\xff\xfes\x00e\x00c\x00r\x00e\x00t\x00"} {
		token = "--bearer-token-file=" + tempFile(t, "token", text)
		expectAuthzOutput(t, 2, `"warnings":["a store is down"]`, "observe", "-n", "shop", "--since",
			"1h", url, ca, token)
	}
	mesh := tempFile(t, "mesh.yaml", waypointMeshYAML+allowOnlyWaypointYAML)
	expectAuthzOutput(t, 2, `Prometheus warned "a store is down"`, "ready", "-f", mesh, "--stable-for",
		"1h", url, ca, token)
}

func TestSuggestReadsObservedCalls(t *testing.T) {
	const window = `{"format":"gowaypoint.calls/v1","kind":"window","namespaces":["shop"]}` + "\n"
	const call = `{"format":"gowaypoint.calls/v1","kind":"call","reporter":"waypoint","protocol":"http","source":"cluster.local/ns/web/sa/front",` +
		`"namespace":"shop","service":"cart.shop.svc.cluster.local","count":7,"addedLater":true}` + "\n"
	want := expectAuthzOutput(t, 0, "7 requests from 1 client", "suggest", tempFile(t, "calls.jsonl", window+call))
	utf16 := "\xff\xfe" + strings.Join(strings.Split(window+call, ""), "\x00") + "\x00"
	indented := strings.NewReplacer("{", "{\n  ", `,"`, ",\n  \"", "}", "\n}").Replace(window + call)
	for _, text := range []string{
		call, "\ufeff" + window + call, strings.ReplaceAll(window+call, "\n", "\r\n"), indented, utf16,
	} {
		expectAuthzOutput(t, 0, want, "suggest", tempFile(t, "calls.jsonl", text))
	}
	expectAuthzOutput(t, 2, "no calls were observed", "suggest", tempFile(t, "calls.jsonl", window))
	expectAuthzOutput(t, 2, `unsupported format "gowaypoint.calls/v2"`, "suggest",
		tempFile(t, "calls.jsonl", call+strings.Replace(call, "v1", "v2", 1)))
}

func TestSuggestedPoliciesKeepPortsAndCoverDirectPodAccess(t *testing.T) {
	const mesh = `apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop, labels: {istio.io/use-waypoint: %s}}
spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}, {name: http-admin, port: 81, targetPort: 8081}]}
---
apiVersion: v1
kind: Pod
metadata: {name: front, namespace: shop}
spec: {serviceAccountName: front}
status: {phase: Running, podIP: 10.244.1.1}
---
apiVersion: v1
kind: Pod
metadata: {name: finished, namespace: shop}
spec: {serviceAccountName: finished}
status: {phase: Succeeded, podIP: 10.244.1.1}
---
` + sidecarDeployment
	line := func(method string) string {
		return `{"method":"` + method +
			`","path":"/cart","upstream_cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local","downstream_remote_address":"10.244.1.1:4000"}` + "\n"
	}
	log := tempFile(t, "access.log", strings.Repeat(line("GET"), 50)+line("POST"))
	metrics := map[string][]string{"waypoint": {tempFile(t, "calls.jsonl", podCallLine(shopWaypointPrincipal))}}
	for waypoint, direct := range map[string]int{"waypoint": 1, "none": 0} {
		input := tempFile(t, "mesh.yaml", fmt.Sprintf(mesh, waypoint))
		suggest := append([]string{"suggest", "-f", input, log}, metrics[waypoint]...)
		policies := tempFile(t, "policies.yaml", expectAuthzOutput(t, 0, "", suggest...))
		check := func(code int, target, port, client string) {
			t.Helper()
			expectAuthzOutput(t, code, "", "check", "-f", input, "-f", policies, "--for", target, "--port",
				port, "--method",
				"POST", "--path", "/cart", "--source", "cluster.local/ns/shop/sa/"+client)
		}
		check(0, "Service/shop/cart", "80", "front")
		check(1, "Service/shop/cart", "81", "front")
		check(1, "Service/shop/cart", "80", "finished")
		check(direct, "Deployment/shop/cart", "8080", "front")
		expectAuthzOutput(t, 0, "51 allowed", "replay", "-f", input, "-f", policies, log)
	}
}

func TestReadySaysHowFarBackItLooked(t *testing.T) {
	// This Prometheus keeps ten days.
	oldest := time.Now().Add(-10*24*time.Hour + time.Hour).Unix()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var samples []string
		start, _ := strconv.ParseInt(r.FormValue("start"), 10, 64)
		end, _ := strconv.ParseInt(r.FormValue("end"), 10, 64)
		for at := start; at <= end; at += 24 * 3600 {
			if at >= oldest+24*3600 && strings.Contains(r.FormValue("query"), "istio_build") {
				samples = append(samples, fmt.Sprintf(`[%d,"1"]`, at))
			}
		}
		result := ""
		if samples != nil {
			result = `{"metric":{},"values":[` + strings.Join(samples, ",") + `]}`
		}
		fmt.Fprintf(w, `{"status":"success","data":{"resultType":"matrix","result":[%s]}}`, result)
	}))
	defer server.Close()
	mesh := tempFile(t, "mesh.yaml", waypointMeshYAML+allowOnlyWaypointYAML)
	ready := []string{"ready", "-f", mesh, "--prometheus", server.URL, "--step", "1d", "--stable-for", "2d", "--since"}

	out, _ := runAuthz(t, append(ready, "90d")...)
	// The period is rounded down to whole steps, whose edges depend on the time of day.
	if !regexp.MustCompile(`looked back only [89]d instead of 90d\.\n.* idle for the last [89]d\.`).MatchString(out) {
		t.Errorf("with --since 90d, want the period that Prometheus keeps in:\n%s", out)
	}
	if out, _ := runAuthz(t, append(ready, "5d")...); strings.Contains(out, "looked back") || !strings.Contains(out, "idle for the last 5d") {
		t.Errorf("with --since 5d, want that period in:\n%s", out)
	}
}
