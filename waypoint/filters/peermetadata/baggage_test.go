package peermetadata_test

import (
	"net/netip"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/peermetadata"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// baggageConfig is the configuration that istiod sends with
// AMBIENT_ENABLE_BAGGAGE.
const baggageConfig = `{"downstream_discovery":[{"workload_discovery":{}},{"baggage":{}}],"downstream_propagation":[{"baggage":{}}],"shared_with_upstream":true}`

// TestBaggageHeaderIdentifiesUnknownClient verifies that the baggage header
// identifies clients that workload discovery does not know, with the same
// result as in Istio's proxy.
func TestBaggageHeaderIdentifiesUnknownClient(t *testing.T) {
	f := MustCompile(t, peermetadata.NewHTTPCompiler(testOptions), "n", ParseJSON(t, &structpb.Struct{}, baggageConfig))
	if len(Warnings(f)) != 0 {
		t.Errorf("warnings = %q, want none", Warnings(f))
	}
	find := func(remote string, headers ...string) *telemetry.Peer {
		x := New("CONNECT", "", headers...)
		x.Conn.RemoteAddr = netip.MustParseAddrPort(remote)
		f.Request(x)
		if x.Conn.ClientWorkload != x.Record.Source {
			t.Error("the connection's ClientWorkload differs from the record's Source, want the same workload")
		}
		return x.Record.Source
	}
	const ztunnel = "baggage: k8s.cluster.name=east,k8s.namespace.name=shop,k8s.deployment.name=cart,service.name=cart,service.version=v1,cloud.region=eu,cloud.availability_zone=eu-1,k8s.instance.name=cart-1"
	if got := find("10.0.0.1:1", ztunnel); got != webWorkloadPeer {
		t.Errorf("peer for a known address = %+v, want the discovered workload", got)
	}
	for headers, want := range map[string]telemetry.Peer{
		ztunnel: {
			Cluster:           "east",
			Namespace:         "shop",
			Workload:          "cart",
			Type:              "deployment",
			CanonicalService:  "cart",
			CanonicalRevision: "v1",
			App:               "cart",
			Version:           "v1",
			Region:            "eu",
			Zone:              "eu-1",
			Name:              "cart-1",
		},
		"baggage: app.name=a,service.name=s,app.version=1,service.version=2,k8s.cronjob.name=c": {
			App:               "a",
			CanonicalService:  "s",
			Version:           "1",
			CanonicalRevision: "2",
			Workload:          "c",
			Type:              "cronjob",
		},
		"baggage: app.name=a,app.version=1,k8s.pod.name=p": {
			App:               "a",
			CanonicalService:  "a",
			Version:           "1",
			CanonicalRevision: "1",
			Workload:          "p",
			Type:              "pod",
		},
	} {
		got := find("10.0.0.2:1", headers)
		if got == nil || *got != want {
			t.Errorf("peer for %s = %+v\nwant %+v", headers, got, want)
		}
		if again := find("10.0.0.3:1", headers); again != got {
			t.Errorf("%s: the second lookup returned another pointer, want the cached peer", headers)
		}
	}
	for _, headers := range []string{
		"baggage: userId=alice", "baggage:", "x: y", "baggage: app.name=" + strings.Repeat("x", 300),
	} {
		if got := find("10.0.0.2:1", headers); got != nil {
			t.Errorf("peer for %q = %+v, want nil", headers, got)
		}
	}
	if got := find("10.0.0.1:1", ztunnel, "x-forwarded-network: there"); got == nil || got.Workload != "cart" {
		t.Errorf("peer from another network = %+v, want the baggage's cart", got)
	}
}

// TestProxySendsItsBaggageHeader verifies that the proxy describes its own
// workload in the baggage header of requests and responses when configured to.
// The header must have the format that Istio's proxy uses.
func TestProxySendsItsBaggageHeader(t *testing.T) {
	node := &corev3.Node{Locality: &corev3.Locality{Region: "eu", Zone: "eu-1"}, Metadata: &structpb.Struct{}}
	ParseJSON(t, node.Metadata, `{"WORKLOAD_NAME":"waypoint","NAMESPACE":"shop","CLUSTER_ID":"east","NAME":"waypoint-1",
		"OWNER":"kubernetes://apis/apps/v1/namespaces/shop/deployments/waypoint",
		"LABELS":{"service.istio.io/canonical-name":"waypoint","service.istio.io/canonical-revision":"latest","app":"other","app.kubernetes.io/name":"another"}}`)
	const want = "k8s.deployment.name=waypoint,service.name=waypoint,app.name=other,service.version=latest,k8s.namespace.name=shop," +
		"k8s.cluster.name=east,k8s.instance.name=waypoint-1,cloud.region=eu,cloud.availability_zone=eu-1"
	o := testOptions
	if o.LocalBaggageHeader = peermetadata.Baggage(node); o.LocalBaggageHeader != want {
		t.Errorf("baggage\n%s\nwant\n%s", o.LocalBaggageHeader, want)
	}
	x := New("GET", "/", "baggage: userId=alice")
	MustCompile(t, peermetadata.NewHTTPCompiler(o), "n",
		ParseJSON(t, &structpb.Struct{}, `{"upstreamPropagation":[{"baggage":{}}]}`)).Request(x)
	if v, _ := x.Request.Get("baggage"); v != want {
		t.Errorf("request baggage = %q, want %q", v, want)
	}
	x.Response = &message.Head{Status: 200}
	MustCompile(t, peermetadata.NewHTTPCompiler(o), "n",
		ParseJSON(t, &structpb.Struct{}, baggageConfig)).(filter.ResponseFilter).Response(x)
	if v, _ := x.Response.Get("baggage"); v != want {
		t.Errorf("response baggage = %q, want %q", v, want)
	}
	_, ok := MustCompile(t, peermetadata.NewHTTPCompiler(testOptions), "n",
		ParseJSON(t, &structpb.Struct{}, baggageConfig)).(filter.ResponseFilter)
	if ok {
		t.Error("a filter without local metadata handles responses, want no empty baggage header")
	}
}
