//go:build zipkin

package collectors

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/zipkin"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A zipkinAPISpan is a span as returned by Zipkin's query API.
type zipkinAPISpan struct {
	TraceID, ID, ParentID, Name, Kind string
	Timestamp, Duration               int64
	LocalEndpoint                     struct{ ServiceName string }
	Tags                              map[string]string
}

// TestRealZipkinShowsCompleteTrace verifies that a real Zipkin server, which
// the waypoint reaches over HBONE, shows the spans of an instrumented client,
// the waypoint and an instrumented backend as one trace. It queries by trace
// ID, by service and by tag, and checks the dependency links between the three.
func TestRealZipkinShowsCompleteTrace(t *testing.T) {
	t.Parallel()
	t.Run("JSON", func(t *testing.T) { checkRealZipkin(t, "", "application/json") })
	t.Run("protobuf", func(t *testing.T) { checkRealZipkin(t, zipkinProtobufPatch, "application/x-protobuf") })
}

// zipkinProtobufPatch selects HTTP_PROTO, for which Istio has no setting.
const zipkinProtobufPatch = `
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: protobuf, namespace: default}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: NETWORK_FILTER
    match:
      context: SIDECAR_INBOUND
      listener: {name: main_internal, filterChain: {filter: {name: envoy.filters.network.http_connection_manager}}}
    patch:
      operation: MERGE
      value:
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          tracing:
            provider:
              name: envoy.tracers.zipkin
              typed_config:
                "@type": type.googleapis.com/envoy.config.trace.v3.ZipkinConfig
                collector_cluster: outbound|9411||zipkin.obs.svc.cluster.local
                collector_hostname: zipkin.obs.svc.cluster.local
                collector_endpoint: /api/v2/spans
                collector_endpoint_version: HTTP_PROTO
                shared_span_context: false
`

func checkRealZipkin(t *testing.T, patch, contentType string) {
	server, err := zipkin.Start(t.Context())
	testutil.NoError(t, err)
	defer server.Stop()
	addr := strings.TrimPrefix(server.URL, "http://")
	app := newZipkinApp(t, &collector{zipkinAddr: addr})
	handler := app.wrapHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/broken" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_, _ = io.WriteString(w, "hello") // the client may have disconnected
	}))
	relay := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		if got := r.In.Header.Get("Content-Type"); got != contentType {
			t.Errorf("the waypoint sends %s, want %s", got, contentType)
		}
		r.SetURL(&url.URL{Scheme: "http", Host: addr})
	}}
	m, _, _ := startMesh(t, replaceAll(serviceTemplate, "NAME", "shop", "ADDRESS", "10.96.8.1", "POD", "10.244.8.1")+
		tracingTelemetry("shop", "zipkin")+patch, map[string]fake.Image{
		"zipkin": func(_ *fake.Pod, l net.Listener) { _ = http.Serve(l, relay) },
		"shop":   func(_ *fake.Pod, l net.Listener) { _ = http.Serve(l, handler) },
	})

	get := func(path string, into any) error {
		resp, err := http.Get(server.URL + path)
		if err != nil {
			return err
		}
		defer func() { _ = resp.Body.Close() }() // the body is only read
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %s", path, resp.Status)
		}
		return json.NewDecoder(resp.Body).Decode(into)
	}
	for path, status := range map[string]int{"/hello": http.StatusOK, "/broken": http.StatusServiceUnavailable} {
		ctx, id, end := app.startRootSpan()
		client := m.ClientPod("sleep").HTTPClient("10.96.8.1:80", false)
		client.Transport = app.wrapTransport(client.Transport)
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://shop"+path, nil)
		testutil.NoError(t, err)
		resp, err := client.Do(req)
		testutil.NoError(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		end()
		if resp.StatusCode != status {
			t.Fatalf("GET %s = %d, want %v", path, resp.StatusCode, status)
		}
		by := map[string]zipkinAPISpan{}
		testutil.Eventually(t, "Zipkin to show the trace of "+path, func() error {
			var spans []zipkinAPISpan
			if err := get("/api/v2/trace/"+id.String(), &spans); err != nil {
				return err
			}
			for _, s := range spans {
				by[s.LocalEndpoint.ServiceName+" "+s.Kind] = s
			}
			if len(spans) != 4 { // the test's root span and the three below
				return fmt.Errorf("got %d spans, want 4: %v", len(spans), spans)
			}
			return nil
		})
		outside, waypoint, inside := by["client CLIENT"], by["waypoint.default SERVER"], by["backend SERVER"]
		if outside.ID == "" {
			t.Errorf("%s: spans = %+v, want one from the client", path, by)
			continue
		}
		if waypoint.ParentID != outside.ID {
			t.Errorf("%s: parent of the waypoint's span = %q, want the client's span %q",
				path, waypoint.ParentID, outside.ID)
		}
		if inside.ParentID != waypoint.ID {
			t.Errorf("%s: parent of the backend's span = %q, want the waypoint's span %q",
				path, inside.ParentID, waypoint.ID)
		}
		if inside.ID == waypoint.ID {
			t.Errorf("%s: the backend and the waypoint share the span ID %q, want different IDs", path, inside.ID)
		}
		if want := "shop.default.svc.cluster.local:80/*"; waypoint.Name != want || waypoint.Duration <= 0 {
			t.Errorf("%s: the waypoint's span is %q, want %q, and took %d µs", path, waypoint.Name, want,
				waypoint.Duration)
		}
		got := waypoint.Tags["http.status_code"]
		if got != fmt.Sprint(status) || (waypoint.Tags["error"] != "") != (status >= 500) {
			t.Errorf("%s: tags = %v, want status %v, and an error only from 500 up", path, waypoint.Tags, status)
		}
	}

	var services, names []string
	testutil.NoError(t, get("/api/v2/services", &services))
	if want := []string{"backend", "client", "waypoint.default"}; !slices.Equal(services, want) {
		t.Errorf("services %q, want %q", services, want)
	}
	testutil.NoError(t, get("/api/v2/spans?serviceName=waypoint.default", &names))
	if want := []string{"shop.default.svc.cluster.local:80/*"}; !slices.Equal(names, want) {
		t.Errorf("spans of the waypoint %q, want %q", names, want)
	}
	var failed [][]zipkinAPISpan
	testutil.NoError(t, get("/api/v2/traces?serviceName=waypoint.default&annotationQuery="+
		url.QueryEscape("error and istio.destination_workload=shop"), &failed))
	if len(failed) != 1 {
		t.Errorf("%d traces of failed requests to shop, want 1", len(failed))
	}
	var links []struct {
		Parent, Child string
		CallCount     int
	}
	testutil.NoError(t, get(fmt.Sprint("/api/v2/dependencies?endTs=", time.Now().Add(time.Minute).UnixMilli()), &links))
	var calls []string
	for _, l := range links {
		calls = append(calls, fmt.Sprint(l.Parent, " → ", l.Child, " ", l.CallCount))
	}
	slices.Sort(calls)
	if want := []string{"client → waypoint.default 2", "waypoint.default → backend 2"}; !slices.Equal(calls, want) {
		t.Errorf("dependencies %q, want %q", calls, want)
	}
}
