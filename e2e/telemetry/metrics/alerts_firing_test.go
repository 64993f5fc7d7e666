package metrics

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/textparse"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// failingMeshYAML defines a service without pods, a service that fails closed
// because of a missing plugin, a skipped plugin, an unreachable authorization
// service, and an access log on a full disk.
const failingMeshYAML = `
apiVersion: v1
kind: Service
metadata: {name: orders}
spec: {clusterIP: 10.96.1.2, selector: {app: nobody}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: authz, labels: {istio.io/use-waypoint: none}}
spec: {clusterIP: 10.96.0.20, selector: {app: nobody}, ports: [{name: http, port: 9000}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: ask}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  action: CUSTOM
  provider: {name: authz}
  rules: [{to: [{operation: {paths: [/ask]}}]}]
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: closed}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  url: file:///plugins/none.wasm
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: skipped}
spec:
  targetRefs: [{kind: Service, group: "", name: orders}]
  url: file:///plugins/none.wasm
  failStrategy: FAIL_OPEN
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: full}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  accessLogging: [{providers: [{name: full}]}]
`

const brokenRouteYAML = `
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: regex}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: HTTP_ROUTE
    match: {context: SIDECAR_INBOUND, routeConfiguration: {name: "inbound-vip|80|http|echo-v2.default.svc.cluster.local"}}
    patch: {operation: MERGE, value: {match: {safe_regex: {regex: "/(("}}}}
`

