// Package grpcweb implements Envoy's gRPC-Web filter, which lets browsers call
// gRPC services.
//
// The filter forwards a gRPC-Web request upstream as gRPC. It appends the
// response trailers to the body, where a browser can read them. With
// grpc-web-text, bodies are encoded in base64. If the response is not gRPC, its
// body is moved to the grpc-message header. Other requests pass unchanged.
//
// The filter is configured by the empty message
// envoy.extensions.filters.http.grpc_web.v3.GrpcWeb, which istiod sends for
// ports named grpc-web.
//
// The filter sets Record.GRPC and the headers content-type, te,
// grpc-accept-encoding, grpc-status and grpc-message. A request with invalid
// base64 gets 400 with the details grpc_base_64_decode_failed or
// grpc_base_64_decode_failed_bad_size. Unlike Envoy, the filter does not count
// calls per method.
package grpcweb

import (
	"net/http"
	"strconv"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	grpcwebv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_web/v3"
)

// NewHTTPCompiler returns the compiler that builds the grpc_web HTTP filter
// from its xDS configuration.
func NewHTTPCompiler() filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompiler(func(name filter.Named, _ *grpcwebv3.GrpcWeb) (filter.HTTPFilter, error) {
		return &httpFilter{name}, nil
	})
}

const (
	contentTypeBinary = "application/grpc-web+proto"
	contentTypeText   = "application/grpc-web-text+proto"
)

// classifyContentType reports whether contentType is a gRPC-Web type, and
// whether it is the base64 variant grpc-web-text.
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

// A responseFormat records the response encoding that the client requested in
// its Accept header.
type responseFormat struct{ useBase64 bool }

// Request converts a gRPC-Web request to gRPC and leaves other requests
// unchanged.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	h := &x.Request.Fields
	web, text := classifyContentType(h.Value(header.ContentType))
	if !web {
		return filter.Continue
	}
	accept, _ := h.Get("accept")
	_, wantsText := classifyContentType(accept)
	x.SetPrivateData(f, &responseFormat{wantsText})
	x.Record.GRPC = true
	h.Del(header.ContentLength)
	h.Set(header.ContentType, "application/grpc")
	h.SetByName("te", "trailers")
	if _, ok := h.Get("grpc-accept-encoding"); !ok {
		h.Append("grpc-accept-encoding", "identity")
	}
	if text {
		x.AddBodyFilter(&requestDecoder{})
	}
	return filter.Continue
}

// maxErrorMessageLen is the maximum number of bytes of a non-gRPC response body
// that are copied to grpc-message. Envoy uses the same limit.
const maxErrorMessageLen = 16 << 10

// Response converts a gRPC response to gRPC-Web format if the client sent a
// gRPC-Web request.
func (f *httpFilter) Response(x *filter.Exchange) {
	a, ok := x.PrivateData(f).(*responseFormat)
	if !ok {
		return
	}
	h := &x.Response.Fields
	contentType := h.Value(header.ContentType)
	h.Del(header.ContentLength) // the codec sets it if there is no body
	h.Set(header.ContentType, contentTypeBinary)
	if a.useBase64 {
		h.Set(header.ContentType, contentTypeText)
	}
	if !x.HasBody() {
		return // any gRPC status is in the headers
	}
	web, text := classifyContentType(contentType)
	if x.Response.Status == http.StatusOK && (message.IsGRPC(contentType) || (web && !text)) {
		x.AddBodyFilter(&responseEncoder{useBase64: a.useBase64})
		return
	}
	body, _, err := x.ReadBody(maxErrorMessageLen)
	if err != nil {
		return
	}
	h.SetByName("grpc-message", message.EncodeGRPCMessage(body))
	h.SetByName("grpc-status", strconv.Itoa(message.GRPCStatusFromHTTP(x.Response.Status)))
	h.Set(header.ContentLength, "0")
	x.AddBodyFilter(discardBody{})
}

// invalidBase64Reply returns the local reply for a request whose body is not
// valid base64.
func invalidBase64Reply(details string) error {
	return &filter.Reply{
		Status:  http.StatusBadRequest,
		Body:    "Bad gRPC-web request, invalid base64 data.",
		Details: details,
		Cause:   failures.BadRequest,
		Reason:  "the request body is not valid base64",
	}
}

// discardBody is a [filter.BodyFilter] that discards a message's body and
// trailers.
type discardBody struct{}

// Data discards the chunk and the trailers.
func (discardBody) Data(_ []byte, trailers *header.Fields) ([]byte, error) {
	if trailers != nil {
		trailers.Reset()
	}
	return nil, nil
}
