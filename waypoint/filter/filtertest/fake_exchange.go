// Package filtertest builds exchanges for filter tests.
package filtertest

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// Principal is the client's identity in the exchanges that [New] returns.
const Principal = "spiffe://cluster.local/ns/shop/sa/web"

// New returns a [filter.Exchange] for testing filters. It represents a request
// with the given method and path that was tunneled from 10.0.0.1 to
// 10.96.0.10:80. Each header has the form "name: value".
func New(method, path string, headers ...string) *filter.Exchange {
	c := &filter.Conn{
		ID:         7,
		LocalAddr:  netip.MustParseAddrPort("10.96.0.10:80"),
		RemoteAddr: netip.MustParseAddrPort("10.0.0.1:4321"),
	}
	c.FilterState.Set(filter.PeerPrincipalKey, Principal, filter.NotShared)
	c.FilterState.Set(filter.LocalPrincipalKey, "spiffe://cluster.local/ns/shop/sa/waypoint", filter.NotShared)
	return NewExchangeOnConn(c, method, path, headers...)
}

// NewExchangeOnConn returns a [filter.Exchange] for testing filters, with a
// request that arrived on the connection c. Each header has the form "name:
// value".
func NewExchangeOnConn(c *filter.Conn, method, path string, headers ...string) *filter.Exchange {
	h := &message.Head{Method: method, Path: path, Authority: "shop.example", Scheme: "http"}
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		if name == ":authority" {
			h.Authority = value
			continue
		}
		h.Fields.Append(name, value)
	}
	x := &filter.Exchange{
		Conn:    c,
		Request: h,
		Record: &telemetry.Record{
			Start:            time.Now(),
			RequestHeaders:   h,
			DownstreamRemote: c.RemoteAddr,
			DownstreamLocal:  c.LocalAddr,
		},
		Callbacks: &FakeCallbacks{},
	}
	x.Record.PeerPrincipal, _ = c.FilterState.Get(filter.PeerPrincipalKey)
	x.Record.LocalPrincipal, _ = c.FilterState.Get(filter.LocalPrincipalKey)
	x.Record.FilterState = exchangeFilterState{x}
	x.Record.Metadata = &x.Metadata
	ct, _ := h.Get("content-type")
	x.Record.GRPC = strings.HasPrefix(ct, "application/grpc")
	return x
}

type exchangeFilterState struct{ x *filter.Exchange }

func (s exchangeFilterState) Plain(key string) (string, bool)     { return s.x.FilterState(key) }
func (s exchangeFilterState) Field(string, string) (string, bool) { return "", false }

// SetPerRouteConfig makes config the per-route configuration of every filter in
// x.
func SetPerRouteConfig(x *filter.Exchange, config any) { GetFakeCallbacks(x).PerRouteConfig = config }

// ParseJSON unmarshals protobuf JSON into m and returns m. It fails the test on
// error.
func ParseJSON[M proto.Message](t testing.TB, m M, json string) M {
	t.Helper()
	if err := protojson.Unmarshal([]byte(json), m); err != nil {
		t.Fatalf("%s\n%v", json, err)
	}
	return m
}

// MustCompile compiles a filter with c. It fails the test on error.
func MustCompile[F any](t testing.TB, c filter.ConfigCompiler[F], name string, config proto.Message) F {
	t.Helper()
	f, err := c.New(name, config)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// Warnings returns the warnings of the filter f about configuration settings
// that it ignores. It returns nil if f is not a [filter.ConfigWarningReporter].
func Warnings(f any) []string {
	if n, ok := f.(filter.ConfigWarningReporter); ok {
		return n.ConfigWarnings()
	}
	return nil
}
