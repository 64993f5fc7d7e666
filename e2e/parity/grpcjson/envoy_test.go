//go:build envoy

package grpcjson

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
	"sigs.k8s.io/yaml"

	// This import registers a protobuf type that the control plane needs to
	// parse the configuration.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_json_transcoder/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestMain(m *testing.M) { sidebyside.Main(m) }

type jsonObject = map[string]any

// A shopService is the gRPC test service, together with its serialized
// descriptor set.
type shopService struct {
	itemDescriptor protoreflect.MessageDescriptor
	descriptorSet  []byte
}

func newShopService(t *testing.T) *shopService {
	t.Helper()
	text, err := os.ReadFile("testdata/shop.yaml")
	testutil.NoError(t, err)
	if text, err = yaml.YAMLToJSON(text); err != nil {
		t.Fatal(err)
	}
	file := &descriptorpb.FileDescriptorProto{}
	testutil.NoError(t, protojson.Unmarshal(text, file))
	set := &descriptorpb.FileDescriptorSet{File: []*descriptorpb.FileDescriptorProto{
		protodesc.ToFileDescriptorProto(descriptorpb.File_google_protobuf_descriptor_proto),
		protodesc.ToFileDescriptorProto(annotations.File_google_api_http_proto),
		protodesc.ToFileDescriptorProto(annotations.File_google_api_annotations_proto), file,
	}}
	files, err := protodesc.NewFiles(set)
	testutil.NoError(t, err)
	d, err := files.FindDescriptorByName("shop.Item")
	testutil.NoError(t, err)
	s := &shopService{itemDescriptor: d.(protoreflect.MessageDescriptor)}
	if s.descriptorSet, err = proto.Marshal(set); err != nil {
		t.Fatal(err)
	}
	return s
}

// ServeHTTP implements the service, which echoes the request in a field of the
// response. The item ID "missing" yields NOT_FOUND, and "late" yields an error
// after the response message.
func (s *shopService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	if !strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		_, _ = fmt.Fprintf(w, "%s %s %s", r.Method, r.URL, body)
		return
	}
	field := func(name protoreflect.Name) protoreflect.FieldDescriptor {
		return s.itemDescriptor.Fields().ByName(name)
	}
	var texts []string
	id := ""
	for len(body) >= 5 {
		in := dynamicpb.NewMessage(s.itemDescriptor)
		n := binary.BigEndian.Uint32(body[1:])
		if proto.Unmarshal(body[5:5+n], in) != nil {
			w.Header().Set("Grpc-Status", "13")
			return
		}
		text, err := protojson.Marshal(in)
		if err != nil {
			return
		}
		id += in.Get(field("id")).String()
		texts = append(texts, strings.ReplaceAll(string(text), " ", ""))
		body = body[5+n:]
	}
	w.Header().Set("Content-Type", "application/grpc")
	if id == "missing" {
		w.Header().Set("Grpc-Status", "5")
		w.Header().Set("Grpc-Message", "no such item")
		return
	}
	w.Header().Set("Trailer", "Grpc-Status")
	responses := []string{r.URL.Path + " " + strings.Join(texts, "")}
	switch {
	case strings.HasSuffix(r.URL.Path, "/Watch") && id == "none":
		responses = nil
	case strings.HasSuffix(r.URL.Path, "/Watch"):
		responses = []string{"one", "two", responses[0]}
	case strings.HasSuffix(r.URL.Path, "/Talk"):
		responses = texts
	}
	if len(responses) != 1 {
		_ = http.NewResponseController(w).Flush() // a stream has no content-length
	}
	for _, got := range responses {
		out := dynamicpb.NewMessage(s.itemDescriptor)
		out.Set(field("got"), protoreflect.ValueOfString(got))
		out.Set(field("how_many"), protoreflect.ValueOfInt64(int64(len(id))))
		b, err := proto.Marshal(out)
		if err != nil {
			return
		}
		_, _ = w.Write(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(b))),
			b...))
	}
	w.Header().Set("Grpc-Status", map[bool]string{true: "13", false: "0"}[id == "late"])
}

func (s *shopService) serve(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) {
	(&http2.Server{}).ServeConn(c.AsNetConn(), &http2.ServeConnOpts{Handler: s})
}

func TestGRPCJSONTranscodingMatchesEnvoy(t *testing.T) {
	s := newShopService(t)
	text := testutil.ReadFile(t, "testdata/requests.txt")
	options := map[string]jsonObject{
		"plain": {},
		"options": {
			"auto_mapping": true, "ignore_unknown_query_parameters": true,
			"print_options": jsonObject{
				"always_print_primitive_fields": true, "preserve_proto_field_names": true,
				"stream_newline_delimited": true,
			},
		},
		"converted": {"convert_grpc_status": true, "print_options": jsonObject{"stream_sse_style_delimited": true}},
	}
	names := slices.Sorted(maps.Keys(options))
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			lab := sidebyside.Start(t, sidebyside.Options{
				ServeTunnel:  s.serve,
				PortProtocol: testmesh.HTTP2,
				EditResources: func(_ *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
					hcm := sidebyside.QuietHCM(r)
					filters := slices.DeleteFunc(hcm["http_filters"].([]any), func(f any) bool {
						return f.(jsonObject)["name"] == "envoy.filters.http.rbac"
					})
					config := jsonObject{
						"@type":                "type.googleapis.com/envoy.extensions.filters.http.grpc_json_transcoder.v3.GrpcJsonTranscoder",
						"proto_descriptor_bin": base64.StdEncoding.EncodeToString(s.descriptorSet),
						"services":             []any{"shop.Cart"},
					}
					maps.Copy(config, options[name])
					hcm["http_filters"] = slices.Insert(filters, len(filters)-1,
						any(jsonObject{"name": "transcoder", "typed_config": config}))
				},
			})
			got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
			lab.ForEachSide(func(side *sidebyside.ProxyUnderTest) {
				client := side.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
				for line := range strings.Lines(text) {
					method, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
					path, body, _ := strings.Cut(rest, " ")
					got[side] = append(got[side], sidebyside.RequestOutcome{
						CaseName:       strings.TrimSpace(line),
						Request:        name,
						ObservedValues: sendRequest(t, client, method, path, body),
					})
				}
			})
			lab.CompareOutcomes(t, got, nil, "testdata/differences-"+name+".txt")
		})
	}
}

func sendRequest(t *testing.T, client *http.Client, method, path, body string) map[string]string {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, "http://a"+path, strings.NewReader(body))
	testutil.NoError(t, err)
	// Envoy writes "[]" after a zero-length response, which would corrupt the
	// next response on the connection.
	r.Close = true
	if body != "" {
		r.Header.Set("Content-Type", "application/json")
	}
	resp, err := client.Do(r)
	if err != nil {
		return map[string]string{"error": "no response"}
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	o := map[string]string{
		"status": fmt.Sprint(resp.StatusCode), "type": resp.Header.Get("Content-Type"),
		"grpc": strings.TrimPrefix(resp.Header.Get("Grpc-Status"), "0"), "body": string(text),
	}
	if err != nil {
		o["error"] = "cut off"
	}
	return o
}
