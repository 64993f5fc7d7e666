package rbac_test

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
	"github.com/gowaypoint/gowaypoint/waypoint/status/eventlog"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// TestConnectionRecordsDecision verifies that the network RBAC filter writes
// its decision to the connection's telemetry record. The record also includes a
// reason if the connection is denied or if telemetry is configured to report
// one.
func TestConnectionRecordsDecision(t *testing.T) {
	port := func(action, p string) string {
		return `"rules":` +
			singlePolicyJSON(action, "ns[shop]-policy[port]-rule[0]", `{"destination_port":`+p+`}`, matchAnyJSON)
	}
	for _, c := range []struct {
		config         string
		wanted         telemetry.Details
		passes         bool
		policy, detail string // empty if there is no decision or reason
	}{
		{config: `"shadow_rules_stat_prefix":"x"`, passes: true},
		{config: `"shadow_rules":{}`, passes: true},
		{config: port("ALLOW", "80"), passes: true, policy: "shop/port"},
		{
			config: port("ALLOW", "80"),
			wanted: telemetry.WantReasons,
			passes: true,
			policy: "shop/port",
			detail: "port is 80",
		},
		{config: port("ALLOW", "90"), policy: telemetry.NoPolicy, detail: "port is 80, expected 90"},
		{config: port("DENY", "80"), policy: "shop/port", detail: "port is 80"},
		{config: port("DENY", "90"), passes: true, policy: telemetry.NoPolicy},
		{config: port("DENY", "90"), wanted: telemetry.WantReasons, passes: true, policy: telemetry.NoPolicy},
	} {
		f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: metrics.NewStats()}), "n",
			ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp",`+c.config+`}`))
		conn := New("GET", "/").Conn
		conn.LogFieldsToCollect = c.wanted
		passes := f.Connect(conn) == nil
		policy := ""
		if conn.Authz.Verdict != nil {
			policy = conn.Authz.Policy
		}
		if passes != c.passes {
			t.Errorf("%s: allowed = %t, want %t", c.config, passes, c.passes)
		}
		if policy != c.policy {
			t.Errorf("%s: policy = %q, want %q", c.config, policy, c.policy)
		}
		if (c.detail == "") != (conn.Authz.Detail == "") || !strings.Contains(conn.Authz.Detail, c.detail) {
			t.Errorf("%s: detail = %q, want %q", c.config, conn.Authz.Detail, c.detail)
		}
	}
}

// TestSNIWithTrailingDot verifies that an SNI such as "shop.example." is
// allowed only if the policies allow both "shop.example." and "shop.example".
// Many servers treat the two as the same name.
func TestSNIWithTrailingDot(t *testing.T) {
	for _, c := range []struct {
		action, policy, sni string
		passes              bool
	}{
		{"DENY", "admin.example", "admin.example", false},
		{"DENY", "admin.example", "admin.example.", false},
		{"DENY", "admin.example.", "admin.example", true},
		{"DENY", "admin.example", "other.example.", true},
		{"ALLOW", "shop.example", "shop.example", true},
		{"ALLOW", "shop.example", "shop.example.", false},
		{"ALLOW", "shop.example.", "shop.example.", false},
	} {
		f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: metrics.NewStats()}), "n",
			ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.","rules":`+
				singlePolicyJSON(c.action, "p", `{"requested_server_name":{"exact":"`+c.policy+`"}}`, matchAnyJSON)+
				`}`))
		conn := New("GET", "/").Conn
		conn.ServerName = c.sni
		if passes := f.Connect(conn) == nil; passes != c.passes {
			t.Errorf("%s of %s with SNI %s: allowed = %t, want %v", c.action, c.policy, c.sni, passes, c.passes)
		}
	}
}

// TestDenialReasonKeepsTrailingDotOfSNI verifies the explanation recorded when
// a policy allows a connection with the SNI "shop.example.". The explanation
// must quote the name exactly as the client sent it, including the trailing
// dot.
func TestDenialReasonKeepsTrailingDotOfSNI(t *testing.T) {
	f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: metrics.NewStats()}), "n",
		ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.","rules":`+
			singlePolicyJSON("ALLOW", "p", `{"requested_server_name":{"prefix":"shop."}}`, matchAnyJSON)+`}`))
	conn := New("GET", "/").Conn
	conn.ServerName = "shop.example."
	conn.LogFieldsToCollect = telemetry.WantReasons
	if d := f.Connect(conn); d != nil || !strings.Contains(conn.Authz.Detail, `"shop.example."`) {
		t.Errorf(`denial %v, reason %q, want no denial and a reason that quotes "shop.example."`,
			d, conn.Authz.Detail)
	}
}

