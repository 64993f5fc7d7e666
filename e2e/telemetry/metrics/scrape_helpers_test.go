package metrics

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	istiolog "istio.io/istio/pkg/log"

	dto "github.com/prometheus/client_model/go"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

func TestMain(m *testing.M) {
	for _, s := range istiolog.Scopes() { // istiod's logs are verbose
		s.SetOutputLevel(istiolog.NoneLevel)
	}
	code := m.Run()
	_ = os.Remove(fake.AccessLogPath()) // the file may not exist
	os.Exit(code)
}

// startAdmin starts the admin servers of the mesh's waypoint on free ports.
func startAdmin(t *testing.T, m *fake.Mesh) *admin.Server {
	t.Helper()
	a := admin.New(admin.DataSources{Proxy: m.Waypoint, Version: "0.0.0", LogLevel: new(slog.LevelVar)}, admin.Options{
		AdminAddr:      "127.0.0.1:0",
		StatusAddr:     "127.0.0.1:0",
		HealthAddr:     "127.0.0.1:0",
		PrometheusAddr: "127.0.0.1:0",
		Logger:         slog.New(slog.DiscardHandler),
	})
	testutil.NoError(t, a.Listen())
	go func() { _ = a.Run(t.Context()) }() // runs until the test ends
	t.Cleanup(a.Close)
	// Probe readiness as the kubelet does.
	httpGet(t, "http://"+a.HealthListenerAddr().String()+"/healthz/ready")
	return a
}

func httpGet(t *testing.T, url string) string {
	t.Helper()
	resp, err := http.Get(url)
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	b, err := io.ReadAll(resp.Body)
	testutil.NoError(t, err)
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("GET %s = %s, want 200", url, resp.Status)
	}
	return string(b)
}

// scrapeMergedMetrics returns the merged proxy and agent metrics from the
// status port, which Prometheus finds through the pod's annotations.
func scrapeMergedMetrics(t *testing.T, a *admin.Server) string {
	t.Helper()
	return httpGet(t, "http://"+a.StatusAddr().String()+"/stats/prometheus")
}

// parseMetrics parses the Prometheus text format and allows only legacy metric
// and label names.
func parseMetrics(t *testing.T, text string) map[string]*dto.MetricFamily {
	t.Helper()
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(text))
	testutil.NoError(t, err)
	return families
}

// istioMetricFamilyNames returns the sorted names of Istio's standard metrics
// in families.
func istioMetricFamilyNames(families map[string]*dto.MetricFamily) (names []string) {
	for name := range families {
		if strings.HasPrefix(name, "istio_") && !strings.HasPrefix(name, "istio_agent_") {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// sendFromUnknownPod removes the given pod from workload discovery and then
// sends a request from that pod to service.
func sendFromUnknownPod(t *testing.T, m *fake.Mesh, from *fake.Pod, service, authority string) {
	t.Helper()
	known := m.Waypoint.WorkloadCount()
	m.Istiod.Delete("apiVersion: v1\nkind: Pod\nmetadata: {name: " + from.Name + "}\n")
	testutil.Eventually(t, "the pod to be removed", func() error {
		if n := m.Waypoint.WorkloadCount(); n != known-1 {
			return fmt.Errorf("got %d workloads, want %d", n, known-1)
		}
		return nil
	})
	resp, err := from.HTTPClient(authority, false).Get("http://" + service + "/")
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, resp.Body)
	testutil.NoError(t, errors.Join(err, resp.Body.Close()))
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("GET status = %v, want 200", resp.Status)
	}
}
