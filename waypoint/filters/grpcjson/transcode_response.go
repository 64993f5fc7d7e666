package grpcjson

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"net/http"
	"strconv"
	"strings"

	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

const (
	jsonContentType     = "application/json"
	statusDetailsHeader = "grpc-status-details-bin"
)

// transcodeResponse converts the upstream's gRPC response to the HTTP response
// for the client. It leaves a response that is not gRPC unchanged.
func (c *transcodedCall) transcodeResponse(x *filter.Exchange) {
	h := x.Response
	switch {
	case !x.HasBody():
		if h.Fields.Has(header.GRPCStatus) {
			c.transcodeTrailersOnly(x)
		}
	case h.Status != http.StatusOK || !message.IsGRPC(h.Fields.Value(header.ContentType)):
	case c.method.IsStreamingServer():
		c.transcodeStreamingResponse(x)
	default:
		c.transcodeUnaryResponse(x)
	}
}

// transcodeTrailersOnly converts a trailers-only gRPC response, which has its
// status in the headers and no body.
func (c *transcodedCall) transcodeTrailersOnly(x *filter.Exchange) {
	h := x.Response
	if c.method.IsStreamingServer() {
		h.Fields.Set(header.ContentType, c.streamContentType())
	}
	h.Status = httpStatus(h.Fields.Value(header.GRPCStatus))
	if c.convertStatusToBody(x, &h.Fields) {
		return
	}
	h.Fields.Set(header.ContentLength, "0")
	if c.method.IsStreamingServer() && c.usesJSONArray() && h.Status == http.StatusOK {
		setResponseBody(x, []byte("[]"))
	}
}

// transcodeUnaryResponse converts the response of a method without server
// streaming. It waits for the message and for the status in the trailers.
func (c *transcodedCall) transcodeUnaryResponse(x *filter.Exchange) {
	h := x.Response
	body, complete, err := x.ReadBody(c.maxResponseBytes + 1)
	switch {
	case err != nil:
		callout.HandleReadError(x, err)
		return
	case !complete || len(body) > c.maxResponseBytes:
		x.SendLocalReply(responseTooLargeReply())
		return
	}
	trailers := x.Trailer()
	if trailers == nil {
		trailers = &header.Fields{}
	}
	h.Fields.Set(header.ContentType, jsonContentType)
	h.Fields.DelByName("trailer")
	h.Status = httpStatus(trailers.Value(header.GRPCStatus))
	if len(body) == 0 && c.convertStatusToBody(x, trailers) {
		return
	}
	var text []byte
	if len(body) > 0 {
		contentType := ""
		memory := x.NewReservation()
		if text, contentType, err = c.decodeFrame(body, memory); err != nil {
			x.SendLocalReply(decodeErrorReply(err))
			return
		}
		memory.Close() // the exchange accounts for the text
		setContentType(h, contentType)
	}
	// Not all clients receive trailers.
	for _, id := range [...]header.ID{header.GRPCStatus, header.GRPCMessage} {
		if trailers.Has(id) {
			h.Fields.Set(id, trailers.Value(id))
		}
	}
	setResponseBody(x, text)
}

func setResponseBody(x *filter.Exchange, b []byte) {
	x.SetBody(b)
	x.Response.Fields.Set(header.ContentLength, strconv.Itoa(len(b)))
}

func responseTooLargeReply() filter.Reply {
	const text = "Response not transcoded because the transcoder's internal buffer size exceeds the configured limit."
	return filter.Reply{
		Status:  http.StatusInternalServerError,
		Body:    text,
		Details: "grpc_json_transcode_failure{response_buffer_size_limit_reached}",
		Cause:   failures.FilterFailed,
		Reason:  "the gRPC-JSON transcoder: " + text,
	}
}

