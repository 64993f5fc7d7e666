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

// processor is the external processor of one side. It says of each part of a message what the case has for it, and of all others that they may go on.
type extProcServer struct {
	servicev3.UnimplementedExternalProcessorServer
	mu            sync.Mutex
	responses     map[string]any // by the part's name, such as request_headers
	received      []string
	openStreams   sync.WaitGroup
	streamStarted chan struct{} // gets a value when a stream begins
}

// play names what the processor says from now on, and forgets what it was shown.
func (p *extProcServer) startCase(scripted map[string]any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.responses, p.received, p.streamStarted = scripted, nil, make(chan struct{}, 1)
}

// awaitStream waits until a stream has begun since play. A request does not wait for a processor that only listens, and may be over before that.
func (p *extProcServer) awaitStream() {
	select {
	case <-p.streamStarted:
	case <-time.After(30 * time.Second): // the transcript is empty then, and the test fails
	}
}

// transcript is what the processor was shown since play, when its streams have ended.
func (p *extProcServer) transcript() string {
	p.openStreams.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.received, "\n")
}

// Process implements the service.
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
			return nil // the proxy has seen enough
		}
		phase, text, end := describeRequest(q)
		p.mu.Lock()
		if last := len(p.received) - 1; last >= 0 && strings.HasPrefix(p.received[last], phase+" ") { // pieces are as long as they come
			p.received[last] += text
		} else {
			p.received = append(p.received, phase+" "+text)
		}
		scripted := p.responses[phase]
		p.mu.Unlock()
		a := continueResponse(phase)
		switch scripted {
		case nil:
		case "nothing": // it listens
			continue
		case "hang":
			<-s.Context().Done()
			return nil
		case "end":
			return nil
		case "fail":
			return status.Error(codes.Unavailable, "no such luck")
		case "louder": // of a body in FULL_DUPLEX_STREAMED, piece by piece
			a = streamedBodyResponse(phase, bytes.ToUpper([]byte(bodyChunk(q))), end)
		case "hold": // the same, all at once when all has come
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

// onwards lets a part pass as it is.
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

// describe is what the processor is shown, in one line.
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
		phase, end = "request_headers", m.RequestHeaders.GetEndOfStream()
		headers(m.RequestHeaders.GetHeaders())
	case *servicev3.ProcessingRequest_ResponseHeaders:
		phase, end = "response_headers", m.ResponseHeaders.GetEndOfStream()
		headers(m.ResponseHeaders.GetHeaders())
	case *servicev3.ProcessingRequest_RequestBody:
		phase, end, text = "request_body", m.RequestBody.GetEndOfStream(), string(m.RequestBody.GetBody())
	case *servicev3.ProcessingRequest_ResponseBody:
		phase, end, text = "response_body", m.ResponseBody.GetEndOfStream(), string(m.ResponseBody.GetBody())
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
