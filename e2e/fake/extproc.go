package fake

import (
	"bytes"
	"encoding/json"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	procv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	servicev3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"
)

// serveExtProc runs an ext_proc server modeled on the routers that run in front
// of language models. It reads these keys from a JSON request body and then
// clears the route cache:
//
//	model       sets the x-model header
//	host, path  set :authority and :path
//	say         replaces the body
//	refuse      rejects the request with that status
//
// It adds x-processor-saw and x-processor-attributes to responses, and replaces
// "secret" with "[gone]" in response bodies. It switches to streaming for
// text/event-stream responses. The request header do-processor-delay delays
// each of its messages.
func serveExtProc(p *Pod, l net.Listener) {
	s := grpc.NewServer(grpc.MaxRecvMsgSize(64 << 20))
	servicev3.RegisterExternalProcessorServer(s, llmRouterExtProcServer{name: p.Name})
	_ = s.Serve(l)
	s.Stop()
}

type llmRouterExtProcServer struct {
	servicev3.UnimplementedExternalProcessorServer
	name string
}

func (ps llmRouterExtProcServer) Process(s servicev3.ExternalProcessor_ProcessServer) error {
	set := func(pairs ...string) (out []*corev3.HeaderValueOption) {
		for i := 0; i < len(pairs); i += 2 {
			out = append(out, &corev3.HeaderValueOption{
				Header:       &corev3.HeaderValue{Key: pairs[i], RawValue: []byte(pairs[i+1])},
				AppendAction: corev3.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD,
			})
		}
		return out
	}
	get := func(h *corev3.HeaderMap, name string) string {
		for _, f := range h.GetHeaders() {
			if f.GetKey() == name {
				return f.GetValue() + string(f.GetRawValue())
			}
		}
		return ""
	}
	var saw, attributes []string
	var delay time.Duration
	var duplex, duplexResponse, withheld bool
	var held []byte
	for {
		q, err := s.Recv()
		if err != nil {
			return nil //nolint:nilerr // the proxy closed the stream
		}
		if c := q.GetProtocolConfig(); c != nil {
			duplex = c.GetRequestBodyMode() == procv3.ProcessingMode_FULL_DUPLEX_STREAMED
			duplexResponse = c.GetResponseBodyMode() == procv3.ProcessingMode_FULL_DUPLEX_STREAMED
		}
		for _, all := range []map[string]*structpb.Struct{
			q.GetAttributes(), q.GetMetadataContext().GetFilterMetadata(),
		} {
			for _, a := range all {
				for k, v := range a.GetFields() {
					b, _ := protojson.Marshal(v)
					attributes = append(attributes, k+"="+strings.ReplaceAll(string(b), " ", ""))
				}
			}
		}
		a := &servicev3.ProcessingResponse{}
		switch part := q.GetRequest().(type) {
		case *servicev3.ProcessingRequest_RequestHeaders:
			saw = append(saw, "head")
			delay, _ = time.ParseDuration(get(part.RequestHeaders.GetHeaders(), "do-processor-delay"))
			withheld = duplex && !part.RequestHeaders.GetEndOfStream() &&
				get(part.RequestHeaders.GetHeaders(), "upgrade") == ""
			if withheld {
				continue
			}
			a.Response = &servicev3.ProcessingResponse_RequestHeaders{
				RequestHeaders: &servicev3.HeadersResponse{
					Response: &servicev3.CommonResponse{
						HeaderMutation: &servicev3.HeaderMutation{SetHeaders: set("x-processor", ps.name)},
					},
				},
			}
		case *servicev3.ProcessingRequest_RequestBody:
			if !slices.Contains(saw, "body") {
				saw = append(saw, "body")
			}
			body := part.RequestBody.GetBody()
			if withheld {
				held = append(held, body...)
				if !part.RequestBody.GetEndOfStream() {
					continue
				}
				body = held
			}
			var doc struct {
				Model, Host, Path, Say string
				Refuse                 int32
			}
			_ = json.NewDecoder(bytes.NewReader(body)).Decode(&doc)
			if doc.Refuse != 0 {
				a.Response = &servicev3.ProcessingResponse_ImmediateResponse{
					ImmediateResponse: &servicev3.ImmediateResponse{
						Status: &typev3.HttpStatus{Code: typev3.StatusCode(doc.Refuse)},
						Headers: &servicev3.HeaderMutation{
							SetHeaders: set("content-type", "application/json", "x-refused-by", ps.name),
						},
						Body: []byte(`{"error":"no"}`),
					},
				}
				break
			}
			c := &servicev3.CommonResponse{HeaderMutation: &servicev3.HeaderMutation{}, ClearRouteCache: true}
			for k, v := range map[string]string{"x-model": doc.Model, ":authority": doc.Host, ":path": doc.Path} {
				if v != "" {
					c.HeaderMutation.SetHeaders = append(c.HeaderMutation.SetHeaders, set(k, v)...)
				}
			}
			if doc.Say != "" {
				body = []byte(doc.Say)
				c.HeaderMutation.SetHeaders = append(c.HeaderMutation.SetHeaders,
					set("content-length", strconv.Itoa(len(body)))...)
				if !duplex {
					c.BodyMutation = &servicev3.BodyMutation{Mutation: &servicev3.BodyMutation_Body{Body: body}}
				}
			}
			if doc.Model != "" {
				a.DynamicMetadata, _ = structpb.NewStruct(map[string]any{"models": map[string]any{"name": doc.Model}})
			}
			if withheld {
				a.Response = &servicev3.ProcessingResponse_RequestHeaders{
					RequestHeaders: &servicev3.HeadersResponse{Response: c},
				}
				if s.Send(a) != nil {
					return nil //nolint:nilerr // the proxy closed the stream
				}
				for len(body) > 60000 {
					if s.Send(&servicev3.ProcessingResponse{
						Response: &servicev3.ProcessingResponse_RequestBody{
							RequestBody: &servicev3.BodyResponse{Response: streamedChunk(body[:60000], false)},
						},
					}) != nil {
						return nil //nolint:nilerr // the proxy closed the stream
					}
					body = body[60000:]
				}
				a = &servicev3.ProcessingResponse{}
			}
			if duplex {
				c = streamedChunk(body, part.RequestBody.GetEndOfStream())
			}
			a.Response = &servicev3.ProcessingResponse_RequestBody{RequestBody: &servicev3.BodyResponse{Response: c}}
		case *servicev3.ProcessingRequest_ResponseHeaders:
			slices.Sort(attributes)
			fields := set("x-processor-saw",
				strings.Join(saw, "+")+"+"+get(part.ResponseHeaders.GetHeaders(), ":status"))
			if attributes != nil {
				fields = append(fields, set("x-processor-attributes", strings.Join(attributes, " "))...)
			}
			a.Response = &servicev3.ProcessingResponse_ResponseHeaders{
				ResponseHeaders: &servicev3.HeadersResponse{
					Response: &servicev3.CommonResponse{HeaderMutation: &servicev3.HeaderMutation{SetHeaders: fields}},
				},
			}
			if get(part.ResponseHeaders.GetHeaders(), "content-type") == "text/event-stream" && !duplexResponse {
				a.ModeOverride = &procv3.ProcessingMode{ResponseBodyMode: procv3.ProcessingMode_STREAMED}
			}
		case *servicev3.ProcessingRequest_ResponseBody:
			body := bytes.ReplaceAll(part.ResponseBody.GetBody(), []byte("secret"), []byte("[gone]"))
			c := &servicev3.CommonResponse{
				BodyMutation: &servicev3.BodyMutation{Mutation: &servicev3.BodyMutation_Body{Body: body}},
			}
			if duplexResponse {
				c = streamedChunk(body, part.ResponseBody.GetEndOfStream())
			}
			a.Response = &servicev3.ProcessingResponse_ResponseBody{ResponseBody: &servicev3.BodyResponse{Response: c}}
		case *servicev3.ProcessingRequest_RequestTrailers:
			a.Response = &servicev3.ProcessingResponse_RequestTrailers{RequestTrailers: &servicev3.TrailersResponse{}}
		case *servicev3.ProcessingRequest_ResponseTrailers:
			a.Response = &servicev3.ProcessingResponse_ResponseTrailers{ResponseTrailers: &servicev3.TrailersResponse{}}
		}
		time.Sleep(delay)
		if s.Send(a) != nil {
			return nil //nolint:nilerr // the proxy closed the stream
		}
	}
}

func streamedChunk(b []byte, end bool) *servicev3.CommonResponse {
	return &servicev3.CommonResponse{
		BodyMutation: &servicev3.BodyMutation{
			Mutation: &servicev3.BodyMutation_StreamedResponse{
				StreamedResponse: &servicev3.StreamedBodyResponse{Body: b, EndOfStream: end},
			},
		},
	}
}
