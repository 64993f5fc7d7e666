package extproc

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

// processor is an external processor over real gRPC. It says one thing after the other, in protobuf JSON: "hang" waits until the proxy gives up, "end" ends the
// stream, and "more" listens on.
type processor struct {
	servicev3.UnimplementedExternalProcessorServer
	says  []string
	hangs chan struct{} // not nil: closed when it hangs
	mu    sync.Mutex
	shown []string
	over  chan struct{} // told when a stream has ended

	address string // at which it listens
}

func (p *processor) Process(s servicev3.ExternalProcessor_ProcessServer) error {
	defer func() { p.over <- struct{}{} }()
	for _, says := range append(p.says, "more", "more", "more", "more") {
		q, err := s.Recv()
		if err != nil {
			return nil
		}
		p.mu.Lock()
		p.shown = append(p.shown, strings.TrimPrefix(fmt.Sprintf("%T", q.GetRequest()), "*ext_procv3.ProcessingRequest_"))
		p.mu.Unlock()
		switch says {
		case "hang":
			if p.hangs != nil {
				close(p.hangs)
			}
			<-s.Context().Done()
			return nil
		case "end":
			return nil
		case "more":
			continue
		}
		a := &servicev3.ProcessingResponse{}
		if err := protojson.Unmarshal([]byte(says), a); err != nil {
			return err
		}
		if err := s.Send(a); err != nil {
			return nil
		}
	}
	return nil
}

// begin starts the processor, and makes a filter that asks it.
func (p *processor) begin(t *testing.T, config string) filter.HTTP {
	t.Helper()
	p.over = make(chan struct{}, 10)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	servicev3.RegisterExternalProcessorServer(server, p)
	go func() { _ = server.Serve(l) }() // ends with Stop
	t.Cleanup(server.Stop)
	m := cluster.NewManager(cluster.Options{})
	t.Cleanup(m.Close)
	const many = 1 << 30
	addr := l.Addr().String()
	p.address = addr
	m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"processor": {
		Name: "processor", Protocol: compiled.UpstreamHTTP2, Limits: compiled.CircuitBreakers{MaxConnections: many, MaxPending: many, MaxRequests: many, MaxRetries: many},
		Endpoints: []*compiled.Endpoint{{Key: addr, Display: addr, Address: netip.MustParseAddrPort(addr), Weight: 1, Hops: []compiled.Hop{{Dial: addr}}}},
	}}})
	return Build(t, HTTP(deps.Parts{Stats: metrics.NewStats(), Clusters: m}), "processor", Parse(t, &extprocv3.ExternalProcessor{},
		`{"grpc_service":{"envoy_grpc":{"cluster_name":"processor"}},"message_timeout":"20s"`+config+`}`))
}

const (
	pass    = `{"request_headers":{}}`
	duplex  = `,"processing_mode":{"request_body_mode":"FULL_DUPLEX_STREAMED","request_trailer_mode":"SEND"}`
	whole   = `,"processing_mode":{"request_body_mode":"BUFFERED"}`
	streams = `,"processing_mode":{"request_body_mode":"STREAMED"}`
	open    = `,"failure_mode_allow":true`
)

// A request with the body "hello", and what comes of it. e2e/extproc has the other cases, beside a real Envoy.
func TestRequests(t *testing.T) {
	for _, c := range []struct {
		name, config string
		says         []string
		status       int    // 0: it goes on
		body         string // that goes on
	}{
		{"nothing changes", "", []string{pass}, 0, "hello"},
		{"the service ends its stream: it has seen enough", "", []string{"end"}, 0, "hello"},
		{"it answers itself", "", []string{`{"immediate_response":{"status":{"code":"Forbidden"}}}`}, 403, ""},
		{"it fails", "", []string{"not JSON"}, 500, ""},
		{"it fails, and is passed over", open, []string{"not JSON"}, 0, "hello"},
		{"it does not answer", `,"max_message_timeout":"1s"`, []string{`{"override_message_timeout":"0.001s"}`, "hang"}, 504, ""},
		{"it wants what it may not", open, []string{`{"request_headers":{"response":{"header_mutation":{"set_headers":[{"header":{"key":"a b","raw_value":"YQ=="}}]}}}}`}, 500, ""},
		{"another body", whole, []string{pass, `{"request_body":{"response":{"body_mutation":{"body":"b3RoZXI="}}}}`}, 0, "other"},
		{"no word on the body", whole, []string{pass, "end"}, 0, "hello"},
		{"a stream", streams, []string{pass, `{"request_body":{"response":{"body_mutation":{"body":"b3RoZXI="}}}}`}, 0, "other"},
		{"a stream that fails, and is passed over", streams + open, []string{pass, "not JSON"}, 0, "hello"},
		{"a stream that fails", streams, []string{pass, "not JSON"}, 0, "error: ext_proc_error"},
		{"at its own pace", duplex, []string{pass, `{"request_body":{"response":{"body_mutation":{"streamed_response":{"body":"b3RoZXI=","end_of_stream":true}}}}}`}, 0, "other"},
		{"what it keeps is lost, and nobody pretends that it is not", duplex + open, []string{pass, "end"}, 0, "error: ext_proc_error"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &processor{says: c.says}
			f := p.begin(t, c.config)
			x := New("POST", "/")
			LifeOf(x).Body = []byte("hello")
			status := 0
			if f.Request(x) == filter.Stop {
				status = x.TakeReply().Status
			}
			body := ""
			if status == 0 {
				body = sent(x)
			}
			LifeOf(x).End()
			if status != c.status || !strings.HasPrefix(body, c.body) || c.body == "" && body != "" {
				t.Errorf("%d %q, want %d %q; the service was shown %v", status, body, c.status, c.body, p.shown)
			}
			<-p.over // it hears of the end
		})
	}
}

