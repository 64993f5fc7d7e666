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
type processor struct {
	servicev3.UnimplementedExternalProcessorServer
	mu    sync.Mutex
	says  map[string]any // by the part's name, such as request_headers
	shown []string
	over  sync.WaitGroup
	begun chan struct{} // gets a value when a stream begins
}

// play names what the processor says from now on, and forgets what it was shown.
func (p *processor) play(says map[string]any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.says, p.shown, p.begun = says, nil, make(chan struct{}, 1)
}

// awaitStream waits until a stream has begun since play. A request does not wait for a processor that only listens, and may be over before that.
func (p *processor) awaitStream() {
	select {
	case <-p.begun:
	case <-time.After(30 * time.Second): // the transcript is empty then, and the test fails
	}
}

// transcript is what the processor was shown since play, when its streams have ended.
func (p *processor) transcript() string {
	p.over.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.shown, "\n")
}

// Process implements the service.
func (p *processor) Process(s servicev3.ExternalProcessor_ProcessServer) error {
	p.over.Add(1)
	defer p.over.Done()
	p.mu.Lock()
	select {
	case p.begun <- struct{}{}:
	default:
	}
	p.mu.Unlock()
	var held []byte
	for {
		q, err := s.Recv()
		if err != nil {
			return nil // the proxy has seen enough
		}
		part, text, end := describe(q)
		p.mu.Lock()
		if last := len(p.shown) - 1; last >= 0 && strings.HasPrefix(p.shown[last], part+" ") { // pieces are as long as they come
			p.shown[last] += text
		} else {
			p.shown = append(p.shown, part+" "+text)
		}
		says := p.says[part]
		p.mu.Unlock()
		a := onwards(part)
		switch says {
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
			a = streamed(part, bytes.ToUpper([]byte(body(q))), end)
		case "hold": // the same, all at once when all has come
			if held = append(held, body(q)...); !end {
				continue
			}
			if err := s.Send(onwards(strings.Replace(part, "body", "headers", 1))); err != nil {
				return nil
			}
			a = streamed(part, bytes.ToUpper(held), true)
		default:
			a = &servicev3.ProcessingResponse{}
			if err := sidebyside.Message(says.(map[string]any), a); err != nil {
				return err
			}
		}
		if err := s.Send(a); err != nil {
			return nil
		}
	}
}

func body(q *servicev3.ProcessingRequest) string {
	return string(q.GetRequestBody().GetBody()) + string(q.GetResponseBody().GetBody())
}

// onwards lets a part pass as it is.
func onwards(part string) *servicev3.ProcessingResponse {
	a := &servicev3.ProcessingResponse{}
	if err := sidebyside.Message(map[string]any{part: map[string]any{}}, a); err != nil {
		panic(err)
	}
	return a
}

func streamed(part string, b []byte, end bool) *servicev3.ProcessingResponse {
	r := &servicev3.BodyResponse{Response: &servicev3.CommonResponse{BodyMutation: &servicev3.BodyMutation{Mutation: &servicev3.BodyMutation_StreamedResponse{
		StreamedResponse: &servicev3.StreamedBodyResponse{Body: b, EndOfStream: end}}}}}
	if part == "request_body" {
		return &servicev3.ProcessingResponse{Response: &servicev3.ProcessingResponse_RequestBody{RequestBody: r}}
	}
	return &servicev3.ProcessingResponse{Response: &servicev3.ProcessingResponse_ResponseBody{ResponseBody: r}}
}

// describe is what the processor is shown, in one line.
func describe(q *servicev3.ProcessingRequest) (part, text string, end bool) {
	headers := func(h *corev3.HeaderMap) {
		var lines []string
		for _, l := range h.GetHeaders() {
			if !slices.Contains(dull, strings.ToLower(l.GetKey())) {
				lines = append(lines, l.GetKey()+"="+l.GetValue()+string(l.GetRawValue()))
			}
		}
		slices.Sort(lines)
		text = strings.Join(lines, ";")
	}
	switch m := q.GetRequest().(type) {
	case *servicev3.ProcessingRequest_RequestHeaders:
		part, end = "request_headers", m.RequestHeaders.GetEndOfStream()
		headers(m.RequestHeaders.GetHeaders())
	case *servicev3.ProcessingRequest_ResponseHeaders:
		part, end = "response_headers", m.ResponseHeaders.GetEndOfStream()
		headers(m.ResponseHeaders.GetHeaders())
	case *servicev3.ProcessingRequest_RequestBody:
		part, end, text = "request_body", m.RequestBody.GetEndOfStream(), string(m.RequestBody.GetBody())
	case *servicev3.ProcessingRequest_ResponseBody:
		part, end, text = "response_body", m.ResponseBody.GetEndOfStream(), string(m.ResponseBody.GetBody())
	case *servicev3.ProcessingRequest_RequestTrailers:
		part = "request_trailers"
		headers(m.RequestTrailers.GetTrailers())
	case *servicev3.ProcessingRequest_ResponseTrailers:
		part = "response_trailers"
		headers(m.ResponseTrailers.GetTrailers())
	}
	if end {
		text += " END"
	}
	for _, name := range slices.Sorted(maps.Keys(q.GetAttributes())) {
		text += fmt.Sprintf(" %s:%s", name, sorted(q.GetAttributes()[name].AsMap()))
	}
	for _, name := range slices.Sorted(maps.Keys(q.GetMetadataContext().GetFilterMetadata())) {
		text += fmt.Sprintf(" %s=%s", name, sorted(q.GetMetadataContext().GetFilterMetadata()[name].AsMap()))
	}
	if c := q.GetProtocolConfig(); c != nil {
		text += fmt.Sprintf(" [%v %v %v]", c.GetRequestBodyMode(), c.GetResponseBodyMode(), c.GetSendBodyWithoutWaitingForHeaderResponse())
	}
	return part, text, end
}

func sorted(m map[string]any) string {
	text, err := json.Marshal(m)
	if err != nil {
		return err.Error()
	}
	return string(text)
}
