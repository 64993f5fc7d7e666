// Package grpcweb lets browsers talk to gRPC backends.
//
// What it does: a gRPC-Web request goes to the backend as gRPC, and the answer's trailers come back at the end of the body, where a browser
// can read them. Of the form grpc-web-text, bodies are in base64. An answer that is not gRPC becomes one without a body: its text is the
// grpc-message. Other requests pass as they are.
//
// Configured by: envoy.extensions.filters.http.grpc_web.v3.GrpcWeb, which is empty. istiod sends it for ports named grpc-web.
//
// Refuses: nothing.
//
// Writes: content-type, te, grpc-accept-encoding, grpc-status and grpc-message; for a body that is no base64 400 with details
// grpc_base_64_decode_failed or grpc_base_64_decode_failed_bad_size; Record.GRPC. Envoy also counts calls by method, as it does for gRPC.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package grpcweb

import (
	"net/http"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	grpcwebv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_web/v3"
)

// HTTP returns the compiler.
func HTTP() filter.Compiler[filter.HTTP] {
	return filter.NewCompiler(func(name filter.Named, _ *grpcwebv3.GrpcWeb) (filter.HTTP, error) {
		return &httpFilter{name}, nil
	})
}

const (
	contentTypeBinary = "application/grpc-web+proto"
	contentTypeText   = "application/grpc-web-text+proto"
)

// form tells whether a content-type is gRPC-Web, and whether it is the one in base64.
func classifyContentType(contentType string) (web, text bool) {
	switch contentType {
	case "application/grpc-web", contentTypeBinary:
		return true, false
	case "application/grpc-web-text", contentTypeText:
		return true, true
	}
	return false, false
}

type httpFilter struct{ filter.Named }

// answer is how the client wants the answer to its request.
type responseFormat struct{ useBase64 bool }

// Request makes a gRPC request of one that is gRPC-Web.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	h := &x.Request.Fields
	web, text := classifyContentType(h.Value(header.ContentType))
	if !web {
		return filter.Continue
	}
	accept, _ := h.Get("accept")
	_, wantsText := classifyContentType(accept)
	x.SetLocal(f, &responseFormat{wantsText})
	x.Record.GRPC = true
	h.Del(header.ContentLength)
	h.Set(header.ContentType, "application/grpc")
	h.SetName("te", "trailers")
	if _, ok := h.Get("grpc-accept-encoding"); !ok {
		h.Append("grpc-accept-encoding", "identity")
	}
	if text {
		x.AddBodyFilter(&requestDecoder{})
	}
	return filter.Continue
}

// longestMessage is how much of an answer that is not gRPC becomes a grpc-message, as in Envoy.
const maxErrorMessageLen = 16 << 10

// Response makes an answer that the browser understands.
func (f *httpFilter) Response(x *filter.Exchange) {
	a, ok := x.Local(f).(*responseFormat)
	if !ok {
		return
	}
	h := &x.Response.Fields
	contentType := h.Value(header.ContentType)
	h.Del(header.ContentLength) // the codec says it where nothing follows
	h.Set(header.ContentType, contentTypeBinary)
	if a.useBase64 {
		h.Set(header.ContentType, contentTypeText)
	}
	if !x.HasBody() {
		return // the head has the status, if there is one
	}
	if web, text := classifyContentType(contentType); x.Response.Status == http.StatusOK &&
		(message.IsGRPC(contentType) || web && !text) {
		x.AddBodyFilter(&responseEncoder{useBase64: a.useBase64})
		return
	}
	body, _, err := x.ReadBody(maxErrorMessageLen)
	if err != nil {
		return
	}
	h.SetName("grpc-message", message.EncodeGRPCMessage(body))
	h.SetName("grpc-status", strconv.Itoa(message.GRPCStatusFromHTTP(x.Response.Status)))
	h.Set(header.ContentLength, "0")
	x.AddBodyFilter(discardBody{})
}

// refuse is the answer to a request whose body is no base64.
func invalidBase64Reply(details string) error {
	return &filter.Reply{Status: http.StatusBadRequest, Body: "Bad gRPC-web request, invalid base64 data.",
		Details: details,
		Cause:   failures.BadRequest, Reason: "the request body is not valid base64"}
}

// nothing is a body that nobody gets.
type discardBody struct{}

// Data drops everything.
func (discardBody) Data(_ []byte, trailers *header.Fields) ([]byte, error) {
	if trailers != nil {
		trailers.Reset()
	}
	return nil, nil
}
