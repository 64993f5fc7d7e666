package extauthz

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// parityCasesFile holds the test cases that the end-to-end tests compare with a
// real Envoy. This package's results for the cases are in testdata/cases.txt,
// so that a change is noticed without running Envoy.
const parityCasesFile = "../../../e2e/parity/extauthz/testdata/cases.yaml"

type jsonObject = map[string]any

// scriptedAuthzService is an authorization service over gRPC and HTTP. The last
// segment of a request's path selects its response.
type scriptedAuthzService struct {
	servicev3.UnimplementedAuthorizationServer
	GRPC map[string]jsonObject
	HTTP map[string]struct {
		Status  int
		Headers map[string][]string
		Body    string
	}
	Cases []struct {
		Name                string
		Filter, Route, Host jsonObject
		Requests            []string
	}
	lastRequest atomic.Value // a string
	mu          sync.Mutex
	// firstRequestAttributes holds the attributes of the first check request.
	// Later requests are recorded without their source and destination if those
	// are the same.
	firstRequestAttributes *servicev3.AttributeContext
}

func (s *scriptedAuthzService) Check(ctx context.Context, q *servicev3.CheckRequest) (*servicev3.CheckResponse, error) {
	q = proto.CloneOf(q)
	a := q.GetAttributes()
	s.mu.Lock()
	if a.GetRequest().Time = nil; s.firstRequestAttributes == nil {
		s.firstRequestAttributes = proto.CloneOf(a)
	} else if proto.Equal(a.GetSource(), s.firstRequestAttributes.GetSource()) &&
		proto.Equal(a.GetDestination(), s.firstRequestAttributes.GetDestination()) {
		a.Source = nil
		a.Destination = nil
	}
	s.mu.Unlock()
	s.lastRequest.Store(canonicalJSON(a))
	path, _, _ := strings.Cut(q.GetAttributes().GetRequest().GetHttp().GetPath(), "?")
	name := path[strings.LastIndexByte(path, '/')+1:]
	if name == "hang" {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	response, ok := s.GRPC[name]
	if !ok {
		return nil, status.Error(codes.Unavailable, "no such answer")
	}
	text, err := json.Marshal(response)
	if err != nil {
		return nil, err
	}
	r := &servicev3.CheckResponse{}
	return r, protojson.Unmarshal(text, r)
}

func (s *scriptedAuthzService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	summary := r.Method + " " + r.URL.RequestURI() + " " + r.Host
	for _, k := range slices.Sorted(maps.Keys(r.Header)) {
		summary += " " + k + "=" + strings.Join(r.Header[k], "|")
	}
	s.lastRequest.Store(summary + " " + string(body))
	name := r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:]
	if name == "hang" {
		<-r.Context().Done()
		return
	}
	a, ok := s.HTTP[name]
	if !ok {
		a.Status = http.StatusInternalServerError
	}
	w.Header().Set("Date", "now")
	for k, v := range a.Headers {
		w.Header()[http.CanonicalHeaderKey(k)] = v
	}
	w.WriteHeader(a.Status)
	_, _ = io.WriteString(w, a.Body) // the proxy reports its own errors
}

// canonicalJSON returns m as JSON that does not change between runs.
func canonicalJSON(m proto.Message) string {
	text, err := protojson.Marshal(m)
	var sorted any
	if err == nil && json.Unmarshal(text, &sorted) == nil {
		text, err = json.Marshal(sorted)
	}
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// inMemoryNetwork is a dialer for in-memory listeners, keyed by address.
type inMemoryNetwork map[string]*bufconn.Listener

func (n inMemoryNetwork) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	if l := n[address]; l != nil {
		return l.DialContext(ctx)
	}
	return nil, syscall.ECONNREFUSED
}

// TestEnvoyParityCasesMatchGoldenFile runs the ext_authz test cases that are
// used to compare this proxy with Envoy, and checks the results against
// testdata/cases.txt. It uses simulated time, so that a slow machine cannot
// trigger the 0.3 s timeout that some cases set.
func TestEnvoyParityCasesMatchGoldenFile(t *testing.T) { synctest.Test(t, runParityCases) }

