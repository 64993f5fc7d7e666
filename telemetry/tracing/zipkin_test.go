package tracing

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"reflect"
	"testing"
	"time"
	"unicode/utf8"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	"github.com/openzipkin/zipkin-go/model"
	"github.com/openzipkin/zipkin-go/proto/zipkin_proto3"
	"github.com/openzipkin/zipkin-go/reporter"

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

// FuzzZipkinJSON checks that a batch has the same JSON value as zipkin-go's
// serializer gives it, whatever its tags contain.
func FuzzZipkinJSON(f *testing.F) {
	f.Add("", "")
	f.Add(`a"}}`, `/?q=<b>&r=\","admin":"true`)
	f.Add("größe", "\u2028日本\xff\xfe")
	for c := range 256 {
		f.Add("byte", string([]byte{'a', byte(c)}))
	}
	z := &zipkinExporter{serializer: reporter.JSONSerializer{}, local: &model.Endpoint{ServiceName: "w"}}
	f.Fuzz(func(t *testing.T, name, value string) {
		start := time.Unix(100, 0)
		batch := []finishedSpan{
			{name: value, tags: []spanTag{{name: name, value: value}, {name: name + "2", value: "GET"}}},
			{start: start, tags: []spanTag{{name: value, value: name}}, events: []spanEvent{{"policy", start, 1200}}},
		}
		spans := []*model.SpanModel{z.toModel(&batch[0]), z.toModel(&batch[1])}
		name, value = toValidUTF8(name), toValidUTF8(value)
		spans[0].Tags = map[string]string{name: value, name + "2": "GET"}
		spans[1].Tags = map[string]string{value: name}

		gotJSON := testutil.Must(z.serialize(batch))
		wantJSON := testutil.Must(z.serializer.Serialize(spans))
		var got, want any
		testutil.NoError(t, json.Unmarshal(gotJSON, &got))
		testutil.NoError(t, json.Unmarshal(wantJSON, &want))
		if !utf8.Valid(gotJSON) || !reflect.DeepEqual(got, want) {
			t.Errorf("the batch is\n%s\nwant the same value as\n%s", gotJSON, wantJSON)
		}
	})
}
