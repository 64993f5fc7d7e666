package metrics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	commonconfig "github.com/prometheus/common/config"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/discovery/targetgroup"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/scrape"
	"github.com/prometheus/prometheus/tsdb"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/e2e/chart"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// podIP is the address of the waypoint's pod in the mesh of package fake.
const podIP = "10.244.0.9"

// A promServer is an in-process Prometheus without its web interface. It has
// the scraper, the database and the query engine.
type promServer struct {
	t              *testing.T
	db             *tsdb.DB
	queryEngine    *promql.Engine
	scraper        *scrape.Manager
	scrapeJobNames []string
	startTime      time.Time
}

// scrapeInterval is the time between scrapes. Istio's 15 s would make the tests
// slow.
const scrapeInterval = 500 * time.Millisecond

// istioScrapeJob is the name of the job in Istio's Prometheus addon that
// scrapes pods by their annotations.
const istioScrapeJob = "kubernetes-pods"

// envoyStatsJobYAML is the job from Istio's documentation that scrapes port
// 15090, selected by the name of the container port.
const envoyStatsJobYAML = `
job_name: envoy-stats
metrics_path: /stats/prometheus
relabel_configs:
- source_labels: [__meta_kubernetes_pod_container_port_name]
  action: keep
  regex: '.*-envoy-prom'
`

// startPrometheus starts an in-process Prometheus that scrapes the waypoint's
// admin server with the named scrape jobs. Its only target is the pod that the
// Helm chart renders. The chart's tests verify that this pod matches the one
// that istiod creates. Connections to the pod's address are redirected to the
// admin server's ports.
func startPrometheus(t *testing.T, a *admin.Server, jobs ...string) *promServer {
	t.Helper()
	s := &promServer{t: t, scrapeJobNames: jobs, startTime: time.Now()}
	var err error
	s.db, err = tsdb.Open(t.TempDir(), slog.New(slog.DiscardHandler), nil, tsdb.DefaultOptions(), nil)
	testutil.NoError(t, err)
	t.Cleanup(func() { testutil.NoError(t, s.db.Close()) })
	s.queryEngine = promql.NewEngine(promql.EngineOpts{
		MaxSamples:           50e6,
		Timeout:              time.Minute,
		LookbackDelta:        5 * time.Minute,
		EnableAtModifier:     true,
		EnableNegativeOffset: true,
	})
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		real := map[string]net.Addr{podIP + ":15020": a.StatusAddr(), podIP + ":15090": a.PrometheusAddr()}[address]
		if real == nil {
			return nil, fmt.Errorf("nothing listens at %s", address)
		}
		var d net.Dialer
		return d.DialContext(ctx, network, real.String())
	}
	s.scraper, err = scrape.NewManager(&scrape.Options{
		DiscoveryReloadInterval: model.Duration(10 * time.Millisecond),
		HTTPClientOptions: []commonconfig.HTTPClientOption{
			commonconfig.WithDialContextFunc(dial), commonconfig.WithKeepAlivesDisabled(),
		},
	}, slog.New(slog.DiscardHandler), nil, s.db, nil, prometheus.NewRegistry())
	testutil.NoError(t, err)
	testutil.NoError(t, s.scraper.ApplyConfig(scrapeConfig(t, jobs)))
	found := make(chan map[string][]*targetgroup.Group, 1)
	groups := map[string][]*targetgroup.Group{}
	for _, job := range jobs {
		groups[job] = []*targetgroup.Group{discoveredTargets(t)}
	}
	found <- groups
	go func() { _ = s.scraper.Run(found) }() // returns after Stop
	t.Cleanup(s.scraper.Stop)
	return s
}

// scrapeConfig returns a configuration with the named jobs, taken from Istio's
// Prometheus addon and from envoyStatsJobYAML. It removes their Kubernetes
// service discovery, because the test supplies the targets.
func scrapeConfig(t *testing.T, jobs []string) *config.Config {
	t.Helper()
	raw := testutil.ReadFile(t, filepath.Join(istioDir(t), "samples/addons/prometheus.yaml"))
	var addon map[string]any
	for _, doc := range strings.Split(raw, "\n---") {
		var c corev1.ConfigMap
		if yaml.Unmarshal([]byte(doc), &c) == nil && c.Kind == "ConfigMap" && c.Data["prometheus.yml"] != "" {
			testutil.NoError(t, yaml.Unmarshal([]byte(c.Data["prometheus.yml"]), &addon))
		}
	}
	var more map[string]any
	testutil.NoError(t, yaml.Unmarshal([]byte(envoyStatsJobYAML), &more))
	var keep []any
	for _, j := range append(addon["scrape_configs"].([]any), more) {
		job := j.(map[string]any)
		if slices.Contains(jobs, job["job_name"].(string)) {
			delete(job, "kubernetes_sd_configs")
			keep = append(keep, job)
		}
	}
	if len(keep) != len(jobs) {
		t.Fatalf("found %d of the jobs %q, want all", len(keep), jobs)
	}
	text, err := yaml.Marshal(map[string]any{
		"global": map[string]any{
			"scrape_interval": scrapeInterval.String(), "scrape_timeout": scrapeInterval.String(),
		},
		"scrape_configs": keep,
	})
	testutil.NoError(t, err)
	c, err := config.Load(string(text), slog.New(slog.DiscardHandler))
	testutil.NoError(t, err)
	return c
}