// TestEachAlertFires verifies that each alert of the chart fires when its
// problem persists. It causes the problems in several waypoints and scrapes
// them before and after. It then extrapolates those scrapes over twelve minutes
// and evaluates the rules with Prometheus's rule engine.
func TestEachAlertFires(t *testing.T) {
	m := fake.Start(t, fake.Options{
		Manifests: failingMeshYAML,
		MeshConfig: `
extensionProviders:
- name: authz
  envoyExtAuthzHttp: {service: authz.default.svc.cluster.local, port: 9000, timeout: 10s}
- name: full
  envoyFileAccessLog: {path: /dev/full}`,
	})
	ca, err := testmesh.NewCA() // not the mesh's CA
	testutil.NoError(t, err)
	foreignIdentity, err := ca.Issue("default", "waypoint")
	testutil.NoError(t, err)
	withCertificate := identity.NewStore(identity.StoreOptions{})
	testutil.NoError(t, errors.Join(withCertificate.SetWorkloadCert(foreignIdentity.CertPEM,
		foreignIdentity.KeyPEM), withCertificate.SetTrustAnchors(ca.RootPEM)))
	listen := func(netip.AddrPort) (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") }
	pods := map[string]*waypoint.Server{"main": m.Waypoint}
	// The limit is brief because the other waypoints cannot connect while it
	// applies.
	withLowFileDescriptorLimit(t, func() { pods["without-files"] = newExtraWaypoint(t, m, withCertificate, listen) })
	pods["uncertified"] = newExtraWaypoint(t, m, identity.NewStore(identity.StoreOptions{}), listen)
	pods["without-port"] = newExtraWaypoint(t, m, withCertificate, func(netip.AddrPort) (net.Listener, error) {
		return nil, errors.New("address already in use")
	})
	for _, s := range pods {
		if s != m.Waypoint {
			go func() { _ = s.Run(t.Context()) }() // runs until the test ends
		}
	}
	testutil.WaitFor(t, "the waypoint without file descriptors to listen", func() bool {
		return len(pods["without-files"].ListenAddrs()) != 0
	})

	before := scrapeAllPods(t, pods)
	for range 3 {
		m.RunFixtureLine(t, "GET orders:80/ => 503")
		m.RunFixtureLine(t, "GET echo:80/ask => 403")
	}
	m.Istiod.Apply(brokenRouteYAML)
	if c, err := tls.Dial("tcp", m.Waypoint.ListenAddrs()[0].String(), foreignIdentity.TLSConfig("")); err == nil {
		_, _ = io.ReadAll(c) // the proxy rejects it after the handshake
		_ = c.Close()
	}
	if c, err := net.Dial("tcp", pods["without-files"].ListenAddrs()[0].String()); err == nil {
		_, _ = io.ReadAll(c)
		_ = c.Close()
	}
	testutil.Eventually(t, "the invalid route to be held back", func() error {
		return checkMetricLine(t, m.Waypoint, `waypoint_config_behind{serves="last_good"} 1`)
	})
	testutil.Eventually(t, "the waypoint without a port", func() error {
		return checkMetricLine(t, pods["without-port"], `waypoint_problems{problem="port_closed"} 1`)
	})
	m.Istiod.Stop()
	for _, s := range []string{"istiod_away", "clients_refused", "service_down"} {
		testutil.Eventually(t, s, func() error {
			return checkMetricLine(t, m.Waypoint, `waypoint_problems{problem="`+s+`"} 1`)
		})
	}
	testutil.Eventually(t, "the waypoint without a certificate", func() error {
		return checkMetricLine(t, pods["uncertified"], `waypoint_problems{problem="certificate"} 1`)
	})
	// the log is flushed once per second.
	testutil.WaitFor(t, "the access log to report the full disk", func() bool {
		return checkMetricLine(t, m.Waypoint, "waypoint_access_log_errors_total 0") != nil
	})
	// Four waypoints and an istiod need far more than this limit. The tests of
	// e2e/memory check the alert with a real overload.
	pods["without-port"].SetMemoryLimit(16 << 20)
	after := scrapeAllPods(t, pods)
	pods["without-port"].SetMemoryLimit(1 << 50)

	for alert, firing := range evaluateAlerts(t, before, after) {
		if !firing {
			t.Errorf("alert %s is not firing, want it to fire", alert)
		}
	}
}

// newExtraWaypoint creates an additional waypoint with the same configuration
// as the waypoint of m.
func newExtraWaypoint(
	t *testing.T, m *fake.Mesh, store *identity.SecretStore, listen func(netip.AddrPort) (net.Listener, error),
) *waypoint.Server {
	t.Helper()
	s, err := waypoint.New(waypoint.Config{
		Node:    m.Waypoint.Node(),
		XDS:     xdsclient.Config{Target: m.Istiod.Addr, Plaintext: true},
		Secrets: store,
		Listen:  listen,
		Logger:  slog.New(slog.DiscardHandler),
	})
	testutil.NoError(t, err)
	return s
}

// withLowFileDescriptorLimit calls f while the file descriptor limit is too low
// for the process to open any more files.
func withLowFileDescriptorLimit(t *testing.T, f func()) {
	t.Helper()
	var limit syscall.Rlimit
	testutil.NoError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	few := limit
	few.Cur = 12
	testutil.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &few))
	defer func() { testutil.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit)) }()
	f()
}

func checkMetricLine(t *testing.T, s *waypoint.Server, line string) error {
	t.Helper()
	if text := scrapeMetricsText(t, s); !strings.Contains(text, line+"\n") {
		return fmt.Errorf("the metrics lack the line %s", line)
	}
	return nil
}

func scrapeMetricsText(t *testing.T, s *waypoint.Server) string {
	t.Helper()
	var b strings.Builder
	testutil.NoError(t, s.MetricsRegistry().WriteProxy(&b))
	return b.String()
}

// scrapeAllPods returns the samples of all series of the given pods, with the
// target labels that Prometheus would add.
func scrapeAllPods(t *testing.T, pods map[string]*waypoint.Server) map[string]scrapedSample {
	t.Helper()
	all := map[string]scrapedSample{}
	for pod, s := range pods {
		p, err := textparse.New([]byte(scrapeMetricsText(t, s)), "text/plain", nil, textparse.ParserOptions{})
		testutil.NoError(t, err)
		kind := model.MetricTypeUnknown
		for {
			entry, err := p.Next()
			if errors.Is(err, io.EOF) {
				break
			}
			testutil.NoError(t, err)
			switch entry {
			case textparse.EntryType:
				_, kind = p.Type()
			case textparse.EntrySeries:
				var l labels.Labels
				p.Labels(&l)
				l = labels.NewBuilder(l).Set("namespace", "default").Set("pod", pod).Labels()
				_, _, v := p.Series()
				all[l.String()] = scrapedSample{l, v, kind != model.MetricTypeGauge}
			}
		}
	}
	return all
}

