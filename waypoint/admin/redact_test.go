package admin

import (
	"strings"
	"testing"

	udpav1 "github.com/cncf/xds/go/udpa/type/v1"
	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func inlineDataSource(s string) *corev3.DataSource {
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: s}}
}

func upstreamTLSWithSecrets() *tlsv3.UpstreamTlsContext {
	return &tlsv3.UpstreamTlsContext{Sni: "shown",
		CommonTlsContext: &tlsv3.CommonTlsContext{TlsCertificates: []*tlsv3.TlsCertificate{{
			CertificateChain: inlineDataSource("chain"),
			PrivateKey:       inlineDataSource("hidden key"),
			Password: &corev3.DataSource{
				Specifier: &corev3.DataSource_InlineBytes{InlineBytes: []byte("hidden password")},
			},
		}}}}
}

func clusterWithTransportSocket(a *anypb.Any) *clusterv3.Cluster {
	return &clusterv3.Cluster{
		Name: "c",
		TransportSocket: &corev3.TransportSocket{
			Name:       "tls",
			ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: a},
		},
	}
}

// TestRedactNestedSecrets verifies that a key nested in two Anys is redacted,
// both in a message and in a TypedStruct.
func TestRedactNestedSecrets(t *testing.T) {
	js, err := protojson.Marshal(upstreamTLSWithSecrets())
	testutil.NoError(t, err)
	st := &structpb.Struct{}
	testutil.NoError(t, protojson.Unmarshal(js, st))
	for name, socket := range map[string]*anypb.Any{
		"message": testutil.Any(upstreamTLSWithSecrets()),
		"typed struct": testutil.Any(&udpav1.TypedStruct{
			TypeUrl: typeURLPrefix + "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
			Value:   st,
		}),
	} {
		original := testutil.Any(clusterWithTransportSocket(socket))
		before := proto.Clone(original)
		js, err := marshalProtoJSON(&adminv3.ClustersConfigDump_DynamicCluster{Cluster: redactResource(original)})
		testutil.NoError(t, err)
		got := string(js)
		if strings.Contains(got, "hidden") || strings.Contains(got, "aGlkZGVu") {
			t.Errorf("%s: a secret is dumped: %s", name, got)
		}
		for _, want := range []string{`"[redacted]"`, `"W3JlZGFjdGVkXQ=="`, `"shown"`, `"chain"`} {
			if !strings.Contains(got, want) {
				t.Errorf("%s: the dump does not contain %s: %s", name, want, got)
			}
		}
		if !proto.Equal(original, before) {
			t.Errorf("%s: redaction modified the original resource, want a copy", name)
		}
	}
}

// TestRedactKeepsResourceWithoutSecrets verifies that a resource without
// secrets is returned as the same Any.
func TestRedactKeepsResourceWithoutSecrets(t *testing.T) {
	a := testutil.Any(clusterWithTransportSocket(testutil.Any(&tlsv3.UpstreamTlsContext{Sni: "x"})))
	if redactResource(a) != a {
		t.Error("redactResource() copied a resource without secrets, want the same pointer")
	}
}

// TestDumpToleratesMalformedExtension covers a cluster whose transport socket
// has a known type but invalid bytes. The config dump must still succeed and
// show the cluster. Only the extensions in that cluster may be replaced with an
// "undecoded" placeholder.
func TestDumpToleratesMalformedExtension(t *testing.T) {
	broken := testutil.Any(clusterWithTransportSocket(&anypb.Any{
		TypeUrl: typeURLPrefix + "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
		Value:   []byte{0xff},
	}))
	js, err := marshalProtoJSON(&adminv3.ClustersConfigDump_DynamicCluster{Cluster: redactResource(broken)})
	testutil.NoError(t, err)
	got := string(js)
	if !strings.Contains(got, `"undecoded_sha256"`) ||
		!strings.Contains(strings.ReplaceAll(got, " ", ""), `"name":"c"`) {
		t.Errorf("dump = %v, want the cluster's name and undecoded_sha256", got)
	}
	nameless := testutil.Any(clusterWithTransportSocket(&anypb.Any{Value: []byte("x")}))
	js, err = marshalProtoJSON(&adminv3.ClustersConfigDump_DynamicCluster{Cluster: redactResource(nameless)})
	if err != nil || !strings.Contains(string(js), typeURLPrefix+"envoy.config.cluster.v3.Cluster") {
		t.Errorf("dump = %s, %v, want the cluster's type URL", js, err)
	}
	garbage := &anypb.Any{TypeUrl: typeURLPrefix + "envoy.config.cluster.v3.Cluster", Value: []byte{0xff}}
	js, err = marshalProtoJSON(&adminv3.ClustersConfigDump_DynamicCluster{Cluster: redactResource(garbage)})
	if err != nil || !strings.Contains(string(js), "undecoded_bytes") {
		t.Errorf("dump = %s, %v, want it to contain undecoded_bytes", js, err)
	}
}

func TestRedactMetadataOfAnyType(t *testing.T) {
	parse := func(text string) *clusterv3.Cluster {
		c := &clusterv3.Cluster{}
		testutil.NoError(t, protojson.Unmarshal([]byte(`{"metadata":{"filter_metadata":{"lua":`+text+`}}}`), c))
		return c
	}
	for metadata, want := range map[string]string{
		`{"password":123456,"port":5432}`:           `{"password":*,"port":5432}`,
		`{"password":0}`:                            `{"password":*}`,
		`{"api_key":[1234,"a",[5.5],{"b":"c"}]}`:    `{"api_key":[*,*,[*],*]}`,
		`{"credentials":{"ann":"a","pin":1234}}`:    `{"credentials":*}`,
		`{"db":[{"pwd":1234,"pool":{"size":3}}]}`:   `{"db":[{"pwd":*,"pool":{"size":3}}]}`,
		`{"XDS_HEADER_tenant":1234}`:                `{"XDS_HEADER_tenant":*}`,
		`{"send_token":true,"secret":null,"n":[1]}`: `{"send_token":true,"secret":null,"n":[1]}`,
	} {
		got := &clusterv3.Cluster{}
		testutil.NoError(t, redactResource(testutil.Any(parse(metadata))).UnmarshalTo(got))
		if want = strings.ReplaceAll(want, "*", `"[redacted]"`); !proto.Equal(got, parse(want)) {
			t.Errorf("%s is dumped as %s, want %s", metadata, protojson.MarshalOptions{}.Format(got), want)
		}
	}
}

func TestRedactTypedStructOfUnknownType(t *testing.T) {
	parse := func(text string) *udpav1.TypedStruct {
		s := &udpav1.TypedStruct{}
		text = `{"type_url":"type.googleapis.com/example.Filter","value":` + text + `}`
		testutil.NoError(t, protojson.Unmarshal([]byte(text), s))
		return s
	}
	const stats = `{"reporter":"SERVER_GATEWAY","metrics":[{"dimensions":{"host":"request.host"}}]}`
	for value, want := range map[string]string{
		`{"db":{"user":"ann","password":"hunter22"}}`: `{"db":{"user":"ann","password":"[redacted]"}}`,
		stats: stats,
	} {
		got := &udpav1.TypedStruct{}
		testutil.NoError(t, redactResource(testutil.Any(parse(value))).UnmarshalTo(got))
		if !proto.Equal(got, parse(want)) {
			t.Errorf("%s is dumped as %s, want %s", value, protojson.MarshalOptions{}.Format(got), want)
		}
	}
}
