package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo"
)

// TestDemoScenarioSucceeds runs the complete demo scenario in this process,
// over real sockets.
func TestDemoScenarioSucceeds(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // the demo keeps its log file
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var out bytes.Buffer
	log := filepath.Join(t.TempDir(), "access.log")
	err := demo.RunScenarioOnce(ctx, demo.Options{
		UseFreePorts:        true,
		Out:                 &out,
		Version:             version,
		NewAdminDataSources: adminEndpointSources,
		AccessLogPath:       log,
	})
	t.Log(out.String())
	testutil.NoError(t, err)
	checkSuggestedPolicies(t, log)
}

// checkSuggestedPolicies generates policies from the demo's access log with
// "authz suggest" and replays the log against them. It verifies that they deny
// some requests, as the demo's policies did, but not the request that the demo
// allowed.
func checkSuggestedPolicies(t *testing.T, log string) {
	t.Helper()
	seen := filepath.Join(filepath.Dir(log), "seen.yaml")
	run := func(want int, args ...string) string {
		t.Helper()
		var out, problems bytes.Buffer
		root := newRootCommand()
		root.SetArgs(append([]string{"authz"}, args...))
		root.SetOut(&out)
		root.SetErr(&problems)
		if code := execute(context.Background(), root); code != want {
			t.Fatalf("%v: exit code %d, want %d\n%s%s", args, code, want, &out, &problems)
		}
		return out.String()
	}
	testutil.WriteFile(t, seen, run(0, "suggest", log))
	run(0, "lint", seen)
	var replayed struct {
		Allowed, Denied, Unknown int
		Groups                   []struct{ Client, Method, Path string }
	}
	testutil.NoError(t, json.Unmarshal([]byte(run(1, "replay", "-f", seen, "-o", "json", log)), &replayed))
	if replayed.Allowed < 20 {
		t.Errorf("replay allowed %d requests, want at least 20", replayed.Allowed)
	}
	if replayed.Denied == 0 {
		t.Error("replay denied no requests, want at least one")
	}
	if replayed.Unknown != 0 {
		t.Errorf("requests with an unknown decision = %d, want 0", replayed.Unknown)
	}
	for _, g := range replayed.Groups {
		if g.Client == "cluster.local/ns/default/sa/curl" && g.Method == http.MethodGet && g.Path == "/hello" {
			t.Errorf("the suggested policies deny %+v, want it allowed as before", g)
		}
	}
}

// TestDemoReloadsChangedManifests verifies that the demo loads manifests from a
// directory, reloads them when they change, and keeps running if they are
// invalid.
func TestDemoReloadsChangedManifests(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // the demo keeps its log file
	dir := t.TempDir()
	for _, name := range []string{"mesh.yaml", "policy.yaml"} {
		b, err := os.ReadFile(filepath.Join("../tools/demo/default", name))
		testutil.NoError(t, err)
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, name), b, 0o600))
	}
	ctx, cancel := context.WithCancel(context.Background())
	out := &testutil.Buffer{}
	done := make(chan error, 1)
	go func() {
		done <- demo.Run(ctx, demo.Options{
			ManifestPaths:       []string{dir},
			UseFreePorts:        true,
			Out:                 out,
			Version:             version,
			NewAdminDataSources: adminEndpointSources,
		})
	}()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	out.WaitFor(t, "  listen   ")
	_, after, _ := strings.Cut(out.String(), "  listen   ")
	url := strings.Fields(after)[0] + "/hello"
	post := func() int {
		t.Helper()
		resp, err := http.Post(url, "text/plain", nil)
		testutil.NoError(t, err)
		defer func() { _ = resp.Body.Close() }()
		_, _ = io.Copy(io.Discard, resp.Body)
		return resp.StatusCode
	}
	if got := post(); got != 403 {
		t.Errorf("POST: %d, want 403", got)
	}
	out.WaitFor(t, `default/allow-get rules[0]: method is "POST", expected "GET"`)

	policy := filepath.Join(dir, "policy.yaml")
	b := testutil.ReadFile(t, policy)
	draft := filepath.Join(t.TempDir(), "draft")
	// Write by renaming, so that the demo never sees an empty file.
	write := func(text string) {
		t.Helper()
		testutil.NoError(t, errors.Join(os.WriteFile(draft, []byte(text), 0o600), os.Rename(draft, policy)))
	}
	write(strings.Replace(b, "methods:", "method:", 1))
	out.WaitFor(t,
		"document 1, AuthorizationPolicy default/allow-get: spec.rules[0].to[0].operation.method: unknown field; "+
			"did you mean methods?")
	if got := post(); got != 403 {
		t.Errorf("POST under a broken file: %d, want 403 as before", got)
	}
	write(strings.Replace(b, `["GET"]`, `["GET", "POST"]`, 1))
	out.WaitFor(t, "applied manifests: 3 services, 1 policy,")
	if got := post(); got != 200 {
		t.Errorf("POST after it was allowed: %d, want 200", got)
	}

	// An invalid route leaves the previous configuration in effect.
	route := filepath.Join(dir, "route.yaml")
	broken := strings.Replace(testRouteYAML, "VALUE", "'/('", 1)
	testutil.WriteFile(t, route, broken)
	out.WaitFor(t, "spec.rules[0].matches[0].path.value: error parsing regexp")
	if got := post(); got != 200 {
		t.Errorf("POST status after a rejected configuration = %d, want 200 as before", got)
	}
	testutil.WriteFile(t, route, strings.Replace(testRouteYAML, "VALUE", "/nothing", 1))
	out.WaitFor(t, "1 policy, 1 route\n")
	if got := post(); got != 404 {
		t.Errorf("POST without a route: %d, want 404", got)
	}
}

const testRouteYAML = `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec:
  parentRefs: [{group: "", kind: Service, name: helloworld}]
  rules:
  - matches: [{path: {type: RegularExpression, value: VALUE}}]
    backendRefs: [{name: helloworld, port: 5000}]
`

func TestDemoRejectsInvalidInput(t *testing.T) {
	broken := filepath.Join(t.TempDir(), "broken.yaml")
	testutil.WriteFile(t, broken, "kind: [")
	for want, args := range map[string][]string{
		"missing.yaml: no such file": {"-f", "missing.yaml"},
		"invalid YAML":               {"-f", broken},
		`invalid namespace "Shop"`:   {"-n", "Shop", "-f", broken},
		"pass them with -f":          {"-n", "shop"},
	} {
		if out, code := runCommand(t, append([]string{"demo"}, args...)...); code != 2 || !strings.Contains(out, want) {
			t.Errorf("demo %q: exit code %d and output %q, want 2 and %q", args, code, out, want)
		}
	}
}