type scrapedSample struct {
	labels    labels.Labels
	value     float64
	isCounter bool
}

// evaluateAlerts runs the Helm chart's Prometheus alert rules on twelve minutes
// of simulated metrics. It returns a map from each alert's name to whether the
// alert fired.
//
// The metrics are extrapolated from two real scrapes, before and after. A gauge
// stays at its value in after. A counter increases at every simulated scrape by
// its difference between before and after.
func evaluateAlerts(t *testing.T, before, after map[string]scrapedSample) map[string]bool {
	t.Helper()
	firing := map[string]bool{}
	runAlertRules(t, 15*time.Second, 12*time.Minute,
		func(step int, elapsed time.Duration) (samples []scrapedSample) {
			for key, s := range after {
				if s.isCounter {
					s.value += float64(step) * (s.value - before[key].value)
				} else if strings.Contains(key, "_behind_seconds") { // an age keeps growing with time
					s.value += elapsed.Seconds()
				}
				samples = append(samples, s)
			}
			return samples
		},
		func(_ time.Duration, r *rules.AlertingRule) {
			firing[r.Name()] = firing[r.Name()] || r.State() == rules.StateFiring
		})
	return firing
}

// runAlertRules evaluates the Helm chart's alert rules with Prometheus's rule
// engine, once per interval of simulated time. At each step, it stores the samples
// that scrape returns, and then passes each evaluated rule to observe.
func runAlertRules(
	t *testing.T, interval, duration time.Duration,
	scrape func(step int, elapsed time.Duration) []scrapedSample,
	observe func(elapsed time.Duration, r *rules.AlertingRule),
) {
	t.Helper()
	db, err := tsdb.Open(t.TempDir(), slog.New(slog.DiscardHandler), nil, tsdb.DefaultOptions(), nil)
	testutil.NoError(t, err)
	defer func() { testutil.NoError(t, db.Close()) }()
	engine := promql.NewEngine(promql.EngineOpts{
		MaxSamples:    50e6,
		Timeout:       time.Minute,
		LookbackDelta: 5 * time.Minute,
	})
	manager := rules.NewManager(&rules.ManagerOptions{
		QueryFunc:            rules.EngineQueryFunc(engine, db),
		NotifyFunc:           func(context.Context, string, ...*rules.Alert) {},
		Context:              t.Context(),
		AppendableV2:         db,
		Queryable:            db,
		Logger:               slog.New(slog.DiscardHandler),
		Registerer:           prometheus.NewRegistry(),
		Parser:               parser.NewParser(parser.Options{}),
		NameValidationScheme: model.LegacyValidation,
	})
	groups, errs := manager.LoadGroups(interval, labels.EmptyLabels(), "", nil, false,
		"../../../charts/waypoint/alerts.yaml")
	testutil.NoError(t, errors.Join(errs...))
	start := time.Now().Add(-duration)
	for step := range int(duration / interval) {
		elapsed := time.Duration(step) * interval
		at := start.Add(elapsed)
		app := db.Appender(t.Context())
		for _, s := range scrape(step, elapsed) {
			_, err := app.Append(storage.SeriesRef(0), s.labels, at.UnixMilli(), s.value)
			testutil.NoError(t, err)
		}
		testutil.NoError(t, app.Commit())
		for _, g := range groups {
			g.Eval(t.Context(), at)
			for _, r := range g.AlertingRules() {
				testutil.NoError(t, r.LastError())
				observe(elapsed, r)
			}
		}
	}
}
