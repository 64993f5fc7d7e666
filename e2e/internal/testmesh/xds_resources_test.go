package testmesh

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func testConfig() Config {
	return Config{
		ListenIP: netip.MustParseAddr("127.0.0.3"),
		VIP:      netip.MustParseAddr("10.96.0.1"),
		PodIP:    netip.MustParseAddr("127.0.0.2"),
		Policy:   AllowPolicyOptions{PolicyCount: 3, MatchPrincipal: true},
	}
}

func TestControlPlaneLoadsEveryResource(t *testing.T) {
	r, err := testConfig().GenerateXDSResources()
	testutil.NoError(t, err)
	p, err := NewControlPlane(r, nil)
	testutil.NoError(t, err)
	defer p.Close()
	for url, want := range map[string]int{typeListener: 3, typeCluster: 4, typeEndpoint: 1} {
		if got := len(p.List(url)); got != want {
			t.Errorf("%d resources of %s, want %d", got, url, want)
		}
	}
}

func TestEnvoyBootstrapOmitsIstioExtensions(t *testing.T) {
	ca, err := NewCA()
	testutil.NoError(t, err)
	id, err := ca.Issue("default", "waypoint")
	testutil.NoError(t, err)
	r, err := testConfig().GenerateXDSResources()
	testutil.NoError(t, err)
	text, err := EnvoyBootstrap(r, id)
	testutil.NoError(t, err)
	for _, no := range []string{
		"istio.stats", "TypedStruct", "istio.hashable_string", "sds-grpc", "eds_cluster_config", "@VIP@", "@POD@",
	} {
		if strings.Contains(string(text), no) {
			t.Errorf("the bootstrap contains %s, want it omitted", no)
		}
	}
	for _, yes := range []string{
		"io.istio.peer_principal", "connect_authority", "envoy.filters.http.rbac", "envoy.filters.http.grpc_stats",
		"127.0.0.2:8080",
	} {
		if !strings.Contains(string(text), yes) {
			t.Errorf("the bootstrap does not contain %s", yes)
		}
	}
}

func TestOnlyTheLastPolicyMatchesTheClient(t *testing.T) {
	text, err := AllowPolicyOptions{PolicyCount: 3, MatchPrincipal: true}.httpRBACRules()
	testutil.NoError(t, err)
	var rules struct{ Policies map[string]json.RawMessage }
	testutil.NoError(t, json.Unmarshal(text, &rules))
	if len(rules.Policies) != 3 {
		t.Errorf("%d policies, want 3", len(rules.Policies))
	}
	for name, p := range rules.Policies {
		last := name == "ns[default]-policy[allow-get]-rule[0]"
		if got := strings.Contains(string(p), `"`+ClientSPIFFE+`"`); got != last {
			t.Errorf("%s names the client = %v, want %v", name, got, last)
		}
		if got := strings.Contains(string(p), "/elsewhere/"); got == last {
			t.Errorf("%s matches another path = %v, want %v", name, got, !last)
		}
	}
}

func TestResourcesForEachPortProtocol(t *testing.T) {
	for _, port := range []PortProtocol{HTTP, HTTP2, TCP} {
		c := testConfig()
		c.PortProtocol = port
		c.Policy.UsePathTemplates = true
		r, err := c.GenerateXDSResources()
		testutil.NoError(t, err)
		p, err := NewControlPlane(r, nil)
		testutil.NoError(t, err)
		p.Close()
		text, err := json.Marshal(r)
		testutil.NoError(t, err)
		got := strings.Contains(string(text), "explicit_http_config\":{\"http2_protocol_options\":{}}")
		if got != (port == HTTP2) {
			t.Errorf("port %d: upstream uses HTTP/2 = %v, want %v", port, got, !got)
		}
		for _, no := range map[PortProtocol][]string{
			TCP:   {"|http|", ":method"},
			HTTP:  {"|tcp|"},
			HTTP2: {"|tcp|"},
		}[port] {
			if strings.Contains(string(text), no) {
				t.Errorf("port %d: the resources contain %s, want it omitted", port, no)
			}
		}
	}
}

func TestResourcesIncludeTelemetryConfig(t *testing.T) {
	c := testConfig()
	c.Telemetry = TelemetryOptions{EnableAccessLog: true, ZipkinCollectorAddr: netip.MustParseAddr("127.0.0.4")}
	r, err := c.GenerateXDSResources()
	testutil.NoError(t, err)
	p, err := NewControlPlane(r, nil)
	testutil.NoError(t, err)
	p.Close()
	text, err := json.Marshal(r)
	testutil.NoError(t, err)
	for part, want := range map[string]int{"envoy.access_loggers.file": 6, "envoy.tracers.zipkin": 1, "127.0.0.4": 1} {
		if got := strings.Count(string(text), part); got != want {
			t.Errorf("%s occurs %d times, want %d", part, got, want)
		}
	}
}