// TestPrincipalFallsBackToDNSOrSubject verifies that a client whose certificate
// has no URI SAN is matched by its DNS names or its subject.
func TestPrincipalFallsBackToDNSOrSubject(t *testing.T) {
	for name, passes := range map[string]bool{"web.example": true, "CN=web": true, "other.example": false} {
		f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: metrics.NewStats()}), "n",
			ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.","rules":`+
				singlePolicyJSON("ALLOW", "p", matchAnyJSON,
					`{"authenticated":{"principal_name":{"exact":"`+name+`"}}}`)+
				`}`))
		conn := New("GET", "/").Conn
		conn.TLS = true
		conn.PeerDNSSANs = []string{"web.example"}
		conn.PeerSubject = "CN=web"
		if d := f.Connect(conn); (d == nil) != passes {
			t.Errorf("policy for %s: Connect() = %v, want allowed = %v", name, d, passes)
		}
	}
}

// TestNetworkFilterCounters verifies that a dot is appended to a network
// filter's stat prefix if necessary, and that the filter has no per-policy
// counters.
func TestNetworkFilterCounters(t *testing.T) {
	stats, rules := metrics.NewStats(), singlePolicyJSON("ALLOW", "p", matchAnyJSON, matchAnyJSON)
	f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: stats}), "n",
		ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"db","rules":`+rules+`,"shadow_rules":`+rules+`}`))
	f.Connect(New("GET", "/").Conn)
	checkCounters(t, stats, map[string]uint64{"db.rbac.allowed": 1, "db.rbac.shadow_allowed": 1})
	for _, name := range []string{"db.rbac.policy.p.allowed", "db.rbac.policy.p.shadow_allowed"} {
		if _, ok := stats.Lookup(name); ok {
			t.Errorf("found counter %s, want none", name)
		}
	}
}

func TestNetworkFilterRejectsHTTPConfig(t *testing.T) {
	_, err := rbac.NewNetworkFilterCompiler(rbac.Options{Stats: metrics.NewStats()}).New("n", &httpv3.RBAC{})
	if err == nil || !strings.HasPrefix(err.Error(), "expected a network RBAC filter") {
		t.Errorf(`compile error = %v, want "expected a network RBAC filter"`, err)
	}
}

// TestUnknownDestinationMatchesDeny verifies that an unknown destination
// address matches a DENY rule on that address. It must not be mistaken for an
// address with port 0.
func TestUnknownDestinationMatchesDeny(t *testing.T) {
	f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: metrics.NewStats()}), "n",
		ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.","rules":`+
			singlePolicyJSON("DENY", "p", `{"destination_ip":{"address_prefix":"10.0.0.0","prefix_len":8}}`,
				matchAnyJSON)+`}`))
	conn := New("GET", "/").Conn
	conn.LocalAddr = netip.AddrPort{}
	if f.Connect(conn) == nil {
		t.Error("Connect() allowed the connection, want a denial")
	}
}

