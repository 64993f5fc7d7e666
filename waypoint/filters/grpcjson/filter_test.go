package grpcjson

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	transcoderv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_json_transcoder/v3"
)

// testServiceDescriptors returns a descriptor set with the service a.Shop. Each
// method has the same request and response type, so that a request can be
// echoed as its response.
func testServiceDescriptors(t testing.TB) []byte {
	t.Helper()
	body := ParseJSON(t, &descriptorpb.FileDescriptorProto{},
		`{"name": "b.proto", "package": "google.api", "syntax": "proto3", "messageType": [{"name": "HttpBody", "field": [
		{"name": "content_type", "number": 1, "type": "TYPE_STRING"}, {"name": "data", "number": 2, "type": "TYPE_BYTES"}]}]}`)
	shop := ParseJSON(t, &descriptorpb.FileDescriptorProto{},
		`{"name": "a.proto", "package": "a", "syntax": "proto3", "dependency": ["b.proto", "google/protobuf/duration.proto"],
		"enumType": [{"name": "Size", "value": [{"name": "SMALL", "number": 0}, {"name": "VERY_LARGE", "number": 1}]}],
		"messageType": [{"name": "Item", "field": [
			{"name": "id", "number": 1, "type": "TYPE_STRING"}, {"name": "how_many", "number": 2, "type": "TYPE_INT32"},
			{"name": "size", "number": 3, "type": "TYPE_ENUM", "typeName": ".a.Size"}, {"name": "tags", "number": 4, "type": "TYPE_STRING", "label": "LABEL_REPEATED"},
			{"name": "inside", "number": 5, "type": "TYPE_MESSAGE", "typeName": ".a.Item"}, {"name": "new", "number": 6, "type": "TYPE_BOOL"},
			{"name": "lasts", "number": 7, "type": "TYPE_MESSAGE", "typeName": ".google.protobuf.Duration"}]}],
		"service": [{"name": "Shop"}]}`)
	for _, m := range [][2]string{
		{"Get", `{"get": "/items/{id}"}`}, {"Latest", `{"get": "/items/latest"}`},
		{"Put", `{"put": "/items/{id}", "body": "*"}`},
		{"Undo", `{"post": "/items/{id}:undo", "body": "inside"}`}, {"File", `{"get": "/{id=files/**}/meta"}`},
		{"Plain", ""}, {"PlainToo", ""},
		{"Raw", `{"post": "/raw", "body": "*"}`}, {"RawStream", `{"post": "/raws", "body": "*"}`},
		{"Stream", `{"post": "/talk/{id}", "body": "*"}`},
	} {
		kind, streams := ".a.Item", strings.HasSuffix(m[0], "Stream")
		if strings.HasPrefix(m[0], "Raw") {
			kind = ".google.api.HttpBody"
		}
		d := &descriptorpb.MethodDescriptorProto{
			Name:            &m[0],
			InputType:       &kind,
			OutputType:      &kind,
			ClientStreaming: &streams,
			ServerStreaming: &streams,
		}
		if m[1] != "" {
			d.Options = &descriptorpb.MethodOptions{}
			proto.SetExtension(d.Options, annotations.E_Http, ParseJSON(t, &annotations.HttpRule{}, m[1]))
		}
		shop.Service[0].Method = append(shop.Service[0].Method, d)
	}
	b, err := proto.Marshal(&descriptorpb.FileDescriptorSet{File: []*descriptorpb.FileDescriptorProto{
		protodesc.ToFileDescriptorProto(durationpb.File_google_protobuf_duration_proto), body, shop,
	}})
	testutil.NoError(t, err)
	return b
}

