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

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

// fakeProcessor is an external processor over real gRPC. It responds to each
// message with the next entry of its script, which is protobuf JSON or a
// command. "hang" waits until the proxy cancels, "end" closes the stream, and
// "more" waits for the next message without responding.
type fakeProcessor struct {
	servicev3.UnimplementedExternalProcessorServer
	responseScript   []string
	hangStarted      chan struct{} // if non-nil, closed at "hang"
	mu               sync.Mutex
	receivedMessages []string
	streamEnded      chan struct{} // receives a value when a stream ends

	address string // the listening address
}

func (p *fakeProcessor) Process(s servicev3.ExternalProcessor_ProcessServer) error {
	defer func() { p.streamEnded <- struct{}{} }()
	for _, responses := range append(p.responseScript, "more", "more", "more", "more") {
		q, err := s.Recv()
		if err != nil {
			return nil
		}
		p.mu.Lock()
		p.receivedMessages = append(p.receivedMessages,
			strings.TrimPrefix(fmt.Sprintf("%T", q.GetRequest()), "*ext_procv3.ProcessingRequest_"))
		p.mu.Unlock()
		switch responses {
		case "hang":
			if p.hangStarted != nil {
				close(p.hangStarted)
			}
			<-s.Context().Done()
			return nil
		case "end":
			return nil
		case "more":
			continue
		}
		a := &servicev3.ProcessingResponse{}
		if err := protojson.Unmarshal([]byte(responses), a); err != nil {
			return err
		}
		if err := s.Send(a); err != nil {
			return nil
		}
	}
	return nil
}

// startFilter starts the processor and returns a filter that calls it. config
// holds additional JSON fields for the filter.
func (p *fakeProcessor) startFilter(t *testing.T, config string) filter.HTTPFilter {
	t.Helper()
	p.streamEnded = make(chan struct{}, 10)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	server := grpc.NewServer()
	servicev3.RegisterExternalProcessorServer(server, p)
	go func() { _ = server.Serve(l) }() // returns after Stop
	t.Cleanup(server.Stop)
	m := cluster.NewManager(cluster.Options{})
	t.Cleanup(m.Close)
	const many = 1 << 30
	addr := l.Addr().String()
	p.address = addr
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"processor": {
		Name:     "processor",
		Protocol: compiled.UpstreamHTTP2,
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: many,
			MaxPending:     many,
			MaxRequests:    many,
			MaxRetries:     many,
		},
		Endpoints: []*compiled.Endpoint{
			{
				Key:         addr,
				DisplayName: addr,
				Address:     netip.MustParseAddrPort(addr),
				Weight:      1,
				Hops:        []compiled.Hop{{Dial: addr}},
			},
		},
	}}})
	return MustCompile(t,
		NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats(), Clusters: m}), "processor",
		ParseJSON(t, &extprocv3.ExternalProcessor{},
			`{"grpc_service":{"envoy_grpc":{"cluster_name":"processor"}},"message_timeout":"20s"`+config+`}`))
}

const (
	continueResponse = `{"request_headers":{}}`
	duplexConfig     = `,"processing_mode":{"request_body_mode":"FULL_DUPLEX_STREAMED","request_trailer_mode":"SEND"}`
	bufferedConfig   = `,"processing_mode":{"request_body_mode":"BUFFERED"}`
	streamedConfig   = `,"processing_mode":{"request_body_mode":"STREAMED"}`
	failOpenConfig   = `,"failure_mode_allow":true`
)

