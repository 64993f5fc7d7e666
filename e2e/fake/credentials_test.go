package fake

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/preflight"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

const credentialsMeshConfig = `
extensionProviders:
- name: authz
  envoyExtAuthzHttp:
    service: helper.default.svc.cluster.local
    port: 9000
    includeAdditionalHeadersInCheck: {x-caller: SECRET-provider}
- name: spans
  zipkin:
    service: helper.default.svc.cluster.local
    port: 9000
    path: /spans?account=SECRET-collectorquery
    headers: [{name: x-team, value: SECRET-collector}]
`

// unrecognizableSecrets are those that docs/concepts/security-model.md lists, with
// the outputs that have them.
var unrecognizableSecrets = map[string][]string{
	"condition":      {"/config_dump"},
	"script":         {"/config_dump"},
	"directresponse": {"/config_dump"},
	"plainheader":    {"/config_dump"},
	"plainsetting":   {"/config_dump", "/server_info"},
	"plainquery":     {"/stats/prometheus", "access log", "spans"},
}

// startedProxy gives a proxy the node that its startup settings would.
type startedProxy struct {
	admin.Proxy
	node *corev3.Node
}

func (p startedProxy) Node() *corev3.Node { return p.node }

// startAdminWithSecrets serves the admin port of a proxy whose environment has
// secrets, and returns its URL.
func startAdminWithSecrets(t *testing.T, m *Mesh) string {
	b, err := bootstrap.Load(bootstrap.Options{
		RootDir: t.TempDir(),
		Args:    []string{"proxy", "waypoint", "--domain", "default.svc.cluster.local"},
		Env: []string{
			"POD_NAME=waypoint", "POD_NAMESPACE=default", "SERVICE_ACCOUNT=waypoint", "INSTANCE_IP=" + waypointIP,
			"WAYPOINT_ALLOW_NO_GATEWAY_NAME=true", "ISTIO_META_API_TOKEN=SECRET-nodemetadata",
			`ISTIO_METAJSON_BROKEN={"password": "SECRET-brokenjson"`,
			`PROXY_CONFIG={"tracing": {"lightstep": {"accessToken": "SECRET-tracer"}}, "apiKey": "SECRET-unknownfield",
				"proxyMetadata": {"HTTPS_PROXY": "http://ann:SECRET-proxyuser@127.0.0.1:3128", "SECRET_TTL": "12h",
					"XDS_HEADER_tenant": "SECRET-xdsheader", "COLOR": "SECRET-plainsetting"}}`,
		},
	})
	testutil.NoError(t, err)
	const anyPort = "127.0.0.1:0"
	server := admin.New(admin.DataSources{
		Proxy:           startedProxy{m.Waypoint, b.Node},
		IgnoredSettings: b.UnsupportedSettings,
		LogLevel:        new(slog.LevelVar),
	}, admin.Options{AdminAddr: anyPort, StatusAddr: anyPort, HealthAddr: anyPort, PrometheusAddr: anyPort})
	testutil.NoError(t, server.Listen())
	go func() { _ = server.Run(t.Context()) }()
	t.Cleanup(server.Close)
	return "http://" + server.AdminAddr().String()
}

// sendSecrets sends a request for url with a secret in each of its parts.
func sendSecrets(t *testing.T, client *http.Client, url, extraQuery string) (status int) {
	const jwt = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJhIn0."
	url += "/" + jwt + "SECRET-pathjwt;jsessionid=SECRET-session/f%3Faccess_token=SECRET-encodedquery%26sig%3DSECRET-encodedname" +
		"?page=2&code=SECRET-code&t=" + jwt + "SECRET-queryjwt&rd=%2F%3Fnext%3D%252F%253Ftoken%253DSECRET-nestedtwice" +
		"&next=%2F%3Fapi_key%3DSECRET-nested&k=SECRET-plainquery" + extraQuery
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader("SECRET-body"))
	testutil.NoError(t, err)
	r.Header = http.Header{
		"Authorization":     {"Bearer " + jwt + "SECRET-bearer"},
		"Cookie":            {"id=SECRET-cookie"},
		"Referer":           {"https://example.com/?token=SECRET-referer"},
		"User-Agent":        {"credentials-test"},
		"X-Request-Id":      {"0123abcd-" + jwt + "SECRET-requestid"},
		"X-Client-Trace-Id": {jwt + "SECRET-clienttraceid"},
		"X-Origin-Verify":   {"SECRET-header"},
	}
	if strings.Contains(url, "/gateway/") {
		r.Header.Set("X-Envoy-Original-Path", "/outside?access_token=SECRET-originalpath")
	}
	response, err := client.Do(r)
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, response.Body)
	testutil.NoError(t, err)
	testutil.NoError(t, response.Body.Close())
	return response.StatusCode
}