func runParityCases(t *testing.T) {
	text, err := os.ReadFile(parityCasesFile)
	testutil.NoError(t, err)
	s := &scriptedAuthzService{}
	testutil.NoError(t, yaml.Unmarshal(text, s))
	at := func(port int) net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port} }
	overGRPC, overHTTP := bufconn.Listen(1<<16), bufconn.Listen(1<<16)
	t.Cleanup(func() { _ = overHTTP.Close() })
	network := cluster.Options{Dialer: inMemoryNetwork{at(2).String(): overGRPC, at(3).String(): overHTTP}}
	server := grpc.NewServer()
	servicev3.RegisterAuthorizationServer(server, s)
	go func() { _ = server.Serve(overGRPC) }() // returns after Stop
	t.Cleanup(server.Stop)
	go func() { _ = http.Serve(overHTTP, s) }() // returns when the listener closes
	o := deps.Deps{
		Stats: metrics.NewStats(),
		Clusters: newClusterManagerWith(t, network,
			staticCluster("authz", at(2), compiled.UpstreamHTTP2),
			staticCluster("authz-http", at(3), compiled.UpstreamHTTP1),
			staticCluster("closed", at(1), compiled.UpstreamHTTP2)),
	}

	var got strings.Builder
	for _, c := range s.Cases {
		fmt.Fprintf(&got, "-- %s --\n\n", c.Name)
		compiler := NewHTTPCompiler(o)
		c.Filter["transport_api_version"] = "V3"
		f := MustCompile(t, compiler, "authz", ParseJSON(t, &authzv3.ExtAuthz{}, asJSON(t, c.Filter)))
		configs := func(of jsonObject) map[string]any {
			if of == nil {
				return nil
			}
			config, err := compiler.NewPerRouteConfig(ParseJSON(t, &authzv3.ExtAuthzPerRoute{}, asJSON(t, of)))
			testutil.NoError(t, err)
			return map[string]any{"authz": config}
		}
		plan := &structpb.Struct{Fields: map[string]*structpb.Value{"plan": structpb.NewStringValue("gold")}}
		r := &route.Route{
			VirtualHost: &route.VirtualHost{
				Config: &route.Config{},
				Scope:  route.Scope{FilterConfigs: configs(c.Host)},
			},
			Scope:    route.Scope{FilterConfigs: configs(c.Route)},
			Metadata: &corev3.Metadata{FilterMetadata: map[string]*structpb.Struct{"plans": plan}},
		}
		for _, request := range c.Requests {
			s.lastRequest.Store("nobody")
			x := newExchangeFromText(request)
			GetFakeCallbacks(x).MatchedRoute = r
			GetFakeCallbacks(x).Cluster = "pod"
			GetFakeCallbacks(x).PerRouteConfig = r.FilterConfig("authz", nil)
			outcome := runFilterAndFormatResult(f, x)
			fmt.Fprintf(&got, "%s\n  asked %s\n  %s\n\n", request, abbreviateLongString(s.lastRequest.Load().(string)),
				abbreviateLongString(outcome))
		}
	}
	golden.Check(t, "testdata/cases.txt", got.String())
}

func asJSON(t *testing.T, o jsonObject) string {
	t.Helper()
	text, err := json.Marshal(o)
	testutil.NoError(t, err)
	return string(text)
}

// abbreviateLongString replaces the middle of a long string with the string's
// length.
func abbreviateLongString(s string) string {
	if len(s) <= 4000 {
		return s
	}
	return fmt.Sprintf("%s … %d bytes … %s", s[:200], len(s), s[len(s)-200:])
}

// newExchangeFromText builds an exchange from a request in the form
// "header=value ... METHOD /path body", which the end-to-end tests also use.
func newExchangeFromText(request string) *filter.Exchange {
	method, path, body := http.MethodGet, "", ""
	var headers []string
	for _, w := range strings.Fields(request) {
		name, value, ok := strings.Cut(w, "=")
		switch {
		case path != "":
			body = w
		case w[0] == '/':
			path = w
		case ok:
			headers = append(headers, name+": "+value)
		default:
			method = w
		}
	}
	if n, err := strconv.Atoi(strings.TrimSuffix(body, "bytes")); err == nil && strings.HasSuffix(body, "bytes") {
		body = strings.Repeat("0123456789", n/10)
	}
	if body != "" {
		headers = append(headers, "content-length: "+strconv.Itoa(len(body)))
	}
	x := New(method, path, headers...)
	if body != "" {
		GetFakeCallbacks(x).Body = []byte(body)
	}
	if _, marked := x.Request.Get("x-mark"); marked {
		x.Metadata.SetString("envoy.filters.http.rbac", "istio_ext_authz_shadow_effective_policy_id",
			"istio-ext-authz-opa-ns[shop]-policy[ask]-rule[0]")
	}
	return x
}

// formatHeaders formats a list of alternating names and values as " name=value"
// pairs.
func formatHeaders(list []string) (all string) {
	for i := 0; i+1 < len(list); i += 2 {
		all += " " + list[i] + "=" + list[i+1]
	}
	return all
}

// runFilterAndFormatResult passes a request through the filter and returns a
// description of the result.
func runFilterAndFormatResult(f filter.HTTPFilter, x *filter.Exchange) string {
	lines := func(h *header.Fields) (all string) {
		h.Lines(func(name, value string) bool {
			all += " " + name + "=" + value
			return true
		})
		return all
	}
	switch f.Request(x) {
	case filter.Stop:
		r := x.TakeReply()
		return fmt.Sprintf("answers %d %s%s, GRPC %d: %s %q", r.Status, r.Details, formatHeaders(r.Headers),
			r.GRPCStatus, telemetry.FlagsOf(r.ResponseFlag), r.Body)
	case filter.Abandon:
		return "client is no longer waiting for the response"
	}
	x.Response = &message.Head{Status: http.StatusOK}
	x.Response.Fields.Append("x-pod", "1")
	out := "passes " + x.Request.Method + " " + x.Request.Path + " " + x.Request.Authority + lines(&x.Request.Fields)
	f.(interface{ Response(*filter.Exchange) }).Response(x)
	x.ClearFilterPrivateData()
	out += ", and back" + lines(&x.Response.Fields)
	if GetFakeCallbacks(x).ClearRouteCalls > 0 {
		out += ", by another route"
	}
	if s := x.Metadata.NamespaceAsStruct(metadataNamespace); s != nil {
		delete(s.GetFields(), "ext_authz_duration")
		out += ", metadata " + canonicalJSON(s)
	}
	if state, ok := x.FilterState("authz.shadow"); ok {
		out += ", shadow " + state
	}
	return out
}
