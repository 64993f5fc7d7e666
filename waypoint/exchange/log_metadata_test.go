package exchange

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// accessLogFunc adapts a function to [filter.AccessLogger].
type accessLogFunc func(*telemetry.Record)

func (f accessLogFunc) Log(r *telemetry.Record) { f(r) }

// newTestMetadata returns metadata in which the key "from" of the namespace
// "mine" is set to origin.
func newTestMetadata(t *testing.T, origin string) *corev3.Metadata {
	t.Helper()
	return testutil.FromJSON(t, &corev3.Metadata{}, `{"filter_metadata":{"mine":{"from":"`+origin+`"}}}`)
}

// TestAccessLogSeesAllMetadataSourcesAndHeaders verifies that an access log can
// read the metadata of the request, route, virtual host, cluster and endpoint,
// and can list all headers with the pseudo-headers first.
func TestAccessLogSeesAllMetadataSourcesAndHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newTestEnv(t)
		e.compileRoute(`"metadata":{"filter_metadata":{"mine":{"from":"route"}}},"route":{"cluster":"c"}`,
			`,"metadata":{"filter_metadata":{"mine":{"from":"host"}}}`)
		e.cluster.Metadata = newTestMetadata(t, "cluster")
		e.cluster.Endpoints[0].Metadata = newTestMetadata(t, "endpoint")
		e.httpManager.Filters = []compiled.Filter{
			compiled.NewFilter(requestFilterFunc(func(x *filter.Exchange) filter.Action {
				x.Metadata.SetString("mine", "from", "filter")
				x.State.Set("who", "me", filter.NotShared)
				return filter.Continue
			})),
		}
		seen := 0
		e.httpManager.AccessLogs = []filter.AccessLogger{accessLogFunc(func(r *telemetry.Record) {
			seen++
			for source, want := range map[telemetry.MetadataSource]string{
				telemetry.MetadataRequest: "filter", telemetry.MetadataRoute: "route",
				telemetry.MetadataVirtualHost: "host", telemetry.MetadataCluster: "cluster",
				telemetry.MetadataUpstreamHost: "endpoint",
			} {
				if got := r.Metadata.Lookup(source, "mine", []string{"from"}).GetStringValue(); got != want {
					t.Errorf("metadata of the %s = %q, want %q", want, got, want)
				}
				if got := r.Metadata.Lookup(source, "none", nil); got != nil {
					t.Errorf("Lookup() of missing metadata = %v, want nil", got)
				}
			}
			if s, ok := r.FilterState.Plain("who"); s != "me" || !ok {
				t.Errorf(`filter state "who" = %q, want "me"`, s)
			}
			if _, ok := r.FilterState.Field("who", "a"); ok {
				t.Error("Field() of a string value = true, want false")
			}
			for headers, want := range map[telemetry.Headers]string{
				r.RequestHeaders:  ":authority=a :path=/a :method=POST :scheme=http x-a=1 x-a=2",
				r.ResponseHeaders: ":status=200 content-length=5",
			} {
				var got []string
				headers.(telemetry.HeaderLines).Lines(func(name, value string) bool {
					if !slices.Contains([]string{"date", "x-forwarded-proto", "x-forwarded-for"}, name) &&
						(name != "content-length" || strings.HasPrefix(got[0], ":status")) {
						got = append(got, name+"="+value)
					}
					return true
				})
				if s := strings.Join(got, " "); s != want {
					t.Errorf("lines %s, want %s", s, want)
				}
				first := 0
				headers.(telemetry.HeaderLines).Lines(func(string, string) bool {
					first++
					return false
				})
				if first != 1 {
					t.Errorf("the callback ran for %d lines, want 1", first)
				}
			}
		})}
		e.endpointScript = []string{"200 hello"}
		e.sendRequests([]string{"POST /a x-a:1 x-a:2"})
		if seen != 1 {
			t.Errorf("got %d records, want 1", seen)
		}

		// A request that is rejected before routing has no route, cluster or
		// endpoint metadata.
		e = newTestEnv(t)
		e.compileRoute(`"route":{"cluster":"c"}`, "")
		e.httpManager.AccessLogs = []filter.AccessLogger{accessLogFunc(func(r *telemetry.Record) {
			for _, source := range []telemetry.MetadataSource{
				telemetry.MetadataRoute, telemetry.MetadataVirtualHost, telemetry.MetadataCluster,
				telemetry.MetadataUpstreamHost,
			} {
				if v := r.Metadata.Lookup(source, "mine", nil); v != nil {
					t.Errorf(`metadata "mine" = %v, want nil`, v)
				}
			}
		})}
		e.sendRequests([]string{"GET / upgrade:other connection:upgrade"})
	})
}

