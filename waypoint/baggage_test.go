package waypoint_test

import (
	"bytes"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	tcpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"
)

// TestDestinationLabelsFromBaggage covers an endpoint that is missing from
// workload discovery. If the setting propagate_response_headers is enabled, the
// destination labels in metrics must be read from the baggage header that the
// endpoint's proxy sends. The test uses HTTP/1.1 and HTTP/2, on both new and
// reused connections.
func TestDestinationLabelsFromBaggage(t *testing.T) {
	t.Parallel()
	for _, propagate := range []bool{true, false} {
		m := newSampleMesh(t)
		m.podBaggageHeader = "k8s.cluster.name=west,k8s.namespace.name=far,k8s.deployment.name=told,service.name=told,service.version=v9"
		var l listenerv3.Listener
		m.getResource("connect_originate", &l)
		filters := l.GetFilterChains()[0].GetFilters()
		last := filters[len(filters)-1]
		var tcp tcpv3.TcpProxy
		testutil.NoError(t, last.GetTypedConfig().UnmarshalTo(&tcp))
		tcp.TunnelingConfig.PropagateResponseHeaders = propagate
		a := testutil.Any(&tcp)
		last.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
		m.ads.Set(&l)
		m.startHTTPBackend(helloHandler("v1"))
		m.startWaypoint()
		for _, c := range []*http.Client{
			m.newHBONEClient("sleep").http1Client(httpServiceAddr),
			m.newHBONEClient("sleep").http2Client(httpServiceAddr),
		} {
			for range 2 {
				if s, _ := doRequest(t, c, "GET", "http://helloworld:5000/hello", ""); s != 200 {
					t.Fatalf("GET status = %v, want 200", s)
				}
			}
		}
		var b bytes.Buffer
		testutil.Eventually(t, "four requests to be counted", func() error {
			b.Reset()
			err := m.server.MetricsRegistry().WriteProxy(&b)
			if err != nil || strings.Contains(b.String(), `mutual_tls"} 4`+"\n") {
				return err
			}
			return errors.New("the metrics lack the expected series")
		})
		want := `destination_workload="told",destination_workload_namespace="far",destination_principal="spiffe://cluster.local/ns/default/sa/helloworld",destination_app="told",destination_version="v9",`
		if got := strings.Contains(b.String(), want); got != propagate {
			t.Errorf("metrics contain %q = %v, want %v:\n%s", want, got, propagate, b.String())
		}
	}
}
