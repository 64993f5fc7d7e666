// Package grpcjson lets clients that speak JSON call gRPC services.
//
// What it does: finds the method that a request means, by the google.api.http rules of the services' descriptors, makes a gRPC call of it, and JSON of the answer.
// Calls of gRPC, requests that mean no method, and answers that are none of gRPC pass as they are.
//
//	filter.go    the configuration, and where the request and the answer come by
//	rules.go     the methods of the descriptors, and which one a request means
//	template.go  the path of a rule
//	request.go   the call
//	bind.go      what path and query say of its message
//	json.go      messages from JSON, and as JSON
//	encode.go    large JSON values, converted in parts
//	direct.go    a fast path for the items of large lists
//	decode.go    large messages, converted in parts
//	split.go     iterators over JSON text and protobuf fields
//	list.go      the messages of a client that sends many
//	answer.go    what the service says
//	stream.go    the messages of a service that gives many
//
// Configured by: envoy.extensions.filters.http.grpc_json_transcoder.v3.GrpcJsonTranscoder, by route too. Refuses: a descriptor set in a file, which would be one of
// Envoy's container; services that it does not have. Notes: capture_unknown_query_parameters.
//
// Writes: the request and the answer of such a call, with x-envoy-original-path and x-envoy-original-method; answers with details grpc_json_transcode_failure.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package grpcjson

import (
	"cmp"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	transcoderv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_json_transcoder/v3"
)

// maxMessage is the longest message in bytes, unless the configuration says otherwise: gRPC's usual limit.
const defaultMaxMessageBytes = 4 << 20

// HTTP returns the compiler.
func HTTP() filter.Compiler[filter.HTTP] {
	out := filter.NewCompiler(func(name filter.Named, c *transcoderv3.GrpcJsonTranscoder) (filter.HTTP, error) {
		t, err := compile(c)
		return &httpFilter{Named: name, transcoder: t}, err
	})
	return filter.WithPerRoute(out, compile)
}

// transcoder is a compiled configuration.
type transcoder struct {
	options *transcoderv3.GrpcJsonTranscoder
	rules   ruleSet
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

// Notes are what it leaves out.
func (t *transcoder) Notes() []string {
	if t.options.GetCaptureUnknownQueryParameters() {
		return []string{"capture_unknown_query_parameters: not supported; unknown parameters are ignored"}
	}
	return nil
}

type httpFilter struct {
	*transcoder
	filter.Named
}

// call is a request that means a method. It keeps its transcoder, since the method's path may lead to a route with another one.
type transcodedCall struct {
	*transcoder
	*httpRule
	bindings []binding
	// longestRequest and longestAnswer limit the size of a message, in bytes.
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
		return x.Reply(*rejection)
	case c == nil:
		return filter.Continue
	}
	limit := x.BodyLimit()
	if limit == filter.DefaultBodyLimit && x.Conn.BufferLimit == 0 {
		limit = defaultMaxMessageBytes
	}
	c.maxRequestBytes = cmp.Or(int(t.options.GetMaxRequestBodySize().GetValue()), limit)
	c.maxResponseBytes = cmp.Or(int(t.options.GetMaxResponseBodySize().GetValue()), limit)
	x.SetLocal(f, c)
	return c.transcodeRequest(x)
}

func (f *httpFilter) Response(x *filter.Exchange) {
	if c, ok := x.Local(f).(*transcodedCall); ok {
		c.transcodeResponse(x)
	}
}