// TestInvalidHTTP2TargetsAreRejected verifies that invalid authorities and
// paths are rejected before policies see them. HTTP/2 can carry targets that
// HTTP/1.1 cannot express.
func TestInvalidHTTP2TargetsAreRejected(t *testing.T) {
	for _, c := range []struct{ method, authority, path, want string }{
		{"GET", "a", "/", "200"},
		{"GET", "a,b", "/", "400 invalid_authority"},
		{"GET", "[::1", "/", "400 invalid_authority"},
		{"GET", "", "/", "400 missing_host_header"},
		{"GET", "a", "a", "PROTOCOL_ERROR http2.violation.of.messaging.rule"},
		{"OPTIONS", "a", "*", "404 absolute_path_rejected"},
	} {
		status, details := "", ""
		synctest.Test(t, func(t *testing.T) {
			e := newTestEnv(t)
			e.compileRoute(`"route":{"cluster":"c"}`, "")
			e.endpointScript = []string{"200"}
			e.clientUsesHTTP2 = true
			e.httpManager.AccessLogs = []filter.AccessLogger{
				accessLogFunc(func(r *telemetry.Record) { details = r.ResponseCodeDetails }),
			}
			e.withClientConn(func(client net.Conn) {
				status = sendHTTP2Request(t, client, c.method, c.authority, c.path)
			})
		})
		if got := strings.TrimSpace(status + " " + strings.TrimPrefix(details, "via_upstream")); got != c.want {
			t.Errorf("%s %q %q: response = %s, want %s", c.method, c.authority, c.path, got, c.want)
		}
	}
}

// sendHTTP2Request sends a request with the given pseudo-headers, omitting
// empty ones. It returns the response status or the reset code.
func sendHTTP2Request(t *testing.T, c net.Conn, method, authority, path string) (status string) {
	t.Helper()
	f := http2.NewFramer(c, c)
	var block strings.Builder
	e := hpack.NewEncoder(&block)
	for _, p := range [][2]string{
		{":method", method}, {":scheme", "http"}, {":authority", authority}, {":path", path},
	} {
		if p[1] != "" {
			testutil.NoError(t, e.WriteField(hpack.HeaderField{Name: p[0], Value: p[1]}))
		}
	}
	go func() { // the pipe is unbuffered
		_, _ = io.WriteString(c, http2.ClientPreface)
		_ = f.WriteSettings()
		_ = f.WriteHeaders(http2.HeadersFrameParam{
			StreamID:      1,
			BlockFragment: []byte(block.String()),
			EndStream:     true,
			EndHeaders:    true,
		})
	}()
	d := hpack.NewDecoder(4096, func(h hpack.HeaderField) {
		if h.Name == ":status" {
			status = h.Value
		}
	})
	for status == "" {
		frame, err := f.ReadFrame()
		if err != nil {
			return fmt.Sprint(err)
		}
		switch frame := frame.(type) {
		case *http2.HeadersFrame:
			if _, err := d.Write(frame.HeaderBlockFragment()); err != nil {
				t.Fatal(err)
			}
		case *http2.RSTStreamFrame:
			return frame.ErrCode.String()
		}
	}
	return status
}
