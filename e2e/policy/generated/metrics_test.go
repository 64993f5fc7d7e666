//go:build prometheus

package generated

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"github.com/klauspost/compress/s2"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/prompb"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A scrape holds the value of each series at one time.
type scrape map[string]*model.Sample

// add adds value to a series of the pod namespace/name.
func (s scrape) add(namespace, name string, series model.Metric, value model.SampleValue) {
	series = series.Clone()
	series["namespace"] = model.LabelValue(namespace)
	series["pod"] = model.LabelValue(name + "-5d8f7c9b6-x2k4p")
	key := series.String()
	if s[key] == nil {
		s[key] = &model.Sample{Metric: series}
	}
	s[key].Value += value
}

// measure sends requests through m, and returns their outcomes and the metrics of
// all proxies. Those of the waypoints are real.
func measure(t *testing.T, m Mesh, requests []Request) (all [][]Outcome, s scrape) {
	t.Helper()
	s = scrape{}
	Run(t, m, func(c *Cluster) {
		for _, r := range requests {
			c.onDeliver = func(p *pod, f flow, o Outcome) { s.addInbound(c, p, f, o) }
			// A waypoint picks one of two endpoints at random.
			var outcomes []Outcome
			for range 4 {
				outcomes = append(outcomes, c.Send(r)...)
			}
			all = append(all, outcomes)
		}
		s.add("istio-system", "ztunnel", model.Metric{"__name__": "istio_build", "component": "ztunnel"}, 1)
		for _, p := range c.pods {
			switch p.kind {
			case waypointPod:
				s.addWaypoint(t, c.waypointOf(p))
			case sidecarPod, gatewayPod:
				s.add(p.namespace, p.name, model.Metric{"__name__": "istio_build", "component": "proxy"}, 1)
			default:
			}
		}
	})
	return all, s
}

func (s scrape) addWaypoint(t *testing.T, w *runningWaypoint) {
	t.Helper()
	// A call is counted when it has ended.
	for _, pool := range w.clients {
		pool.Close()
	}
	testutil.Eventually(t, "the waypoint's connections to close", func() error {
		if _, open := w.server.ConnectionCounts(); open > 0 {
			return fmt.Errorf("%d connections are open, want 0", open)
		}
		return nil
	})
	var text bytes.Buffer
	testutil.NoError(t, w.server.MetricsRegistry().WriteProxy(&text))
	parser := expfmt.NewTextParser(model.UTF8Validation)
	for name, family := range testutil.Must(parser.TextToMetricFamilies(&text)) {
		// The histograms are large, and the commands do not read them.
		if name != "istio_build" && !strings.HasSuffix(name, "_total") && !strings.Contains(name, "dry_run") {
			continue
		}
		for _, sample := range testutil.Must(expfmt.ExtractSamples(&expfmt.DecodeOptions{}, family)) {
			s.add(w.pod.namespace, w.pod.name, sample.Metric, sample.Value)
		}
	}
}

