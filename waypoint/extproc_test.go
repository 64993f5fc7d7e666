package waypoint_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"runtime/pprof"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	procv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
)

// A scriptedExtProcServer is an ext_proc service that replies to each message
// with the next element of responses. After the last response, it stops
// reading.
type scriptedExtProcServer struct {
	procv3.UnimplementedExternalProcessorServer
	responses []*procv3.ProcessingResponse
}

func (p scriptedExtProcServer) Process(s procv3.ExternalProcessor_ProcessServer) error {
	for _, response := range p.responses {
		if _, err := s.Recv(); err != nil {
			return err
		}
		if err := s.Send(response); err != nil {
			return err
		}
	}
	<-s.Context().Done()
	return nil
}

// prependHTTPFilter inserts an HTTP filter before all others.
func (m *fakeMeshEnvironment) prependHTTPFilter(name string, config proto.Message) {
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters = append([]*hcmv3.HttpFilter{httpFilter(m.t, name, config)}, h.HttpFilters...)
	}))
}

// addExtProcFilter starts a scriptedExtProcServer with the given responses and
// adds an ext_proc filter that calls it. fields holds additional filter
// settings. Both fields and responses are in JSON.
func (m *fakeMeshEnvironment) addExtProcFilter(fields string, responses ...string) {
	var p scriptedExtProcServer
	for _, r := range responses {
		p.responses = append(p.responses, filtertest.ParseJSON(m.t, &procv3.ProcessingResponse{}, r))
	}
	// A fixed window makes the proxy's writes block when the processor stops
	// reading. Pooled buffers are rounded up, which would inflate the heap that
	// memory tests measure.
	server := grpc.NewServer(grpc.StaticStreamWindowSize(64<<10), experimental.BufferPool(mem.NopBufferPool{}))
	procv3.RegisterExternalProcessorServer(server, p)
	m.startGRPCCluster("processor", "10.244.0.78", server)
	m.prependHTTPFilter("ext_proc", filtertest.ParseJSON(m.t, &extprocv3.ExternalProcessor{},
		`{"grpc_service": {"envoy_grpc": {"cluster_name": "processor"}}, `+fields+`}`))
}

// checkNoGoroutineStackContains returns an error if the stack of any goroutine
// contains one of the substrings.
func checkNoGoroutineStackContains(substrings ...string) error {
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1)
	for stack := range strings.SplitSeq(stacks.String(), "\n\n") {
		for _, s := range substrings {
			if strings.Contains(stack, s) {
				return fmt.Errorf("leaked goroutines: %s", stack)
			}
		}
	}
	return nil
}

// respondWithBodySize reads the request body and responds with its size in
// bytes.
func respondWithBodySize(w http.ResponseWriter, r *http.Request) {
	if n, err := io.Copy(io.Discard, r.Body); err == nil {
		fmt.Fprint(w, n)
	}
}

func TestExternalProcessor(t *testing.T) {
	t.Parallel()
	if testutil.Isolate(t) {
		return
	}
	const (
		headersOK = `{"request_headers": {}}`
		replace   = `{"request_headers": {"response": {"status": "CONTINUE_AND_REPLACE"%s}}}`
		patient   = `, "message_timeout": "60s"`
		failOpen  = `, "failure_mode_allow": true`
		early     = `, "send_body_without_waiting_for_header_response": true`
		quick     = `, "message_timeout": "0.5s"`
	)
	for name, c := range map[string]struct {
		bodyMode, fields string
		responses        []string
		want             string
	}{
		"stuck, buffered":            {"BUFFERED", quick, []string{headersOK}, "504"},
		"stuck, buffered, fail open": {"BUFFERED", quick + failOpen, []string{headersOK}, "200 900000"},
		"stuck, streamed":            {"STREAMED", quick, []string{headersOK}, "504"},
		"stuck, streamed, fail open": {"STREAMED", quick + failOpen, []string{headersOK}, "200 900000"},
		"stuck, observing": {
			"STREAMED", `, "observability_mode": true, "deferred_close_timeout": "0.1s"`, nil, "200 900000",
		},
		"replace without a body": {
			"STREAMED", `, "message_timeout": "3s"` + early, []string{fmt.Sprintf(replace, "")}, "200 900000",
		},
		"replace with an empty mutation": {
			"NONE", patient, []string{fmt.Sprintf(replace, `, "body_mutation": {}`)}, "200 900000",
		},
		"override the mode and remove content-length": {"NONE", patient + `, "allow_mode_override": true`, []string{
			`{"request_headers": {"response": {"header_mutation": {"remove_headers": ["content-length"]}}},
				"mode_override": {"request_body_mode": "BUFFERED", "response_header_mode": "SKIP"}}`,
			`{"request_body": {"response": {"body_mutation": {"body": "YWJj"}}}}`,
		}, "200 3"},
		"response above the limit, fail open": {"NONE", patient + failOpen, []string{
			fmt.Sprintf(replace, `, "body_mutation": {"body": "`+strings.Repeat("AAAA", 3<<19)+`"}`),
		}, "503 overload"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
			m.startHTTPBackend(respondWithBodySize)
			mode := `"processing_mode": {"response_header_mode": "SKIP", "request_body_mode": "` + c.bodyMode + `"}`
			m.addExtProcFilter(mode+c.fields, c.responses...)
			m.startWaypoint()
			client := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
			resp, err := client.Post("http://helloworld/hello", "text/plain", bytes.NewReader(make([]byte, 900_000)))
			testutil.NoError(t, err)
			body, _ := io.ReadAll(resp.Body)
			testutil.NoError(t, resp.Body.Close())
			if got := strings.TrimSpace(fmt.Sprint(resp.StatusCode, " ", string(body))); got != c.want {
				t.Errorf("response = %q, want %q", got, c.want)
			}
			testutil.Within(t, testutil.WaitLimit, func() error {
				return checkNoGoroutineStackContains("filters/extproc.")
			})
		})
	}
}