// TestProcessorResponsesAreAppliedToRequest verifies the result for a request
// with the body "hello" under various processor responses. The end-to-end tests
// compare the other cases with a real Envoy.
func TestProcessorResponsesAreAppliedToRequest(t *testing.T) {
	for _, c := range []struct {
		name, config string
		responses    []string
		status       int    // 0 if the request continues
		body         string // the forwarded body
	}{
		{"nothing changes", "", []string{continueResponse}, 0, "hello"},
		{"the service ends its stream: it has seen enough", "", []string{"end"}, 0, "hello"},
		{"it answers itself", "", []string{`{"immediate_response":{"status":{"code":"Forbidden"}}}`}, 403, ""},
		{"it fails", "", []string{"not JSON"}, 500, ""},
		{"it fails, and is passed over", failOpenConfig, []string{"not JSON"}, 0, "hello"},
		{
			"it does not answer", `,"max_message_timeout":"1s"`,
			[]string{`{"override_message_timeout":"0.001s"}`, "hang"}, 504, "",
		},
		{
			"it wants what it may not", failOpenConfig, []string{
				`{"request_headers":{"response":{"header_mutation":{"set_headers":[{"header":{"key":"a b","raw_value":"YQ=="}}]}}}}`,
			}, 500, "",
		},
		{
			"another body", bufferedConfig, []string{
				continueResponse, `{"request_body":{"response":{"body_mutation":{"body":"b3RoZXI="}}}}`,
			}, 0, "other",
		},
		{"no word on the body", bufferedConfig, []string{continueResponse, "end"}, 0, "hello"},
		{
			"a stream", streamedConfig, []string{
				continueResponse, `{"request_body":{"response":{"body_mutation":{"body":"b3RoZXI="}}}}`,
			}, 0, "other",
		},
		{
			"a stream that fails, and is passed over", streamedConfig + failOpenConfig,
			[]string{continueResponse, "not JSON"}, 0, "hello",
		},
		{"a stream that fails", streamedConfig, []string{continueResponse, "not JSON"}, 0, "error: ext_proc_error"},
		{
			"at its own pace", duplexConfig, []string{
				continueResponse,
				`{"request_body":{"response":{"body_mutation":{"streamed_response":{"body":"b3RoZXI=","end_of_stream":true}}}}}`,
			}, 0, "other",
		},
		{
			"what it keeps is lost, and nobody pretends that it is not", duplexConfig + failOpenConfig,
			[]string{continueResponse, "end"}, 0, "error: ext_proc_error",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &fakeProcessor{responseScript: c.responses}
			f := p.startFilter(t, c.config)
			x := New("POST", "/")
			GetFakeCallbacks(x).Body = []byte("hello")
			status := 0
			if f.Request(x) == filter.Stop {
				status = x.TakeReply().Status
			}
			body := ""
			if status == 0 {
				body = forwardedBody(x)
			}
			f.(filter.RequestEndObserver).Finish(x)
			if got, want := x.Record.Tolerated, strings.HasSuffix(c.name, "passed over"); (got != nil) != want {
				t.Errorf("the record has the tolerated failure %+v; want one: %t", got, want)
			}
			GetFakeCallbacks(x).EndRequest()
			if status != c.status {
				t.Errorf("status = %d, want %d; the service received %v", status, c.status, p.receivedMessages)
			}
			if !strings.HasPrefix(body, c.body) || (c.body == "" && body != "") {
				t.Errorf("body = %q, want %q; the service received %v", body, c.body, p.receivedMessages)
			}
			<-p.streamEnded // the processor sees the stream end
		})
	}
}

// forwardedBody returns the body that the filter forwards, or the error from
// reading it.
func forwardedBody(x *filter.Exchange) string {
	c := GetFakeCallbacks(x)
	if c.BodySource == nil {
		return string(c.Body)
	}
	defer c.BodySource.Close()
	var b bytes.Buffer
	if _, err := io.Copy(&b, c.BodySource); err != nil {
		return "error: " + err.Error()
	}
	return b.String()
}

// TestClientDisconnectCancelsStream verifies that the filter stops waiting and
// ends the processor's stream if the client disconnects.
func TestClientDisconnectCancelsStream(t *testing.T) {
	p := &fakeProcessor{responseScript: []string{"hang"}, hangStarted: make(chan struct{})}
	f := p.startFilter(t, "")
	x := New("GET", "/")
	GetFakeCallbacks(x).ClientAbortSignal = p.hangStarted
	if f.Request(x) != filter.Abandon {
		t.Error("Request() after the client disconnected did not return Abandon")
	}
	GetFakeCallbacks(x).EndRequest()
	<-p.streamEnded
}

// TestSessionIsReleasedWhenStreamEnds verifies that the close timer is stopped
// once the processor has closed its side of the stream. Otherwise the timers
// would keep all recent requests in memory.
func TestSessionIsReleasedWhenStreamEnds(t *testing.T) {
	f := (&fakeProcessor{}).startFilter(t, `,"observability_mode":true,"deferred_close_timeout":"3600s"`)
	x := New("GET", "/")
	f.Request(x)
	se := x.PrivateData(f).(*session)
	GetFakeCallbacks(x).EndRequest()
	select {
	case <-se.ctx.Done():
	case <-time.After(time.Minute):
		t.Error("the session is still open after the stream ended, want it canceled")
	}
}

func TestInvalidConfigIsRejected(t *testing.T) {
	for config, want := range map[string]string{
		`{}`: "grpc_service or http_service is required",
		`{"grpc_service":{"google_grpc":{"target_uri":"unix:/run/a","stat_prefix":"a"}}}`:                                                             "google_grpc",
		`{"grpc_service":{"envoy_grpc":{"cluster_name":"a"}},"processing_mode":{"request_body_mode":"GRPC"}}`:                                         "request_body_mode",
		`{"grpc_service":{"envoy_grpc":{"cluster_name":"a"}},"processing_mode":{"request_body_mode":"FULL_DUPLEX_STREAMED"}}`:                         "request_trailer_mode",
		`{"http_service":{"http_service":{"http_uri":{"uri":"a","cluster":"a","timeout":"1s"}}},"processing_mode":{"response_body_mode":"BUFFERED"}}`: "only headers can be sent",
		`{"grpc_service":{"envoy_grpc":{"cluster_name":"a"}},"disable_clear_route_cache":true,"route_cache_action":"CLEAR"}`:                          "route_cache_action",
	} {
		_, err := NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats()}).New("a",
			ParseJSON(t, &extprocv3.ExternalProcessor{}, config))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v, want it to mention %s", config, err, want)
		}
	}
}