// addInbound counts f as the ztunnel or sidecar of p would.
func (s scrape) addInbound(c *Cluster, p *pod, f flow, o Outcome) {
	if (p.kind != ambientPod && p.kind != sidecarPod) || o.Decision == Unreachable {
		return
	}
	labels := map[string]string{
		"reporter": "destination", "response_flags": "-",
		"destination_workload": p.name, "destination_workload_namespace": p.namespace,
		"destination_service": "unknown", "destination_service_namespace": "unknown",
		"source_principal": "spiffe://" + f.identity, "connection_security_policy": "mutual_tls",
	}
	if client := c.pods[f.Client]; f.identity == "" {
		labels["source_principal"] = "unknown"
		labels["connection_security_policy"] = "none"
		labels["source_workload"] = client.name
		labels["source_workload_namespace"] = client.namespace
	}
	// Both proxies guess the Service from the port.
	_, w := c.lookup(p.ip)
	for _, key := range slices.Sorted(maps.Keys(w.GetServices())) {
		for _, port := range w.GetServices()[key].GetPorts() {
			if port.GetTargetPort() == uint32(f.to.Port()) {
				labels["destination_service_namespace"], labels["destination_service"], _ = strings.Cut(key, "/")
			}
		}
	}
	count := func(name string) {
		series := model.Metric{"__name__": model.LabelValue(name)}
		for label, value := range labels {
			series[model.LabelName(label)] = model.LabelValue(value)
		}
		if p.kind == ambientPod {
			s.add("istio-system", "ztunnel", series, 1)
		} else {
			s.add(p.namespace, p.name, series, 1)
		}
	}
	switch {
	case o.By == "a sidecar that requires TLS": // no filter chain, so no metrics
	case p.kind == sidecarPod && c.envoyOf(p).parsesHTTP(&f):
		labels["response_code"] = strconv.Itoa(o.Status)
		count("istio_requests_total")
	default:
		count("istio_tcp_connections_opened_total")
		if p.kind == ambientPod && o.Decision == Deny {
			labels["response_flags"] = "DENY"
		}
		count("istio_tcp_connections_closed_total")
	}
}

func (e *envoy) parsesHTTP(f *flow) bool {
	l := e.listener("virtualInbound")
	if f.transport == hbone {
		l = e.listener("main_internal")
	}
	filters := selectChain(l, f).GetFilters()
	_, ok := e.config(filters[len(filters)-1].GetTypedConfig()).(*hcmv3.HttpConnectionManager)
	return ok
}

// startPrometheus starts an empty Prometheus server and returns its URL.
func startPrometheus(t *testing.T) string {
	t.Helper()
	address := portalloc.ClaimLoopbackAddress(t)
	cmd := exec.CommandContext(t.Context(), "prometheus", "--config.file="+os.DevNull,
		"--storage.tsdb.path="+t.TempDir(), "--web.enable-remote-write-receiver", "--web.listen-address="+address)
	testutil.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the test's context has killed it
	url := "http://" + address
	testutil.Eventually(t, "Prometheus to become ready", func() error { return call(http.MethodGet, url+"/-/ready", nil) })
	return url
}

// call sends a request, and returns an error unless it succeeds.
func call(method, url string, body io.Reader) error {
	r, err := http.DefaultClient.Do(testutil.Must(http.NewRequest(method, url, body)))
	if err != nil {
		return err
	}
	defer func() { _ = r.Body.Close() }()
	if r.StatusCode >= http.StatusMultipleChoices {
		return errors.New(r.Status + ": " + string(testutil.Must(io.ReadAll(r.Body))))
	}
	return nil
}

// store writes half an hour of samples, in which the calls of s repeat every
// minute. It returns the flags with which a command reads only those.
func (s scrape) store(t *testing.T, url string) []string {
	t.Helper()
	now := time.Now()
	run := model.LabelValue(fmt.Sprint(t.Name(), now.UnixNano()))
	var request prompb.WriteRequest
	for _, sample := range s {
		sample.Metric["run"] = run
		var series prompb.TimeSeries
		for _, name := range slices.Sorted(maps.Keys(sample.Metric)) {
			series.Labels = append(series.Labels, prompb.Label{Name: string(name), Value: string(sample.Metric[name])})
		}
		for i := range 31 {
			value := float64(sample.Value)
			if strings.HasSuffix(string(sample.Metric["__name__"]), "_total") {
				value *= float64(i + 1)
			}
			at := now.Add(time.Duration(i-30) * time.Minute)
			series.Samples = append(series.Samples, prompb.Sample{Value: value, Timestamp: at.UnixMilli()})
		}
		request.Timeseries = append(request.Timeseries, series)
	}
	body := bytes.NewReader(s2.EncodeSnappy(nil, testutil.Must(request.Marshal())))
	testutil.NoError(t, call(http.MethodPost, url+"/api/v1/write", body))
	return []string{"--prometheus", url, "--selector", "run=" + string(run), "--since", "20m", "--step", "5m"}
}
