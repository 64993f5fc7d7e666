package grpcjson

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// matchRequest returns the call for the gRPC method that the request h matches,
// or a local reply that rejects the request. If both results are nil, the
// request passes unchanged.
func (t *transcoder) matchRequest(h *message.Head) (*transcodedCall, *filter.Reply) {
	strict := t.options.GetRequestValidationOptions()
	path, query, _ := strings.Cut(h.Path, "?")
	r, segments := t.rules.find(h.Method, path, t.options.GetMatchUnregisteredCustomVerb())
	if r == nil {
		if strict.GetRejectUnknownMethod() {
			return nil, rejectionReply(http.StatusNotFound, "early_grpc_json_transcode_failure{NOT_FOUND}",
				"Could not resolve "+path+" to a method.")
		}
		return nil, nil
	}
	bindings, err := t.parseURLFieldBindings(r, segments, query)
	switch {
	case err == nil:
		return &transcodedCall{transcoder: t, httpRule: r, urlFieldBindings: bindings}, nil
	case strict.GetRejectUnknownQueryParameters():
		return nil, rejectionReply(http.StatusBadRequest,
			"early_grpc_json_transcode_failure{INVALID_ARGUMENT}", err.Error())
	}
	return nil, nil
}

func rejectionReply(status int, details, text string) *filter.Reply {
	return &filter.Reply{
		Status:  status,
		Body:    text,
		Details: details,
		Cause:   failures.BadRequest,
		Reason:  text,
	}
}

// encodeErrorReply returns the local reply for a request that cannot be
// converted to a gRPC message.
func encodeErrorReply(err error) *filter.Reply {
	if errors.Is(err, filter.ErrNoMemory) {
		return noMemoryReply()
	}
	return rejectionReply(http.StatusBadRequest, "grpc_json_transcode_failure{INVALID_ARGUMENT}", err.Error())
}

func noMemoryReply() *filter.Reply {
	return new(callout.NoMemoryReply("not enough memory for the gRPC-JSON transcoder to convert the message"))
}

func requestTooLargeReply() *filter.Reply {
	return rejectionReply(http.StatusRequestEntityTooLarge,
		"grpc_json_transcode_failure{request_buffer_size_limit_reached}",
		"Request rejected because the transcoder's internal buffer size exceeds the configured limit.")
}

// transcodeRequest converts the request x to a gRPC request.
func (c *transcodedCall) transcodeRequest(x *filter.Exchange) filter.Action {
	h := x.Request
	// A streamed body outlives the headers.
	contentType := strings.Clone(h.Fields.Value(header.ContentType))
	if c.method.IsStreamingClient() && x.HasBody() {
		x.AddBodyFilter(&streamingRequestTranscoder{
			transcodedCall:    c,
			contentType:       contentType,
			memoryReservation: x.NewReservation(),
		})
	} else {
		// One more byte detects an oversized body.
		body, complete, err := x.ReadBody(c.maxRequestBytes + 1)
		switch {
		case err != nil:
			return filter.Abandon
		case !complete || len(body) > c.maxRequestBytes:
			return x.SendLocalReply(*requestTooLargeReply())
		}
		memory := x.NewReservation()
		frame, err := c.appendMessage(nil, body, contentType, true, memory)
		if err != nil {
			return x.SendLocalReply(*encodeErrorReply(err))
		}
		memory.Close() // the exchange accounts for the frame
		x.SetBody(frame)
	}
	h.Fields.Del(header.ContentLength)
	h.Fields.Set(header.ContentType, "application/grpc")
	h.Fields.SetByName("te", "trailers")
	h.Fields.Set(header.XEnvoyOriginalPath, h.Path)
	x.Record.OriginalPathFromClient = false
	h.Fields.SetByName("x-envoy-original-method", h.Method)
	h.Method = http.MethodPost
	h.Path = c.grpcPath
	if !c.options.GetMatchIncomingRequestRoute() {
		x.ClearRoute()
	}
	return filter.Continue
}

// frameHeaderLen is the number of bytes that precede each gRPC message. They
// hold the compression flag and the message's length.
const frameHeaderLen = 5

// appendMessage converts body to a gRPC message and appends its frame to out.
// first is true for the first message of a call, which also gets the fields
// from the path and the query.
func (c *transcodedCall) appendMessage(
	out, body []byte, contentType string, first bool, memory *filter.MemoryReservation,
) ([]byte, error) {
	m := dynamicpb.NewMessage(c.method.Input())
	// large holds the encoded fields of a large body that are not in m.
	var large []byte
	if !memory.Resize(2 * (len(out) + len(body))) {
		return nil, filter.ErrNoMemory
	}
	switch {
	case len(body) == 0:
	case c.requestIsHTTPBody:
		raw := c.requestBodyField.ensureParent(m)
		fields := raw.Descriptor().Fields()
		raw.Set(fields.ByName(httpBodyDataField), protoreflect.ValueOfBytes(body))
		if first {
			raw.Set(fields.ByName(httpBodyContentTypeField), protoreflect.ValueOfString(contentType))
		}
	case len(body) > c.largeMessageBytes:
		var err error
		if large, err = c.decodeLargeJSON(body, m, first, memory); err != nil {
			return nil, err
		}
	case len(bytes.TrimSpace(body)) > 0:
		if err := c.parseJSON(bytes.TrimSpace(body), m, c.requestBodyField); err != nil {
			return nil, err
		}
	}
	if first {
		if err := c.applyURLFieldBindings(m); err != nil {
			return nil, err
		}
	}
	size := len(large) + proto.Size(m)
	out = slices.Grow(out, frameHeaderLen+size)
	out = binary.BigEndian.AppendUint32(append(out, 0), uint32(size)) // the body's size is limited
	return proto.MarshalOptions{Deterministic: true, AllowPartial: large != nil}.MarshalAppend(append(out, large...), m)
}
