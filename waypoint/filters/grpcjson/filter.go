// Package grpcjson implements Envoy's gRPC-JSON transcoder, which lets JSON
// clients call gRPC services.
//
// The filter finds the method for a request by the google.api.http rules in the
// services' descriptors. It converts the request to a gRPC call and the
// response to JSON. gRPC requests, requests that match no method, and responses
// that are not gRPC pass unchanged.
//
//	filter.go              configuration and filter entry points
//	http_rules.go          HTTP rules and request matching
//	path_template.go       path templates
//	transcode_request.go   request conversion
//	field_binding.go       fields that the path and the query set
//	json_codec.go          conversion between JSON and messages
//	decode.go              large JSON values, converted in parts
//	decode_fast.go         a fast path for the items of large lists
//	encode.go              large messages, converted in parts
//	message_splitting.go   iterators over JSON and protobuf fields
//	request_stream.go      client streaming
//	transcode_response.go  response conversion
//	response_stream.go     server streaming
//
// The filter is configured by
// envoy.extensions.filters.http.grpc_json_transcoder.v3.GrpcJsonTranscoder,
// also per route. The filter chain fails closed on a descriptor set in a file,
// which would be a file in Envoy's container, and on services that are missing
// from the descriptors. capture_unknown_query_parameters is reported as
// unsupported.
//
// The filter rewrites the request and the response of a matching call, and adds
// the headers x-envoy-original-path and x-envoy-original-method. Its local
// replies have the details grpc_json_transcode_failure.
package grpcjson

import (
	"cmp"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	transcoderv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_json_transcoder/v3"
)

// defaultMaxMessageBytes is the size limit of a message unless the
// configuration sets another. It is gRPC's usual limit.
const defaultMaxMessageBytes = 4 << 20

// NewHTTPCompiler returns the compiler for the gRPC-JSON transcoder filter.
func NewHTTPCompiler() filter.ConfigCompiler[filter.HTTPFilter] {
	out := filter.NewCompiler(
		func(name filter.Named, c *transcoderv3.GrpcJsonTranscoder) (filter.HTTPFilter, error) {
			t, err := compile(c)
			return &httpFilter{Named: name, transcoder: t}, err
		})
	return filter.WithPerRouteConfig(out, compile)
}

// A transcoder is a compiled GrpcJsonTranscoder configuration.
type transcoder struct {
	options *transcoderv3.GrpcJsonTranscoder
	rules   httpRuleSet
	codec
}

func compile(c *transcoderv3.GrpcJsonTranscoder) (*transcoder, error) {
	t := &transcoder{options: c}
	if len(c.GetServices()) == 0 {
		return t, nil
	}
	if c.GetProtoDescriptor() != "" {
		return nil, errors.New(
			"proto_descriptor: reading a file is not supported; put its content in proto_descriptor_bin")
	}
	set := &descriptorpb.FileDescriptorSet{}
	if err := proto.Unmarshal(c.GetProtoDescriptorBin(), set); err != nil {
		return nil, fmt.Errorf("proto_descriptor_bin: %w", err)
	}
	files, err := protodesc.NewFiles(set)
	if err != nil {
		return nil, fmt.Errorf("proto_descriptor_bin: %w", err)
	}
	t.codec = newCodec(c, files)
	return t, t.rules.load(files, c.GetServices(), c.GetAutoMapping())
}

// ConfigWarnings lists the unsupported settings that the transcoder ignores.
func (t *transcoder) ConfigWarnings() []string {
	if t.options.GetCaptureUnknownQueryParameters() {
		return []string{"capture_unknown_query_parameters: not supported; unknown parameters are ignored"}
	}
	return nil
}

type httpFilter struct {
	*transcoder
	filter.Named
}

// A transcodedCall is an HTTP request that has matched a gRPC method and is
// being converted. It stores the transcoder configuration that matched, because
// rewriting the path to the gRPC method's path may select a route with a
// different configuration.
type transcodedCall struct {
	*transcoder
	*httpRule
	urlFieldBindings []fieldBinding
	// maxRequestBytes and maxResponseBytes limit the size of each message.
	maxRequestBytes, maxResponseBytes int
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	t := filter.PerRouteOr(x, f.Name(), f.transcoder)
	if len(t.options.GetServices()) == 0 || x.Request.Path == "" || x.Request.Upgrade != "" ||
		message.IsGRPC(x.Request.Fields.Value(header.ContentType)) {
		return filter.Continue
	}
	c, rejection := t.matchRequest(x.Request)
	switch {
	case rejection != nil:
		return x.SendLocalReply(*rejection)
	case c == nil:
		return filter.Continue
	}
	limit := x.BodyLimit()
	if limit == filter.DefaultBodyLimit && x.Conn.BufferLimit == 0 {
		limit = defaultMaxMessageBytes
	}
	c.maxRequestBytes = cmp.Or(int(t.options.GetMaxRequestBodySize().GetValue()), limit)
	c.maxResponseBytes = cmp.Or(int(t.options.GetMaxResponseBodySize().GetValue()), limit)
	x.SetPrivateData(f, c)
	return c.transcodeRequest(x)
}

func (f *httpFilter) Response(x *filter.Exchange) {
	if c, ok := x.PrivateData(f).(*transcodedCall); ok {
		c.transcodeResponse(x)
	}
}