// TestSourceInAuditAndDenialLogs verifies how logs identify the source of a
// connection. The mesh principal is preferred. Without one, the audit log uses
// the certificate's URI SAN and the denial log uses the address.
func TestSourceInAuditAndDenialLogs(t *testing.T) {
	const audited = `{"action":"ALLOW","policies":{},"audit_logging_options":{"audit_condition":"ON_DENY_AND_ALLOW","logger_configs":[{"audit_logger":{"name":"s","typed_config":{"@type":"type.googleapis.com/envoy.extensions.rbac.audit_loggers.stream.v3.StdoutAuditLog"}}}]}}`
	for _, c := range []struct {
		what                         string
		change                       func(*filter.Conn)
		principal, loggedSource, log string
	}{
		{"in the mesh", func(*filter.Conn) {}, Principal, Principal, "10.0.0.1"},
		{
			"TLS outside of it", func(c *filter.Conn) {
				c.FilterState = filter.State{}
				c.TLS = true
				c.PeerURISAN = "spiffe://elsewhere/x"
			}, "spiffe://elsewhere/x", "10.0.0.1", "10.0.0.1",
		},
		{
			"a certificate without a URI", func(c *filter.Conn) {
				c.FilterState = filter.State{}
				c.TLS = true
			}, "",
			"10.0.0.1", "10.0.0.1",
		},
		{"nobody known", func(c *filter.Conn) { c.FilterState = filter.State{} }, "", "10.0.0.1", "10.0.0.1"},
		{
			"an address that is not known",
			func(c *filter.Conn) {
				c.FilterState = filter.State{}
				c.RemoteAddr = netip.AddrPort{}
			}, "", "", "",
		},
	} {
		var audit, log strings.Builder
		events := eventlog.New(slog.New(slog.NewJSONHandler(&log, nil)))
		o := rbac.Options{Stats: metrics.NewStats(), AuditWriter: &audit, DenialLogger: rbac.NewDenialLogger(events)}
		f := MustCompile(t, rbac.NewNetworkFilterCompiler(o), "n",
			ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.","rules":`+audited+`,"shadow_rules":`+audited+`}`))
		conn := New("GET", "/").Conn
		c.change(conn)
		if f.Connect(conn) == nil {
			t.Fatalf("%v: Connect() allowed the connection, want a denial", c.what)
		}
		ended, end := context.WithCancel(t.Context())
		end()
		if err := events.Run(ended); err != nil { // flushes the pending lines
			t.Fatal(err)
		}
		lines := strings.Split(strings.TrimSpace(audit.String()), "\n")
		if len(lines) != 2 {
			t.Fatalf("%s: audit log = %q, want two lines", c.what, lines)
		}
		for i, line := range lines {
			var l struct {
				Line struct {
					Principal, Source, Destination string
					Shadow                         bool
				} `json:"rbac_audit_log"`
			}
			err := json.Unmarshal([]byte(line), &l)
			if err != nil {
				t.Errorf("%s: decoding the audit log line %q: %v", c.what, line, err)
				continue
			}
			if l.Line.Principal != c.principal {
				t.Errorf("%s: logged principal = %q, want %q", c.what, l.Line.Principal, c.principal)
			}
			if l.Line.Source != c.log {
				t.Errorf("%s: logged source = %q, want %q", c.what, l.Line.Source, c.log)
			}
			if want := i == 0; l.Line.Shadow != want {
				t.Errorf("%s: logged shadow = %v, want %v", c.what, l.Line.Shadow, want)
			}
			if l.Line.Destination != "10.96.0.10:80" {
				t.Errorf("%s: logged destination = %q, want 10.96.0.10:80", c.what, l.Line.Destination)
			}
		}
		for line := range strings.Lines(log.String()) {
			var l struct{ Source string }
			if err := json.Unmarshal([]byte(line), &l); err != nil || l.Source != c.loggedSource {
				t.Errorf("%s: denial log = %s (error: %v), want source %q", c.what, line, err, c.loggedSource)
			}
		}
		if n := strings.Count(log.String(), "\n"); n != 2 {
			t.Errorf("%s: the log has %d lines, want 2", c.what, n)
		}
	}
}

// TestRBACUsesStatPrefixAndMeasuresEvaluationTime verifies that RBAC counter
// names include the HTTP connection manager's stat prefix. It also verifies
// that the time spent evaluating policies is measured only if telemetry reports
// it, and that it covers all RBAC filters of the request.
func TestRBACUsesStatPrefixAndMeasuresEvaluationTime(t *testing.T) {
	stats := metrics.NewStats()
	f, err := rbac.NewHTTPCompiler(rbac.Options{Stats: stats}).NewWithStatPrefix("inbound", "n",
		ParseJSON(t, &httpv3.RBAC{}, `{"rules":`+singlePolicyJSON("ALLOW", "ns[shop]-policy[get]-rule[0]",
			methodPermissionJSON("GET"), matchAnyJSON)+`,"shadow_rules":`+
			singlePolicyJSON("DENY", "try", methodPermissionJSON("PUT"), matchAnyJSON)+`}`))
	testutil.NoError(t, err)
	if got := f.(filter.PolicyHolder).AuthzPolicyNames(); !slices.Equal(got, []string{"shop/get", "try"}) {
		t.Errorf("AuthzPolicyNames() = %q, want shop/get and try", got)
	}
	x := New("GET", "/")
	f.Request(x)
	if x.Record.Timing.PolicyStart != 0 || x.Record.Timing.PolicyEnd != 0 {
		t.Error("policy time was measured without a consumer, want zero times")
	}
	x = New("GET", "/")
	x.Record.Wanted = telemetry.WantPolicyTime
	x.Record.Start = time.Now().Add(-time.Second)
	f.Request(x)
	start, end := x.Record.Timing.PolicyStart, x.Record.Timing.PolicyEnd
	if start < telemetry.At(time.Second) || end < start {
		t.Errorf("policy time = %v to %v, want an interval that starts after 1s", start, end)
	}
	x.Record.Start = x.Record.Start.Add(-time.Second)
	f.Request(x)
	if x.Record.Timing.PolicyStart != start || x.Record.Timing.PolicyEnd < telemetry.At(2*time.Second) {
		t.Errorf("policy time after a second filter = %v to %v, want the same start and an end of at least 2s",
			x.Record.Timing.PolicyStart, x.Record.Timing.PolicyEnd)
	}
	checkCounters(t, stats, map[string]uint64{"http.inbound.rbac.allowed": 3, "http.inbound.rbac.shadow_allowed": 3})
}

// fakeRouteMetadata provides fixed route metadata in the namespace "shop".
type fakeRouteMetadata struct{ telemetry.Metadata }

func (fakeRouteMetadata) Lookup(source telemetry.MetadataSource, namespace string, _ []string) *structpb.Value {
	if source != telemetry.MetadataRoute || namespace != "shop" {
		return nil
	}
	return structpb.NewStructValue(&structpb.Struct{
		Fields: map[string]*structpb.Value{"level": structpb.NewStringValue("admin")},
	})
}

// TestPolicyMatchesRouteMetadata verifies that a policy can match the route's
// metadata, and does not match a request without metadata.
func TestPolicyMatchesRouteMetadata(t *testing.T) {
	f := buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+
		singlePolicyJSON("DENY", "p", matchAnyJSON,
			`{"sourced_metadata":{"metadata_source":"ROUTE","metadata_matcher":{"filter":"shop","path":[{"key":"level"}],"value":{"string_match":{"exact":"admin"}}}}}`)+`}`)
	x := New("GET", "/")
	x.Record.Metadata = fakeRouteMetadata{}
	if f.Request(x) != filter.Stop {
		t.Error("a policy on route metadata did not match, want Stop")
	}
	x = New("GET", "/")
	x.Record.Metadata = nil
	if f.Request(x) != filter.Continue {
		t.Error("Request() without route metadata was denied, want Continue")
	}
}

// TestPerRouteShadowStatPrefix verifies that a route's shadow rules write
// metadata under the route's prefix, or under the filter's prefix if the route
// has none.
func TestPerRouteShadowStatPrefix(t *testing.T) {
	f := buildHTTPFilter(t, metrics.NewStats(), `{"shadow_rules_stat_prefix":"filter_"}`)
	for prefix, key := range map[string]string{
		"": "filter_shadow_engine_result", "route_": "route_shadow_engine_result",
	} {
		r, err := rbac.NewHTTPCompiler(rbac.Options{}).NewPerRouteConfig(ParseJSON(t, &httpv3.RBACPerRoute{},
			`{"rbac":{"shadow_rules_stat_prefix":"`+prefix+`","shadow_rules":{}}}`))
		testutil.NoError(t, err)
		x := New("GET", "/")
		SetPerRouteConfig(x, r)
		if f.Request(x) != filter.Continue || metadataString(x, key) != "denied" {
			t.Errorf("prefix %q: metadata = %v, want Continue with %v = denied",
				prefix, x.Metadata.NamespaceAsStruct(httpMetadataNamespace), key)
		}
	}
}