// newTestServiceFilter returns a filter for the service a.Shop. options holds
// additional JSON fields for its configuration.
func newTestServiceFilter(t testing.TB, options string) filter.HTTPFilter {
	t.Helper()
	c := ParseJSON(t, &transcoderv3.GrpcJsonTranscoder{}, "{"+options+"}")
	c.Services = []string{"a.Shop"}
	c.DescriptorSet = &transcoderv3.GrpcJsonTranscoder_ProtoDescriptorBin{ProtoDescriptorBin: testServiceDescriptors(t)}
	return MustCompile(t, NewHTTPCompiler(), "a", c)
}

// filteredBody returns the body of the current message after the filter has
// processed it. If the filter streams the body, it is passed one byte at a
// time.
func filteredBody(x *filter.Exchange) (string, error) {
	c := GetFakeCallbacks(x)
	if len(c.BodyFilters) == 0 {
		return string(c.Body), nil
	}
	var chunks []string
	for i := range c.Body {
		chunks = append(chunks, string(c.Body[i:i+1]))
	}
	return RunBodyFilters(x, c.Trailers, chunks...)
}

// simulateResponse passes a gRPC response through the filter and returns a
// description of the result. fields holds alternating names and values. They
// are trailers, or headers if body is nil.
func simulateResponse(f filter.HTTPFilter, x *filter.Exchange, body []byte, fields ...string) string {
	c := GetFakeCallbacks(x)
	x.Response = &message.Head{Status: 200}
	c.Body = body
	c.Trailers = &header.Fields{}
	x.Response.Fields.Append("content-type", "application/grpc")
	into := c.Trailers
	if body == nil {
		into = &x.Response.Fields
	}
	for i := 0; i < len(fields); i += 2 {
		into.Append(fields[i], fields[i+1])
	}
	f.(filter.ResponseFilter).Response(x)
	if x.HasReply() {
		return fmt.Sprint(x.TakeReply().Status)
	}
	text, err := filteredBody(x)
	if err != nil {
		return "cut off"
	}
	return fmt.Sprint(x.Response.Status, " ", x.Response.Fields.Value(header.ContentType), " ", text)
}

// callEchoService sends a request in the form "METHOD PATH BODY" through the
// filter to a simulated service that echoes it, and returns a description of
// the result.
func callEchoService(f filter.HTTPFilter, request string) string {
	words := append(strings.SplitN(request, " ", 3), "", "")
	x := New(words[0], words[1], "content-type: text/csv")
	if words[2] != "" {
		GetFakeCallbacks(x).Body = []byte(words[2])
	}
	if f.Request(x) == filter.Stop {
		return fmt.Sprint(x.TakeReply().Status)
	}
	if x.Request.Fields.Value(header.ContentType) != "application/grpc" {
		return "passes"
	}
	sent, err := filteredBody(x)
	if r, ok := errors.AsType[*filter.Reply](err); ok {
		return fmt.Sprint(r.Status)
	}
	got := simulateResponse(f, x, []byte(sent), "grpc-status", "0")
	return strings.TrimPrefix(x.Request.Path, "/a.Shop/") + " " + strings.TrimPrefix(got, "200 application/json ")
}