// TestNoOutputHasCredentials plants a different secret in each kind of configuration
// and each part of a request, and searches every output.
func TestNoOutputHasCredentials(t *testing.T) {
	t.Parallel()
	modules := httptest.NewServer(http.NotFoundHandler())
	defer modules.Close()
	var log, spans, tap testutil.Buffer
	helper := func(_ *Pod, l net.Listener) {
		_ = http.Serve(l, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/spans" {
				_, _ = io.Copy(&spans, r.Body)
			}
		}))
	}
	objects := testutil.ReadFile(t, "testdata/credentials.yaml")
	m := Start(t, Options{
		Manifests:  strings.ReplaceAll(objects, "$MODULE_SERVER", modules.Listener.Addr().String()),
		MeshConfig: credentialsMeshConfig,
		Images:     map[string]Image{"helper": helper},
		LogHandler: slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}),
	})
	adminURL := startAdminWithSecrets(t, m)
	open := func(ctx context.Context, path string) io.ReadCloser {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, adminURL+path, nil)
		testutil.NoError(t, err)
		response, err := http.DefaultClient.Do(r) //nolint:bodyclose // the caller closes it
		testutil.NoError(t, err)
		return response.Body
	}
	get := func(path string) string {
		body := open(t.Context(), path)
		defer func() { _ = body.Close() }()
		text, err := io.ReadAll(body)
		testutil.NoError(t, err)
		return string(text)
	}
	live := open(t.Context(), "/tap")
	defer func() { _ = live.Close() }()
	go func() { _, _ = io.Copy(&tap, live) }()

	requests := []struct {
		address, url, query string
		status              int
	}{
		{"10.96.0.10:80", "http://echo/allowed", "", 200},
		{"10.96.0.10:80", "http://echo/old", "", 200},
		{"10.96.0.10:80", "http://echo/gateway", "", 200},
		{"10.96.0.10:80", "http://echo/checked", "", 200},
		{"10.96.0.10:80", "http://echo/denied", "", 403},
		{"10.96.0.10:80", "http://echo/failed", "", 503},
		{"10.96.0.10:80", "http://echo/token", "&who=SECRET-fromparams", 401},
		{"10.96.0.12:80", "http://echo-v2/keys", "", 401},
	}
	for _, r := range requests {
		if got := sendSecrets(t, m.ClientPod("sleep").HTTPClient(r.address, false), r.url, r.query); got != r.status {
			t.Errorf("%s: status %d, want %d", r.url, got, r.status)
		}
	}
	accessLog, reader := "", m.accessLog
	testutil.Eventually(t, "all requests in the access log, the spans and the tap", func() error {
		lines, err := reader.readNewLines()
		for _, line := range lines {
			if line["user_agent"] == "credentials-test" {
				accessLog += fmt.Sprintln(line)
			}
		}
		logged, traced := strings.Count(accessLog, "\n"), strings.Count(spans.String(), "credentials-test")
		if tapped := strings.Count(tap.String(), `"method"`); min(logged, traced, tapped) < len(requests) {
			return fmt.Errorf("got %d, %d and %d", logged, traced, tapped)
		}
		return err
	})
	if want := "/allowed/(redacted);jsessionid=(redacted)/f%3Faccess_token=(redacted)?page=2&code=(redacted)&"; !strings.Contains(accessLog, want) {
		t.Errorf("the access log lacks %s:\n%s", want, accessLog)
	}
	testutil.WaitFor(t, "the module's download to fail", func() bool { return strings.Contains(log.String(), "404") })

	outputs := map[string]string{"log": log.String(), "access log": accessLog, "spans": spans.String(), "/tap": tap.String()}
	queries := []string{"", "?format=json", "?host=echo.default.svc.cluster.local", "?host=echo-v2.default.svc.cluster.local"}
	for _, path := range append(regexp.MustCompile(`(?m)^\s*(/\S*?):`).FindAllStringSubmatch(get("/help"), -1), []string{"", "/"}) {
		for _, query := range queries {
			if path[1] != "/tap" {
				outputs[path[1]] += get(path[1] + query)
			}
		}
	}
	if len(outputs) < 30 {
		t.Fatalf("got only the outputs %v", slices.Sorted(maps.Keys(outputs)))
	}
	found := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(outputs)) {
		for _, match := range regexp.MustCompile(`SECRET-([a-z]+)`).FindAllStringSubmatch(outputs[name], -1) {
			found[match[1]] = slices.Compact(append(found[match[1]], name))
		}
	}
	if !maps.EqualFunc(found, unrecognizableSecrets, slices.Equal) {
		t.Errorf("found the secrets\n%v\nwant\n%v", found, unrecognizableSecrets)
	}
	checkPreflightOfRedactedDump(t, get("/config_dump"))
}

// checkPreflightOfRedactedDump verifies that preflight takes no placeholder for a
// mistake, and says what it could not check.
func checkPreflightOfRedactedDump(t *testing.T, text string) {
	dump, err := preflight.ReadConfigDump(strings.NewReader(text))
	testutil.NoError(t, err)
	result, err := preflight.Check(dump, testExtensions)
	testutil.NoError(t, err)
	report := result.Text()
	if result.Counts().FailClosed > 0 || strings.Contains(report, "[redacted]") || strings.Contains(report, "SECRET_TTL") {
		t.Errorf("preflight reports a false finding:\n%s", report)
	}
	for _, want := range []string{"a secret is redacted", "the settings of a Go filter", "the settings of ProxyConfig"} {
		if !strings.Contains(report, want) {
			t.Errorf("preflight does not say %q:\n%s", want, report)
		}
	}
}
