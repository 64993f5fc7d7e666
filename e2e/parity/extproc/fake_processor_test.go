//go:build envoy

package extproc

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
)

// An extProcServer is a fake ext_proc service for one of the two compared
// proxies. For each processing phase, it sends the response that the current
// test case specifies. By default, it lets the HTTP message continue unchanged.
type extProcServer struct {
	servicev3.UnimplementedExternalProcessorServer
	mu               sync.Mutex
	responsesByPhase map[string]any // keyed by phase, such as request_headers
	receivedMessages []string
	openStreams      sync.WaitGroup
	streamStarted    chan struct{} // receives a value when a stream starts
}

// setScriptedResponses sets the responses, keyed by processing phase, that the
// server sends for the next HTTP request. It also discards the messages
// recorded so far.
func (p *extProcServer) setScriptedResponses(scripted map[string]any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.responsesByPhase = scripted
	p.receivedMessages = nil
	p.streamStarted = make(chan struct{}, 1)
}

// awaitStream waits until a stream has started since the last call to
// setScriptedResponses. In observability mode, a request does not wait for the
// server and can finish before its stream starts.
func (p *extProcServer) awaitStream() {
	select {
	case <-p.streamStarted:
	case <-time.After(30 * time.Second): // the empty transcript will fail the test
	}
}

// awaitReceivedMessages waits for all streams to end and returns the messages
// received since the last call to setScriptedResponses.
func (p *extProcServer) awaitReceivedMessages() string {
	p.openStreams.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.receivedMessages, "\n")
}

// Process implements the external processing service. It records each message
// and responds as the current case specifies.
func (p *extProcServer) Process(s servicev3.ExternalProcessor_ProcessServer) error {
	p.openStreams.Add(1)
	defer p.openStreams.Done()
	p.mu.Lock()
	select {
	case p.streamStarted <- struct{}{}:
	default:
	}
	p.mu.Unlock()
	var held []byte
	for {
		q, err := s.Recv()
		if err != nil {
			return nil // the proxy has ended the stream
		}
		phase, text, end := describeRequest(q)
		p.mu.Lock()
		// Merge chunks, whose boundaries vary.
		if last := len(p.receivedMessages) - 1; last >= 0 && strings.HasPrefix(p.receivedMessages[last], phase+" ") {
			p.receivedMessages[last] += text
		} else {
			p.receivedMessages = append(p.receivedMessages, phase+" "+text)
		}
		scripted := p.responsesByPhase[phase]
		p.mu.Unlock()
		a := continueResponse(phase)
		switch scripted {
		case nil:
		case "nothing": // observe without responding
			continue
		case "hang":
			<-s.Context().Done()
			return nil
		case "end":
			return nil
		case "fail":
			return status.Error(codes.Unavailable, "no such luck")
		case "louder": // uppercase each FULL_DUPLEX_STREAMED chunk
			a = streamedBodyResponse(phase, bytes.ToUpper([]byte(bodyChunk(q))), end)
		case "hold": // uppercase the whole body when it is complete
			if held = append(held, bodyChunk(q)...); !end {
				continue
			}
			if err := s.Send(continueResponse(strings.Replace(phase, "body", "headers", 1))); err != nil {
				return nil
			}
			a = streamedBodyResponse(phase, bytes.ToUpper(held), true)
		default:
			a = &servicev3.ProcessingResponse{}
			if err := sidebyside.ToProto(scripted.(map[string]any), a); err != nil {
				return err
			}
		}
		if err := s.Send(a); err != nil {
			return nil
		}
	}
}

func bodyChunk(q *servicev3.ProcessingRequest) string {
	return string(q.GetRequestBody().GetBody()) + string(q.GetResponseBody().GetBody())
}

// continueResponse returns a response that lets the given phase continue
// unchanged.
func continueResponse(phase string) *servicev3.ProcessingResponse {
	a := &servicev3.ProcessingResponse{}
	if err := sidebyside.ToProto(map[string]any{phase: map[string]any{}}, a); err != nil {
		panic(err)
	}
	return a
}

func streamedBodyResponse(phase string, b []byte, end bool) *servicev3.ProcessingResponse {
	r := &servicev3.BodyResponse{
		Response: &servicev3.CommonResponse{
			BodyMutation: &servicev3.BodyMutation{Mutation: &servicev3.BodyMutation_StreamedResponse{
				StreamedResponse: &servicev3.StreamedBodyResponse{Body: b, EndOfStream: end}}},
		},
	}
	if phase == "request_body" {
		return &servicev3.ProcessingResponse{Response: &servicev3.ProcessingResponse_RequestBody{RequestBody: r}}
	}
	return &servicev3.ProcessingResponse{Response: &servicev3.ProcessingResponse_ResponseBody{ResponseBody: r}}
}

// describeRequest returns the phase of the processing request q, a one-line
// summary of its contents, and whether it ends the stream.
func describeRequest(q *servicev3.ProcessingRequest) (phase, text string, end bool) {
	headers := func(h *corev3.HeaderMap) {
		var lines []string
		for _, l := range h.GetHeaders() {
			if !slices.Contains(ignoredHeaders, strings.ToLower(l.GetKey())) {
				lines = append(lines, l.GetKey()+"="+l.GetValue()+string(l.GetRawValue()))
			}
		}
		slices.Sort(lines)
		text = strings.Join(lines, ";")
	}
	switch m := q.GetRequest().(type) {
	case *servicev3.ProcessingRequest_RequestHeaders:
		phase = "request_headers"
		end = m.RequestHeaders.GetEndOfStream()
		headers(m.RequestHeaders.GetHeaders())
	case *servicev3.ProcessingRequest_ResponseHeaders:
		phase = "response_headers"
		end = m.ResponseHeaders.GetEndOfStream()
		headers(m.ResponseHeaders.GetHeaders())
	case *servicev3.ProcessingRequest_RequestBody:
		phase = "request_body"
		end = m.RequestBody.GetEndOfStream()
		text = string(m.RequestBody.GetBody())
	case *servicev3.ProcessingRequest_ResponseBody:
		phase = "response_body"
		end = m.ResponseBody.GetEndOfStream()
		text = string(m.ResponseBody.GetBody())
	case *servicev3.ProcessingRequest_RequestTrailers:
		phase = "request_trailers"
		headers(m.RequestTrailers.GetTrailers())
	case *servicev3.ProcessingRequest_ResponseTrailers:
		phase = "response_trailers"
		headers(m.ResponseTrailers.GetTrailers())
	}
	if end {
		text += " END"
	}
	for _, name := range slices.Sorted(maps.Keys(q.GetAttributes())) {
		text += fmt.Sprintf(" %s:%s", name, sortedJSON(q.GetAttributes()[name].AsMap()))
	}
	for _, name := range slices.Sorted(maps.Keys(q.GetMetadataContext().GetFilterMetadata())) {
		text += fmt.Sprintf(" %s=%s", name, sortedJSON(q.GetMetadataContext().GetFilterMetadata()[name].AsMap()))
	}
	if c := q.GetProtocolConfig(); c != nil {
		text += fmt.Sprintf(" [%v %v %v]", c.GetRequestBodyMode(), c.GetResponseBodyMode(),
			c.GetSendBodyWithoutWaitingForHeaderResponse())
	}
	return phase, text, end
}

func sortedJSON(m map[string]any) string {
	text, err := json.Marshal(m)
	if err != nil {
		return err.Error()
	}
	return string(text)
}
