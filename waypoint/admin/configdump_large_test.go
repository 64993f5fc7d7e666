package admin

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"io"
	"strings"
	"testing"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDumpStreamsLargeListener verifies that a listener written one chain at a
// time has the same JSON as when it is marshaled in one step, and that its
// private key is redacted.
func TestDumpStreamsLargeListener(t *testing.T) {
	const key = "a private key"
	l := &listenerv3.Listener{
		Name:                          "main_internal",
		PerConnectionBufferLimitBytes: wrapperspb.UInt32(1 << 20),
		TrafficDirection:              corev3.TrafficDirection_INBOUND,
	}
	for i := range 1500 {
		c := &listenerv3.FilterChain{
			Name:             fmt.Sprint("chain ", i),
			FilterChainMatch: &listenerv3.FilterChainMatch{ServerNames: []string{strings.Repeat("s", 1000)}},
		}
		if i == 700 {
			c.TransportSocket = &corev3.TransportSocket{Name: "tls",
				ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: testutil.Any(&tlsv3.DownstreamTlsContext{
					CommonTlsContext: &tlsv3.CommonTlsContext{TlsCertificates: []*tlsv3.TlsCertificate{{
						PrivateKey: &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: key}},
					}}},
				})}}
		}
		l.FilterChains = append(l.FilterChains, c)
	}
	a := testutil.Any(l)
	if len(a.GetValue()) <= largeMessageThresholdBytes {
		t.Fatal("the test listener is below the size threshold, want it above")
	}
	redactMessage(l.ProtoReflect(), false)
	section := func(a *anypb.Any) proto.Message {
		return &adminv3.ListenersConfigDump{VersionInfo: "1",
			DynamicListeners: []*adminv3.ListenersConfigDump_DynamicListener{{
				Name:        "main_internal",
				ActiveState: &adminv3.ListenersConfigDump_DynamicListenerState{VersionInfo: "2", Listener: a},
			}}}
	}
	var got, want bytes.Buffer
	testutil.NoError(t, writeConfigDump(&got, []proto.Message{section(redactResource(a))}))
	whole, err := marshalProtoJSON(&adminv3.ConfigDump{Configs: []*anypb.Any{testutil.Any(section(testutil.Any(l)))}})
	testutil.NoError(t, err)
	testutil.NoError(t, json.Indent(&want, whole, "", jsonIndent))
	if got, want := got.String(), want.String()+"\n"; got != want {
		at := 0
		for at < min(len(got), len(want)) && got[at] == want[at] {
			at++
		}
		t.Errorf("from byte %d on:\n%.300s\nwant\n%.300s", at, got[max(at-100, 0):], want[max(at-100, 0):])
	}
	if strings.Contains(got.String(), key) || !strings.Contains(got.String(), redactedText) {
		t.Error("the dump contains the key or lacks the redaction marker, want the key redacted")
	}
}

// BenchmarkDumpLargeListener measures the memory needed to dump the listener
// for various numbers of Services.
func BenchmarkDumpLargeListener(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			l := &listenerv3.Listener{Name: "main_internal"}
			for i := range n {
				l.FilterChains = append(l.FilterChains, &listenerv3.FilterChain{
					Name: fmt.Sprint(i),
					FilterChainMatch: &listenerv3.FilterChainMatch{
						ServerNames: []string{strings.Repeat("s", 4000)},
					},
				})
			}
			a := testutil.Any(l)
			b.ReportAllocs()
			for b.Loop() {
				d := &configDumpWriter{encoder: jsontext.NewEncoder(io.Discard)}
				d.writeMessage(redactResource(a).ProtoReflect())
				if d.err != nil {
					b.Fatal(d.err)
				}
			}
		})
	}
}

// TestDumpHandlesLargeExtension verifies that an extension of more than a
// megabyte, such as the routes of a very large Service, does not truncate the
// dump.
func TestDumpHandlesLargeExtension(t *testing.T) {
	name := strings.Repeat("s", largeMessageThresholdBytes+1)
	l := &listenerv3.Listener{Name: "main_internal",
		FilterChains: []*listenerv3.FilterChain{{Filters: []*listenerv3.Filter{{
			ConfigType: &listenerv3.Filter_TypedConfig{
				TypedConfig: testutil.Any(&hcmv3.HttpConnectionManager{StatPrefix: name}),
			},
		}}}}}
	var got bytes.Buffer
	section := &adminv3.ListenersConfigDump{
		StaticListeners: []*adminv3.ListenersConfigDump_StaticListener{{Listener: testutil.Any(l)}},
	}
	testutil.NoError(t, writeConfigDump(&got, []proto.Message{section}))
	if !json.Valid(got.Bytes()) || !strings.Contains(got.String(), `"stat_prefix": "`+name+`"`) {
		t.Errorf("dump = %.600s, want valid JSON with the whole stat_prefix", got.String())
	}
}
