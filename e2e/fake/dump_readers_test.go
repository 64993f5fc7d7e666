package fake

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"istio.io/istio/istioctl/pkg/writer/compare"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/preflight"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// These tests cover the tools that read /config_dump, from which credentials are redacted.

// serveConfigDump starts the waypoint's admin server, and returns the URL of its dump.
func serveConfigDump(t *testing.T, m *Mesh) string {
	t.Helper()
	const anyPort = "127.0.0.1:0"
	server := admin.New(admin.DataSources{Proxy: m.Waypoint, LogLevel: new(slog.LevelVar)},
		admin.Options{AdminAddr: anyPort, StatusAddr: anyPort, HealthAddr: anyPort, PrometheusAddr: anyPort})
	testutil.NoError(t, server.Listen())
	go func() { _ = server.Run(t.Context()) }() // runs until it is closed
	t.Cleanup(server.Close)
	return "http://" + server.AdminAddr().String() + "/config_dump"
}

func fetchConfigDump(t *testing.T, url string) []byte {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	testutil.NoError(t, err)
	response, err := http.DefaultClient.Do(r)
	testutil.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	return testutil.Must(io.ReadAll(response.Body))
}

const ordinaryMeshConfig = `
extensionProviders:
- name: oauth2-proxy
  envoyExtAuthzHttp:
    service: echo-v1.default.svc.cluster.local
    port: 80
    includeAdditionalHeadersInCheck:
      X-Auth-Request-Redirect: "https://%REQ(:authority)%%REQ(:path)%"
      X-Forwarded-Proto: https
      authorization: "Bearer %REQ(x-id-token)%"
- name: spans
  opentelemetry:
    service: echo-v1.default.svc.cluster.local
    port: 80
    http:
      path: /v1/traces?team=shop
      headers: [{name: X-Scope-OrgID, value: tenant1}, {name: x-environment, value: prod-eu}]
- name: log
  envoyFileAccessLog:
    path: /dev/null
    logFormat:
      labels:
        message: "%REQ(:METHOD)% code=%RESPONSE_CODE% session=%REQ(x-session)% took %DURATION%ms"
        code: "%RESPONSE_CODE%"
        partition_key: shop
`

// TestProxyStatusMatches runs the comparison of "istioctl proxy-status POD" on a
// configuration without secrets, whose names and places suggest some.
func TestProxyStatusMatches(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: testutil.ReadFile(t, "testdata/ordinary-values.yaml"), MeshConfig: ordinaryMeshConfig})
	if m.Istiod.discoveryServer == nil {
		t.Fatal("the comparison needs istiod in this process")
	}
	fromIstiod := httptest.NewRecorder()
	m.Istiod.discoveryServer.Discovery.ConfigDump(fromIstiod,
		httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/debug/config_dump?proxyID=waypoint.default", nil))
	for _, want := range []string{"user=jason", "acme", "version=v2", "X-Auth-Request-Redirect", "tenant1", "code=%RESPONSE_CODE%", "sortKey"} {
		if !strings.Contains(fromIstiod.Body.String(), want) {
			t.Errorf("istiod's dump lacks %s", want)
		}
	}
	var report strings.Builder
	comparator, err := compare.NewComparator(&report, map[string][]byte{"istiod": fromIstiod.Body.Bytes()}, fetchConfigDump(t, serveConfigDump(t, m)))
	testutil.NoError(t, err)
	testutil.NoError(t, comparator.Diff())
	for _, want := range []string{"Clusters Match", "Listeners Match", "Routes Match"} {
		if !strings.Contains(report.String(), want) {
			t.Fatalf("istioctl does not print %q:\n%s", want, &report)
		}
	}
}

// TestPreflightChecksPluginsInOwnDump verifies that the redaction of a plugin's settings
// hides no mistake that would make a new pod fail.
func TestPreflightChecksPluginsInOwnDump(t *testing.T) {
	t.Parallel()
	const exempt = `when: [{key: "request.headers[x-internal]", notValues: [SECRET]}]`
	m := Start(t, Options{})
	url := serveConfigDump(t, m)
	for _, c := range []struct{ name, filter, spec, wantFinding string }{
		{"a correct limit", "ratelimit", "pluginConfig: {limits: [{rate: 100/s, " + exempt + "}]}", ""},
		{"a mistyped rate", "ratelimit", "pluginConfig: {limits: [{rate: 100/sek, " + exempt + "}]}", "100/sek"},
		{"a mistyped field", "ratelimit", "pluginConfig: {limits: [{rate: 100/s, whn: [{values: [SECRET]}]}]}", "whn"},
		{"a Go filter", "tenant", "pluginConfig: {header: SECRET}", ""},
		{"a missing Go filter", "absent", "pluginConfig: {header: SECRET}", `unknown extension "absent"`},
		{"a missing Go filter that fails open", "optional", "failStrategy: FAIL_OPEN, pluginConfig: {header: SECRET}", `unknown extension "optional"`},
	} {
		m.Istiod.Apply("{apiVersion: extensions.istio.io/v1alpha1, kind: WasmPlugin, metadata: {name: p}, spec: {" +
			"url: 'oci://gowaypoint.invalid/" + c.filter + "', targetRefs: [{kind: Service, group: '', name: echo}], " + c.spec + "}}")
		m.waitForStableConfig()
		// A busy istiod may not have pushed the plugin yet.
		testutil.Eventually(t, c.name, func() error {
			text := fetchConfigDump(t, url)
			if bytes.Contains(text, []byte("SECRET")) {
				t.Errorf("%s: the dump has the secret", c.name)
			}
			dump, err := preflight.ReadConfigDump(bytes.NewReader(text))
			testutil.NoError(t, err)
			result, err := preflight.Check(dump, testExtensions)
			testutil.NoError(t, err)
			var findings int
			for _, service := range result.Services {
				findings += len(service.Findings)
			}
			report := result.Text()
			if (findings > 0) != (c.wantFinding != "") || !strings.Contains(report, c.wantFinding) {
				return fmt.Errorf("got %d findings, want one only for %q:\n%s", findings, c.wantFinding, report)
			}
			return nil
		})
	}
}
