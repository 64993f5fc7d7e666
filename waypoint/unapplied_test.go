package waypoint_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
)

func httpFilter(t *testing.T, name string, config proto.Message) *hcmv3.HttpFilter {
	t.Helper()
	a := testutil.Any(config)
	return &hcmv3.HttpFilter{Name: name, ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: a}}
}

// findMetricLine returns the first line of the server's metrics that starts
// with prefix, or "" if there is none.
func (m *fakeMeshEnvironment) findMetricLine(prefix string) string {
	m.t.Helper()
	var b strings.Builder
	testutil.NoError(m.t, m.server.MetricsRegistry().WriteProxy(&b))
	for line := range strings.Lines(b.String()) {
		if strings.HasPrefix(line, prefix) {
			return strings.TrimSpace(line)
		}
	}
	return ""
}

// TestUnappliedConfigIsReported verifies how the proxy handles and reports two
// configuration errors.
//
// If a filter that cannot run is added to a service, the service fails closed,
// even on open connections, because the filter might deny requests. If a route
// has an invalid regular expression, which Envoy would also reject, the service
// keeps its previous routes but uses the new policy.
//
// Both errors are reported to istiod on each push, logged once, and exported as
// a metric until they are fixed.
func TestUnappliedConfigIsReported(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	log := &testutil.Buffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	client := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	get := func(path string, want int) {
		t.Helper()
		if s, body := doRequest(t, client, "GET", "http://helloworld:5000"+path, ""); s != want {
			t.Errorf("GET %s = %d %q, want %d", path, s, body, want)
		}
	}
	get("/hello", 200)

	before := m.waitForConfigAfter(t, 0)
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters = append([]*hcmv3.HttpFilter{httpFilter(t, "my.processor", &extprocv3.ExternalProcessor{})},
			h.HttpFilters...)
	}))
	m.waitForConfigAfter(t, before)
	m.waitForNACK(t, "main_internal", httpFilterChainName, "my.processor", "it fails closed")
	get("/hello", 500)
	line := m.findMetricLine(`waypoint_config_behind_seconds{part="Listener main_internal, filter chain ` +
		httpFilterChainName +
		`",serves="nobody"}`)
	if line == "" {
		t.Error("waypoint_config_behind_seconds has no series for the unapplied filter chain")
	}
	testutil.Eventually(t, "the error to be logged once", func() error {
		if n := strings.Count(log.String(), "the affected requests fail closed"); n != 1 {
			return fmt.Errorf("logged %d times, want once:\n%s", n, log.String())
		}
		return nil
	})

	secret := &rbacv3.Principal{
		Identifier: &rbacv3.Principal_UrlPath{UrlPath: &matcherv3.PathMatcher{Rule: &matcherv3.PathMatcher_Path{
			Path: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Prefix{Prefix: "/hello/secret"}}}}},
	}
	before = m.waitForConfigAfter(t, 0)
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters[0] = httpFilter(t, "new.deny",
			&httprbacv3.RBAC{Rules: &rbacv3.RBAC{
				Action: rbacv3.RBAC_DENY,
				Policies: map[string]*rbacv3.Policy{"p": {
					Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_Any{Any: true}}},
					Principals:  []*rbacv3.Principal{secret}}},
			}})
		h.GetRouteConfig().VirtualHosts[0].Routes[0].Match = &routev3.RouteMatch{
			PathSpecifier: &routev3.RouteMatch_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: "(["}}}
	}))
	m.waitForConfigAfter(t, before)
	m.waitForNACK(t, httpFilterChainName, "regex", "last valid")
	get("/hello", 200)
	get("/hello/secret", 403)
	series := `waypoint_config_behind_seconds{part="Listener main_internal, filter chain ` + httpFilterChainName +
		`",serves="last_good"}`
	if line := m.findMetricLine(series); line == "" {
		t.Errorf("the metrics lack %v", series)
	}
	if line := m.findMetricLine(`waypoint_config_behind{serves="last_good"}`); !strings.HasSuffix(line, " 1") {
		t.Errorf("metric = %q, want the value 1", line)
	}

	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.GetRouteConfig().VirtualHosts[0].Routes[0].Match = &routev3.RouteMatch{
			PathSpecifier: &routev3.RouteMatch_Path{Path: "/moved"},
		}
	}))
	testutil.Eventually(t, "the configuration error to clear", func() error {
		if line := m.findMetricLine(`waypoint_config_behind{serves="last_good"}`); !strings.HasSuffix(line, " 0") {
			return fmt.Errorf("metric = %q, want 0", line)
		}
		return nil
	})
	testutil.Eventually(t, "the new routes to take effect", func() error {
		if s, _ := doRequest(t, client, "GET", "http://helloworld:5000/moved", ""); s != 200 {
			return fmt.Errorf("status = %d, want 200", s)
		}
		return nil
	})
	if line := m.findMetricLine(series); line != "" {
		t.Errorf("metric = %s, want no series", line)
	}
}

// TestChainWaitsForExtensionConfig verifies that a filter chain keeps its
// previous version until its extension config (ECDS) arrives. If the config
// never arrives, the chain fails closed.
func TestChainWaitsForExtensionConfig(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	client := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	discovered := func(name string) func(*listenerv3.Listener) {
		return editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			h.HttpFilters = append([]*hcmv3.HttpFilter{
				{
					Name: name,
					ConfigType: &hcmv3.HttpFilter_ConfigDiscovery{
						ConfigDiscovery: &corev3.ExtensionConfigSource{
							ConfigSource: &corev3.ConfigSource{
								ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}},
							},
							TypeUrls: []string{"type.googleapis.com/envoy.extensions.filters.http.rbac.v3.RBAC"},
						},
					},
				},
			}, h.HttpFilters...)
		})
	}
	get := func() int {
		s, _ := doRequest(t, client, "GET", "http://helloworld:5000/hello", "")
		return s
	}
	if s := get(); s != 200 {
		t.Fatalf("GET status = %v, want 200", s)
	}
	m.pushConfigAndWait(t, func() { m.editMainListener(discovered("comes")) })
	if s := get(); s != 200 || len(m.server.ConfigReport().FailClosedResources) > 0 {
		t.Fatalf("while the chain is warming: status = %d, fail-closed resources = %v, want 200 and none",
			s, m.server.ConfigReport().FailClosedResources)
	}
	warm := func() error {
		if len(m.server.CompiledConfig().WarmingChains) > 0 {
			return errConditionNotMet
		}
		return nil
	}
	m.ads.Set(&corev3.TypedExtensionConfig{
		Name:        "comes",
		TypedConfig: httpFilter(t, "comes", &httprbacv3.RBAC{}).GetTypedConfig(),
	})
	testutil.Eventually(t, "the extension config", warm)
	if s := get(); s != 200 {
		t.Errorf("GET status after the extension config arrived = %d, want 200", s)
	}
	m.pushConfigAndWait(t, func() { m.editMainListener(discovered("does not come")) })
	testutil.Eventually(t, "the timeout", warm)
	if s := get(); s != 500 {
		t.Errorf("status while a filter that can deny is missing = %d, want 500", s)
	}
}