// TestRequestTranscoding verifies the conversion of requests by echoing them.
// The end-to-end tests compare such calls with a real Envoy.
func TestRequestTranscoding(t *testing.T) {
	const strict = `"request_validation_options": {"reject_unknown_method": true, "reject_unknown_query_parameters": true, "reject_binding_body_field_collisions": true}`
	for _, c := range []struct{ options, request, want string }{
		{"", "GET /items/a%2Fb:c/", `Get {"id":"a/b:c"}`},
		{"", "GET /items/latest", `Latest {}`},
		{
			"", "GET /items/a?howMany=2&tags=x+y&tags=%zz&inside.new=true&lasts=1.5s&size=1&flag",
			`Get {"id":"a","howMany":2,"size":"VERY_LARGE","tags":["x+y","%zz"],"inside":{"new":true},"lasts":"1.500s"}`,
		},
		{`"query_param_unescape_plus": true`, "GET /items/a?tags=x+y%2B", `Get {"id":"a","tags":["x y+"]}`},
		{"", "GET /items/a?id=b", `Get {"id":"a"}`},
		{"", "GET /items/a?how_many=x", "400"},
		{"", "GET /items/a?key=1", "passes"},
		{`"ignored_query_parameters": ["key"]`, "GET /items/a?key=1", `Get {"id":"a"}`},
		{`"ignore_unknown_query_parameters": true`, "GET /items/a?key=1", `Get {"id":"a"}`},
		{strict, "GET /items/a?key=1", "400"},
		{"", "OPTIONS /items/a", "passes"},
		{strict, "OPTIONS /items/a", "404"},
		{`"match_unregistered_custom_verb": true`, "GET /items/a:c", "passes"},
		{"", "GET /files/a%2Fb/c%3F%20/meta", `File {"id":"files/a%2Fb/c%3F "}`},
		{
			`"url_unescape_spec": "ALL_CHARACTERS_EXCEPT_SLASH"`, "GET /files/a%2Fb/c%3F/meta",
			`File {"id":"files/a%2Fb/c?"}`,
		},
		{
			"", `PUT /items/a?how_many=1 {"id": "b", "how_many": 2, "tags": "<", "new": "true", "other": 1}`,
			`Put {"id":"a","howMany":2,"tags":["\u003c"],"new":true}`,
		},
		{strict, `PUT /items/a {"id": "b"}`, "400"},
		{strict, `PUT /items/a {"id": "a"}`, `Put {"id":"a"}`},
		{"", `PUT /items/a {"id":`, "400"},
		{"", `PUT /items/a {} {}`, "400"},
		{"", `PUT /items/a {"size": "very-large"}`, "400"},
		{
			`"case_insensitive_enum_parsing": true`, `PUT /items/a {"inside": {"size": "very-large"}}`,
			`Put {"id":"a","inside":{"size":"VERY_LARGE"}}`,
		},
		{`"max_request_body_size": 5`, `PUT /items/a {"id": "b"}`, "413"},
		{`"max_response_body_size": 5`, "GET /items/a", "Get 500"},
		{"", `POST /items/a:undo {"id": "b"}`, `Undo {"id":"a","inside":{"id":"b"}}`},
		{"", "POST /a.Shop/Plain {}", "passes"},
		{`"auto_mapping": true`, "POST /a.Shop/PlainToo {}", "PlainToo {}"},
		{`"print_options": {"add_whitespace": true}`, "GET /items/a", "Get {\n \"id\": \"a\"\n}\n"},
		{"", "POST /raw a,b", "Raw 200 text/csv a,b"},
		{"", "POST /raws a,b", "RawStream 200 text/csv a,b"},
		{"", `POST /talk/a [{"tags": ["]\"},"]}, {} ] `, `Stream [{"id":"a","tags":["]\"},"]},{}]`},
		{"", "POST /talk/a []", "Stream []"},
		{`"print_options": {"stream_newline_delimited": true}`, "POST /talk/a [{},{}]", "Stream {\"id\":\"a\"}\n{}\n"},
		{"", "POST /talk/a [{}", "400"},
		{"", "POST /talk/a [{}}", "400"},
		{"", "POST /talk/a [] []", "400"},
		{`"max_request_body_size": 5`, `POST /talk/a [{"id": "b"}]`, "413"},
	} {
		if got := callEchoService(newTestServiceFilter(t, c.options), c.request); got != c.want {
			t.Errorf("%s with {%s}:\n got %s\nwant %s", c.request, c.options, got, c.want)
		}
	}
}

