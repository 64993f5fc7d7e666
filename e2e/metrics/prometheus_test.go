package metrics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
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
	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// podIP is the address of the waypoint's pod in the mesh of package fake.
const podIP = "10.244.0.9"

// server is Prometheus without its web interface: its scraper, its database, its query engine.
type promServer struct {
	t       *testing.T
	db      *tsdb.DB
	engine  *promql.Engine
	scraper *scrape.Manager
	jobs    []string
	started time.Time
}

// interval between scrapes: Istio's 15 s would make the test slow.
const scrapeInterval = 500 * time.Millisecond

// istioJob is the job of Istio's Prometheus that scrapes pods by their annotations, as its addon configures it.
const istioJob = "kubernetes-pods"

// portJob is how Istio's documentation lets one scrape 15090, by the name of the container's port.
const portJobYAML = `
job_name: envoy-stats
metrics_path: /stats/prometheus
relabel_configs:
- source_labels: [__meta_kubernetes_pod_container_port_name]
  action: keep
  regex: '.*-envoy-prom'
`

// startPrometheus scrapes the ports of a waypoint's pod with the jobs that are named. Discovery has found the pod that our chart makes
// (which is the one that istiod makes: package chart sees to that), at the address of its ports.
func startPrometheus(t *testing.T, a *admin.Server, jobs ...string) *promServer {
	t.Helper()
	s := &promServer{t: t, jobs: jobs, started: time.Now()}
	var err error
	s.db, err = tsdb.Open(t.TempDir(), slog.New(slog.DiscardHandler), nil, tsdb.DefaultOptions(), nil)
	testutil.NoError(t, err)
	t.Cleanup(func() { testutil.NoError(t, s.db.Close()) })
	s.engine = promql.NewEngine(promql.EngineOpts{
		MaxSamples: 50e6, Timeout: time.Minute, LookbackDelta: 5 * time.Minute, EnableAtModifier: true,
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
	go func() { _ = s.scraper.Run(found) }() // ends with Stop
	t.Cleanup(s.scraper.Stop)
	return s
}

// scrapeConfig takes jobs out of the configuration of Istio's Prometheus addon, and portJob. What they discover is given to them by
// the test, so that the part that asks an API server is left out.
func scrapeConfig(t *testing.T, jobs []string) *config.Config {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(istioDir(t), "samples/addons/prometheus.yaml"))
	testutil.NoError(t, err)
	var addon map[string]any
	for _, doc := range strings.Split(string(raw), "\n---") {
		var c corev1.ConfigMap
		if yaml.Unmarshal([]byte(doc), &c) == nil && c.Kind == "ConfigMap" && c.Data["prometheus.yml"] != "" {
			testutil.NoError(t, yaml.Unmarshal([]byte(c.Data["prometheus.yml"]), &addon))
		}
	}
	var more map[string]any
	testutil.NoError(t, yaml.Unmarshal([]byte(portJobYAML), &more))
	var keep []any
	for _, j := range append(addon["scrape_configs"].([]any), more) {
		job := j.(map[string]any)
		if slices.Contains(jobs, job["job_name"].(string)) {
			delete(job, "kubernetes_sd_configs")
			keep = append(keep, job)
		}
	}
	if len(keep) != len(jobs) {
		t.Fatalf("jobs %q: %d are there", jobs, len(keep))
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

// discovered is what Prometheus's discovery (role pod) makes of the pod of our chart: a target for each port of each container.
func discoveredTargets(t *testing.T) *targetgroup.Group {
	t.Helper()
	rendered, err := chart.Render(t.Context(), charts.Waypoint(), "waypoint", "default", "")
	testutil.NoError(t, err)
	objects, err := chart.Decode(rendered.Manifests)
	testutil.NoError(t, err)
	pod := objects.Deployments["default/waypoint"].Spec.Template
	g := &targetgroup.Group{Source: "pod/default/waypoint", Labels: model.LabelSet{
		"__meta_kubernetes_namespace": "default", "__meta_kubernetes_pod_name": "waypoint-abc",
		"__meta_kubernetes_pod_ip":    podIP,
		"__meta_kubernetes_pod_phase": "Running", "__meta_kubernetes_pod_node_name": "node-1",
	}}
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

// await waits for n scrapes that worked since the time given, of each job.
func (s *promServer) waitForScrapes(n int, since time.Time) {
	s.t.Helper()
	fake.Eventually(s.t, fmt.Sprintf("%d scrapes", n), func() error {
		for job, targets := range s.scraper.TargetsActive() {
			if len(targets) != 1 {
				return fmt.Errorf("job %s has %d targets", job, len(targets))
			}
			// Prometheus allows a scrape no more than the interval. One that a busy machine has made late does not count.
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
				return fmt.Errorf("%d of %d", got, n)
			}
		}
		if len(m) != len(s.jobs) {
			return fmt.Errorf("%d targets are up", len(m))
		}
		return nil
	})
}

// samples are those of a metric that have been scraped, as they are. (Queries are not closed here: that would take back the points.)
func (s *promServer) rawSamples(metric string) promql.Matrix {
	s.t.Helper()
	q, err := s.engine.NewInstantQuery(s.t.Context(), s.db, nil, metric+"[1h]", time.Now())
	testutil.NoError(s.t, err)
	m, err := q.Exec(s.t.Context()).Matrix()
	testutil.NoError(s.t, err)
	return m
}

// query asks for a range, from the start until now, as a panel of a dashboard does.
func (s *promServer) queryRange(text string) promql.Matrix {
	s.t.Helper()
	q, err := s.engine.NewRangeQuery(s.t.Context(), s.db, nil, text, s.started, time.Now(), scrapeInterval)
	if err != nil {
		s.t.Fatalf("%s: %v", text, err)
	}
	m, err := q.Exec(s.t.Context()).Matrix()
	if err != nil {
		s.t.Fatalf("%s: %v", text, err)
	}
	return m
}

// series are the label sets of an answer that have a number at some time.
func (s *promServer) labelSets(text string) (out []map[string]string) {
	s.t.Helper()
	for _, series := range s.queryRange(text) {
		if slices.ContainsFunc(series.Floats, func(p promql.FPoint) bool { return !math.IsNaN(p.F) }) {
			out = append(out, series.Metric.Map())
		}
	}
	return out
}