func decodeErrorReply(err error) filter.Reply {
	if errors.Is(err, filter.ErrNoMemory) {
		return *noMemoryReply()
	}
	return filter.Reply{
		Status:  http.StatusBadGateway,
		Body:    "failed to decode the upstream gRPC message",
		Details: "grpc_json_transcode_failure{INTERNAL}",
		Cause:   failures.FilterFailed,
		Reason:  "failed to convert the upstream gRPC message to JSON: " + err.Error(),
	}
}

var (
	errMessageCompressed = errors.New("message is compressed")
	errMessageTruncated  = errors.New("message is truncated")
)

// frameLength returns the length of the gRPC frame at the start of b, including
// its header. If b is shorter than a frame header, it returns the length of the
// header.
func frameLength(b []byte) int {
	if len(b) < frameHeaderLen {
		return frameHeaderLen
	}
	return frameHeaderLen + int(binary.BigEndian.Uint32(b[1:]))
}

// decodeFrame converts the gRPC message in the first frame of b, and returns
// the bytes and the content type for the client.
func (c *transcodedCall) decodeFrame(
	b []byte, memory *filter.MemoryReservation,
) (text []byte, contentType string, _ error) {
	switch {
	case len(b) < frameLength(b):
		return nil, "", errMessageTruncated
	case b[0] != 0:
		return nil, "", errMessageCompressed
	}
	wire := b[frameHeaderLen:frameLength(b)]
	if !memory.Grow(len(wire)) {
		return nil, "", filter.ErrNoMemory
	}
	if len(wire) > c.largeMessageBytes && !c.responseIsHTTPBody {
		text, err := c.encodeLargeJSON(wire, memory)
		return text, jsonContentType, err
	}
	whole := dynamicpb.NewMessage(c.method.Output())
	if err := proto.Unmarshal(wire, whole); err != nil {
		return nil, "", err
	}
	m := c.responseBodyField.ensureParent(whole)
	if c.responseIsHTTPBody {
		fields := m.Descriptor().Fields()
		return m.Get(fields.ByName(httpBodyDataField)).Bytes(),
			m.Get(fields.ByName(httpBodyContentTypeField)).String(), nil
	}
	text, err := c.formatMessage(m.Interface())
	return text, jsonContentType, err
}

// setContentType sets the Content-Type header of the response h. The value may
// come from the gRPC service, so it is checked first. If it is empty or
// invalid, the header is removed.
func setContentType(h *message.Head, contentType string) {
	if contentType == "" || strings.ContainsAny(contentType, "\r\n\x00") {
		h.Fields.Del(header.ContentType)
		return
	}
	h.Fields.Set(header.ContentType, contentType)
}

// convertStatusToBody implements convert_grpc_status. If the option is set and
// the headers or trailers f hold an error status, it makes that status the JSON
// body of the response. It reports whether it did so.
func (c *transcodedCall) convertStatusToBody(x *filter.Exchange, f *header.Fields) bool {
	code, err := strconv.ParseInt(f.Value(header.GRPCStatus), 10, 32)
	if !c.options.GetConvertGrpcStatus() || err != nil || code == 0 {
		return false
	}
	s := &statuspb.Status{}
	details, _ := f.Get(statusDetailsHeader)
	if b, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(details, "=")); err != nil || len(b) == 0 ||
		proto.Unmarshal(b, s) != nil {
		s = &statuspb.Status{Code: int32(code), Message: unescape(f.Value(header.GRPCMessage), "")}
	}
	text, err := c.formatMessage(s)
	if err != nil { // a detail's type is not in the descriptors
		return false
	}
	f.Del(header.GRPCStatus)
	f.Del(header.GRPCMessage)
	f.DelByName(statusDetailsHeader)
	x.Response.Fields.Set(header.ContentType, jsonContentType)
	setResponseBody(x, text)
	return true
}

// httpStatus returns the HTTP status that corresponds to a grpc-status value.
func httpStatus(grpc string) int {
	code, err := strconv.Atoi(grpc)
	if err != nil || code < 0 {
		return http.StatusServiceUnavailable
	}
	return message.HTTPStatusFromGRPC(code)
}