// TestObservabilityModeWorksWithoutCluster verifies that observability_mode
// works with a processor that is configured by address and therefore has no
// cluster.
func TestObservabilityModeWorksWithoutCluster(t *testing.T) {
	p := &fakeProcessor{}
	clusters := p.startFilter(t, "").(*httpFilter).Clusters
	f := MustCompile(t,
		NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats(), Clusters: clusters}), "processor",
		ParseJSON(t, &extprocv3.ExternalProcessor{},
			`{"grpc_service":{"google_grpc":{"target_uri":"`+p.address+
				`","stat_prefix":"a"}},"observability_mode":true}`))
	x := New("GET", "/")
	if f.Request(x) != filter.Continue {
		t.Fatalf("the request does not go on: %+v", x.TakeReply())
	}
	GetFakeCallbacks(x).EndRequest()
	select {
	case <-p.streamEnded:
	case <-time.After(time.Minute):
		t.Error("timed out waiting for the processor's stream to end")
	}
}

// TestPerRouteMetadataIsLowercased verifies that the filter converts the keys
// of a route's grpc_initial_metadata to lower case. An HTTP/2 server would
// reject a stream with upper-case header names.
func TestPerRouteMetadataIsLowercased(t *testing.T) {
	f := (&fakeProcessor{responseScript: []string{`{"request_headers":{}}`}}).startFilter(t, "")
	config, err := NewHTTPCompiler(deps.Deps{}).NewPerRouteConfig(ParseJSON(t,
		&extprocv3.ExtProcPerRoute{},
		`{"overrides":{"grpc_initial_metadata":[{"key":"X-Tenant","value":"a"}]}}`))
	testutil.NoError(t, err)
	x := New("GET", "/")
	SetPerRouteConfig(x, config)
	defer GetFakeCallbacks(x).EndRequest()
	if got := f.(*httpFilter).settingsFor(x).grpcService.InitialMetadata; len(got) != 2 {
		t.Fatalf("initial metadata = %q, want one pair", got)
	}
	if f.Request(x) != filter.Continue {
		t.Errorf("the request does not go on: %+v", x.TakeReply())
	}
}

// The processor's error can quote a trailer that it was sent.
func TestTrailersAreRedacted(t *testing.T) {
	p := &fakeProcessor{responseScript: []string{continueResponse, `{"request_body":{}}`, "not JSON"}}
	f := p.startFilter(t, `,"processing_mode":{"request_body_mode":"BUFFERED","request_trailer_mode":"SEND"}`)
	x := New("POST", "/")
	callbacks := GetFakeCallbacks(x)
	callbacks.Body = []byte("hello")
	callbacks.Trailers = &header.Fields{}
	callbacks.Trailers.Append("x-signature", "secret-value")
	f.Request(x)
	f.(filter.RequestEndObserver).Finish(x)
	callbacks.EndRequest()
	if got, want := x.Redact("bad secret-value"), "bad (redacted)"; got != want {
		t.Errorf("Redact() = %q, want %q", got, want)
	}
}

// TestUnsendableMessageDoesNotFailOpen verifies that failure_mode_allow does not apply
// if a message cannot be encoded, here because an earlier filter has copied invalid
// UTF-8 into metadata.
func TestUnsendableMessageDoesNotFailOpen(t *testing.T) {
	const config = failOpenConfig + `,"metadata_options":{"forwarding_namespaces":{"untyped":["tenant"]}}`
	newRequest := func() *filter.Exchange {
		x := New("POST", "/")
		GetFakeCallbacks(x).Body = []byte("hello")
		t.Cleanup(GetFakeCallbacks(x).EndRequest)
		return x
	}
	addInvalidMetadata := func(x *filter.Exchange) { x.Metadata.SetString("tenant", "name", "caf\xe9") }

	for name, f := range map[string]filter.HTTPFilter{
		"gRPC": new(fakeProcessor).startFilter(t, config),
		"HTTP": MustCompile(t, NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats()}), "processor",
			ParseJSON(t, &extprocv3.ExternalProcessor{},
				`{"http_service":{"http_service":{"http_uri":{"uri":"http://a","cluster":"a","timeout":"1s"}}}`+config+`}`)),
	} {
		x := newRequest()
		addInvalidMetadata(x)
		if f.Request(x) != filter.Stop {
			t.Errorf("%s: the request continued without the processor", name)
		}
	}

	// A streamed body is sent by another goroutine, here on a stream that is open.
	p := &fakeProcessor{responseScript: []string{continueResponse}}
	f := p.startFilter(t, config+`,"processing_mode":{"response_header_mode":"SKIP","response_body_mode":"STREAMED"}`)
	x := newRequest()
	if f.Request(x) != filter.Continue {
		t.Fatalf("the request was stopped with %+v", x.TakeReply())
	}
	addInvalidMetadata(x)
	x.Response = &message.Head{Status: 200}
	f.(filter.ResponseFilter).Response(x)
	if body := forwardedBody(x); !strings.Contains(body, "cannot_be_sent") {
		t.Errorf("response body = %q, want the error that its message cannot be sent", body)
	}
}