// sent is the body that goes on.
func sent(x *filter.Exchange) string {
	l := LifeOf(x)
	if l.Given == nil {
		return string(l.Body)
	}
	defer l.Given.Close()
	var b bytes.Buffer
	if _, err := io.Copy(&b, l.Given); err != nil {
		return "error: " + err.Error()
	}
	return b.String()
}

// The client leaves while the service thinks: nobody waits any longer, and the service hears of it.
func TestClientLeaves(t *testing.T) {
	p := &processor{says: []string{"hang"}, hangs: make(chan struct{})}
	f := p.begin(t, "")
	x := New("GET", "/")
	LifeOf(x).Leaves = p.hangs
	if f.Request(x) != filter.Abandon {
		t.Error("the request goes on")
	}
	LifeOf(x).End()
	<-p.over
}

// A service has some time to end its side. Once it has, nothing waits for that time: it would keep all requests of the last moments in memory.
func TestNothingOutlastsTheStream(t *testing.T) {
	f := (&processor{}).begin(t, `,"observability_mode":true,"deferred_close_timeout":"3600s"`)
	x := New("GET", "/")
	f.Request(x)
	c := x.Local(f).(*conversation)
	LifeOf(x).End()
	select {
	case <-c.ctx.Done():
	case <-time.After(time.Minute):
		t.Error("the conversation waits for its timer")
	}
}

func TestRefused(t *testing.T) {
	for config, why := range map[string]string{
		`{}`: "grpc_service or http_service is required",
		`{"grpc_service":{"google_grpc":{"target_uri":"unix:/run/a","stat_prefix":"a"}}}`:                                                             "google_grpc",
		`{"grpc_service":{"envoy_grpc":{"cluster_name":"a"}},"processing_mode":{"request_body_mode":"GRPC"}}`:                                         "request_body_mode",
		`{"grpc_service":{"envoy_grpc":{"cluster_name":"a"}},"processing_mode":{"request_body_mode":"FULL_DUPLEX_STREAMED"}}`:                         "request_trailer_mode",
		`{"http_service":{"http_service":{"http_uri":{"uri":"a","cluster":"a","timeout":"1s"}}},"processing_mode":{"response_body_mode":"BUFFERED"}}`: "only headers can be sent",
		`{"grpc_service":{"envoy_grpc":{"cluster_name":"a"}},"disable_clear_route_cache":true,"route_cache_action":"CLEAR"}`:                          "route_cache_action",
	} {
		_, err := HTTP(deps.Parts{Stats: metrics.NewStats()}).New("a", Parse(t, &extprocv3.ExternalProcessor{}, config))
		if err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v, want a word about %s", config, err, why)
		}
	}
}

// A service that is named by its address is no cluster of the configuration, and may listen all the same.
func TestListenerByAddress(t *testing.T) {
	p := &processor{}
	clusters := p.begin(t, "").(*httpFilter).Clusters
	f := Build(t, HTTP(deps.Parts{Stats: metrics.NewStats(), Clusters: clusters}), "processor", Parse(t, &extprocv3.ExternalProcessor{},
		`{"grpc_service":{"google_grpc":{"target_uri":"`+p.address+`","stat_prefix":"a"}},"observability_mode":true}`))
	x := New("GET", "/")
	if f.Request(x) != filter.Continue {
		t.Fatalf("the request does not go on: %+v", x.TakeReply())
	}
	LifeOf(x).End()
	select {
	case <-p.over:
	case <-time.After(time.Minute):
		t.Error("the service has heard nothing")
	}
}

// The names of a route's metadata may have capitals, with which a server of HTTP/2 would refuse the stream.
func TestMetadataOfARoute(t *testing.T) {
	f := (&processor{says: []string{`{"request_headers":{}}`}}).begin(t, "")
	config, err := HTTP(deps.Parts{}).NewRoute(Parse(t, &extprocv3.ExtProcPerRoute{}, `{"overrides":{"grpc_initial_metadata":[{"key":"X-Tenant","value":"a"}]}}`))
	if err != nil {
		t.Fatal(err)
	}
	x := New("GET", "/")
	Route(x, config)
	defer LifeOf(x).End()
	if got := f.(*httpFilter).of(x).service.Metadata; len(got) != 2 {
		t.Fatalf("the service gets metadata %q", got)
	}
	if f.Request(x) != filter.Continue {
		t.Errorf("the request does not go on: %+v", x.TakeReply())
	}
}
