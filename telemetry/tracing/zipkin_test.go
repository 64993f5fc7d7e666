package tracing

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"time"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	"github.com/openzipkin/zipkin-go/model"
	"github.com/openzipkin/zipkin-go/proto/zipkin_proto3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestZipkinBatchSurvivesInvalidSpan(t *testing.T) {
	ids := spanContext{traceIDLow: 1, id: 2, parentID: 3}
	start := time.Unix(100, 0)
	batch := []finishedSpan{
		{spanContext: ids, name: "\xff", start: time.Unix(-1, 0), duration: -1, tags: []spanTag{{name: "\xfe", value: "a\xff"}}},
		{spanContext: ids, name: "Cart", start: start, duration: 1500, events: []spanEvent{{"policy", start, 1200}}},
	}
	const common = `"traceId":"0000000000000001","id":"0000000000000002","parentId":"0000000000000003",`
	const local = `"kind":"SERVER","localEndpoint":{"serviceName":"w","ipv4":"10.0.0.1"},`
	const want = `{"timestamp":100000000,"duration":2,` + common + `"name":"cart",` + local +
		`"annotations":[{"timestamp":100000000,"value":"policy 1µs"}]}`
	for contentType, version := range map[string]tracev3.ZipkinConfig_CollectorEndpointVersion{
		"application/json":       tracev3.ZipkinConfig_HTTP_JSON,
		"application/x-protobuf": tracev3.ZipkinConfig_HTTP_PROTO,
	} {
		t.Run(version.String(), func(t *testing.T) {
			bodies := make(chan []byte, 1)
			server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if got := r.Header.Get("Content-Type"); got != contentType {
					t.Errorf("Content-Type = %q, want %q", got, contentType)
				}
				bodies <- testutil.Must(io.ReadAll(r.Body))
			}))
			defer server.Close()
			dial := func(context.Context) (net.Conn, error) { return net.Dial("tcp", server.Listener.Addr().String()) }
			exporter := testutil.Must(newZipkinExporter(
				&tracev3.ZipkinConfig{CollectorCluster: "c", CollectorEndpoint: "/", CollectorEndpointVersion: version},
				&Options{
					ServiceName:  "W",
					LocalAddress: netip.MustParseAddr("::ffff:10.0.0.1"),
					Dial:         func(string) (Dialer, error) { return dial, nil },
				}))
			defer exporter.close()
			testutil.NoError(t, exporter.sendBatch(t.Context(), batch))
			var spans []*model.SpanModel
			if version == tracev3.ZipkinConfig_HTTP_PROTO {
				spans = testutil.Must(zipkin_proto3.ParseSpans(<-bodies, false))
			} else {
				testutil.NoError(t, json.Unmarshal(<-bodies, &spans))
			}
			if len(spans) != 2 || spans[0].Tags["\uFFFD"] != "a\uFFFD" {
				t.Fatalf("received %+v, want both spans, with the first one repaired", spans)
			}
			if got := string(testutil.Must(json.Marshal(spans[1]))); got != want {
				t.Errorf("the valid span is\n%s\nwant\n%s", got, want)
			}
		})
	}
}