func TestResponseTranscoding(t *testing.T) {
	const convert = `"convert_grpc_status": true`
	missing := []string{"grpc-status", "5", "grpc-message", "no%20item"}
	detailed := []string{
		"grpc-status", "5", statusDetailsHeader, base64.RawStdEncoding.EncodeToString([]byte("\x08\x05\x12\x01x")),
	}
	for _, c := range []struct {
		options, path string
		body          []byte
		fields        []string
		want          string
	}{
		{"", "/items/a", nil, missing, "404 application/grpc "},
		{convert, "/items/a", nil, missing, `404 application/json {"code":5,"message":"no item"}`},
		{convert, "/items/a", []byte{}, detailed, `404 application/json {"code":5,"message":"x"}`},
		{convert, "/items/a", make([]byte, frameHeaderLen), missing, "404 application/json {}"},
		{"", "/items/a", make([]byte, frameHeaderLen), nil, "503 application/json {}"},
		{"", "/items/a", []byte{0, 0, 0, 0, 9}, missing, "502"},
		{"", "/items/a", []byte{1, 0, 0, 0, 0}, missing, "502"},
		{"", "/talk/a", nil, missing, "404 application/json "},
		{"", "/talk/a", nil, []string{"grpc-status", "0"}, "200 application/json []"},
		{"", "/talk/a", []byte{0, 0, 0, 0, 9}, missing, "cut off"},
		{"", "/talk/a", binary.BigEndian.AppendUint32([]byte{0}, 2*defaultMaxMessageBytes), missing, "cut off"},
	} {
		f, x := newTestServiceFilter(t, c.options), New(map[string]string{"/items/a": "GET", "/talk/a": "POST"}[c.path], c.path)
		f.Request(x)
		if got := simulateResponse(f, x, c.body, c.fields...); got != c.want {
			t.Errorf("%s %q %q with {%s}: %s, want %s", c.path, c.body, c.fields, c.options, got, c.want)
		}
	}
}

// FuzzCall verifies that no request causes a panic, and that the service
// receives only valid messages.
func FuzzCall(f *testing.F) {
	for _, seed := range []string{
		"GET /items/a?inside.inside.tags=%2&lasts=1s", `PUT /items/a {"inside": {"size": 1}}`,
		`POST /talk/a [{"id": "\""}, {}]`, "GET /files/a/meta",
	} {
		f.Add(seed)
	}
	transcoder := newTestServiceFilter(f, "")
	f.Fuzz(func(t *testing.T, request string) {
		got := callEchoService(transcoder, request)
		if strings.HasSuffix(got, " cut off") && !strings.HasPrefix(got, "Raw") {
			t.Errorf("response = %q, want it complete", got)
		}
	})
}

func TestInvalidTemplatesAreRejected(t *testing.T) {
	for _, text := range []string{"items", "/{id", "/{id}x", "/a//b", "/**/**", "/{a={b}}", "/{a=}"} {
		if _, err := parseTemplate(text); err == nil {
			t.Errorf("compiling %s succeeded, want an error", text)
		}
	}
}

func TestConfigProblemsAreReported(t *testing.T) {
	good := testServiceDescriptors(t)
	for want, c := range map[string]*transcoderv3.GrpcJsonTranscoder{
		"reading a file is not supported": {
			Services:      []string{"a.Shop"},
			DescriptorSet: &transcoderv3.GrpcJsonTranscoder_ProtoDescriptor{ProtoDescriptor: "/a"},
		},
		`"a.Other"`: {
			Services:      []string{"a.Other"},
			DescriptorSet: &transcoderv3.GrpcJsonTranscoder_ProtoDescriptorBin{ProtoDescriptorBin: good},
		},
		"proto_descriptor_bin": {
			Services:      []string{"a.Shop"},
			DescriptorSet: &transcoderv3.GrpcJsonTranscoder_ProtoDescriptorBin{ProtoDescriptorBin: good[1:]},
		},
	} {
		if _, err := NewHTTPCompiler().New("a", c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("New() error = %v, want it to mention %s", err, want)
		}
	}
	if notes := Warnings(newTestServiceFilter(t, `"capture_unknown_query_parameters": true`)); len(notes) != 1 {
		t.Errorf("Warnings() = %q, want one warning", notes)
	}
}