// discoveredTargets returns the targets that Prometheus's pod discovery would
// produce for the chart's pod: one for each port of each container.
func discoveredTargets(t *testing.T) *targetgroup.Group {
	t.Helper()
	rendered, err := chart.Render(t.Context(), charts.WaypointChartFS(), "waypoint", "default", "")
	testutil.NoError(t, err)
	objects, err := chart.Decode(rendered.Manifests)
	testutil.NoError(t, err)
	pod := objects.Deployments["default/waypoint"].Spec.Template
	g := &targetgroup.Group{
		Source: "pod/default/waypoint",
		Labels: model.LabelSet{
			"__meta_kubernetes_namespace": "default", "__meta_kubernetes_pod_name": "waypoint-abc",
			"__meta_kubernetes_pod_ip":    podIP,
			"__meta_kubernetes_pod_phase": "Running", "__meta_kubernetes_pod_node_name": "node-1",
		},
	}
	odd := regexp.MustCompile(`[^a-zA-Z0-9_]`)
	for prefix, set := range map[string]map[string]string{"annotation": pod.Annotations, "label": pod.Labels} {
		for k, v := range set {
			name := odd.ReplaceAllString(k, "_")
			g.Labels[model.LabelName("__meta_kubernetes_pod_"+prefix+"_"+name)] = model.LabelValue(v)
			g.Labels[model.LabelName("__meta_kubernetes_pod_"+prefix+"present_"+name)] = "true"
		}
	}
	for _, c := range pod.Spec.Containers {
		for _, p := range c.Ports {
			g.Targets = append(g.Targets, model.LabelSet{
				"__address__": model.LabelValue(fmt.Sprintf("%s:%d", podIP,
					p.ContainerPort)),
				"__meta_kubernetes_pod_container_name":      model.LabelValue(c.Name),
				"__meta_kubernetes_pod_container_port_name": model.LabelValue(p.Name),
			})
		}
	}
	return g
}

// waitForScrapes waits until each job has had n successful scrapes after since.
func (s *promServer) waitForScrapes(n int, since time.Time) {
	s.t.Helper()
	testutil.Eventually(s.t, fmt.Sprintf("%d scrapes", n), func() error {
		for job, targets := range s.scraper.TargetsActive() {
			if len(targets) != 1 {
				return fmt.Errorf("job %s has %d targets, want 1", job, len(targets))
			}
			// Prometheus limits a scrape's timeout to the interval. Ignore a
			// scrape that timed out because the machine was busy.
			if err := targets[0].LastError(); err != nil && !errors.Is(err, context.DeadlineExceeded) {
				s.t.Fatalf("job %s: scrape of %s: %v", job, targets[0].URL(), err)
			}
		}
		m := s.rawSamples("up")
		for _, series := range m {
			got := 0
			for _, p := range series.Floats {
				if p.F == 1 && time.UnixMilli(p.T).After(since) {
					got++
				}
			}
			if got < n {
				return fmt.Errorf("got %d scrapes, want at least %d", got, n)
			}
		}
		if len(m) != len(s.scrapeJobNames) {
			return fmt.Errorf("%d targets are up, want %d", len(m), len(s.scrapeJobNames))
		}
		return nil
	})
}

// rawSamples returns the scraped samples of metric from the last hour. It does
// not close the query, because that would release the returned points.
func (s *promServer) rawSamples(metric string) promql.Matrix {
	s.t.Helper()
	q, err := s.queryEngine.NewInstantQuery(s.t.Context(), s.db, nil, metric+"[1h]", time.Now())
	testutil.NoError(s.t, err)
	m, err := q.Exec(s.t.Context()).Matrix()
	testutil.NoError(s.t, err)
	return m
}

// queryRange evaluates text over the range from the server's start until now,
// as a dashboard panel does.
func (s *promServer) queryRange(text string) promql.Matrix {
	s.t.Helper()
	q, err := s.queryEngine.NewRangeQuery(s.t.Context(), s.db, nil, text, s.startTime, time.Now(), scrapeInterval)
	if err != nil {
		s.t.Fatalf("NewRangeQuery(%q) failed: %v", text, err)
	}
	m, err := q.Exec(s.t.Context()).Matrix()
	if err != nil {
		s.t.Fatalf("query %q failed: %v", text, err)
	}
	return m
}

// queryLabelSets evaluates the range query text and returns the label sets of
// the series that have at least one value other than NaN.
func (s *promServer) queryLabelSets(text string) (out []map[string]string) {
	s.t.Helper()
	for _, series := range s.queryRange(text) {
		if slices.ContainsFunc(series.Floats, func(p promql.FPoint) bool { return !math.IsNaN(p.F) }) {
			out = append(out, series.Metric.Map())
		}
	}
	return out
}
