package fake

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tracingv3 "github.com/envoyproxy/go-control-plane/envoy/type/tracing/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
)

const benchmarkServiceYAML = `
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec:
  clusterIP: %[2]s
  selector: {app: %[1]s}
  ports: [{name: http, port: 8080, targetPort: 8080}]
---
apiVersion: v1
kind: Pod
metadata:
  name: %[1]s-v1
  labels: {app: %[1]s, version: v1}
  annotations: {ambient.istio.io/redirection: enabled}
spec:
  serviceAccountName: helloworld
  containers: [{name: app, image: echo, ports: [{containerPort: 8080}]}]
status: {podIP: %[3]s}
---
`

const benchmarkPolicyYAML = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow-get}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  action: ALLOW
  rules: [{to: [{operation: {methods: [GET]}}]}]
`

// TestBenchmarkXDSResourcesEqualIstiodOutput verifies that the resources that
// the many-services benchmark sends for each service equal those that istiod
// generates for a Service with one HTTP port and one pod. It ignores the access
// log, which all meshes in this package enable, and the span tags that describe
// the waypoint's own node.
func TestBenchmarkXDSResourcesEqualIstiodOutput(t *testing.T) {
	t.Parallel()
	const n = 3
	pod := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 5, byte(i + 1)}) }
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, benchmarkServiceYAML, testmesh.ServiceName(i), testmesh.ServiceVIP(i), pod(i))
	}
	m := Start(t, Options{Manifests: b.String() + benchmarkPolicyYAML})
	many, err := testmesh.MultiServiceWaypointConfig{
		Config:       testmesh.Config{ListenIP: pod(0), PodIP: pod(0), VIP: testmesh.ServiceVIP(0)},
		ServiceCount: n,
		PodAddr:      pod,
	}.Resources()
	testutil.NoError(t, err)
	l, err := many.Listener(n)
	testutil.NoError(t, err)

	theirs, got := unmarshalListener(t, m.receivedResource(xdsclient.TypeListener, "main_internal")),
		unmarshalListener(t, l.GetResource())
	chains, ranges := map[string]string{}, map[string]string{}
	for _, c := range theirs.GetFilterChains() {
		chains[c.GetName()] = toStableJSON(t, stripNodeSpecificSettings(t, c))
	}
	for _, r := range ipRanges(t, theirs) {
		ranges[r.GetRanges()[0].GetAddressPrefix()] = toStableJSON(t, r)
	}
	if len(got.GetFilterChains()) != n || len(ipRanges(t, got)) != n {
		t.Fatalf("the listener has %d chains and %d ranges, want %v of each",
			len(got.GetFilterChains()), len(ipRanges(t, got)), n)
	}
	for i := range n {
		c, r := got.GetFilterChains()[i], ipRanges(t, got)[i]
		checkSameLines(t, "chain "+c.GetName(), toStableJSON(t, stripNodeSpecificSettings(t, c)), chains[c.GetName()])
		checkSameLines(t, "range of "+c.GetName(), toStableJSON(t, r), ranges[testmesh.ServiceVIP(i).String()])

		cluster := many.Cluster(i)
		checkSameLines(t, "cluster "+cluster.GetName(),
			toStableJSON(t, unmarshalAny(t, cluster.GetResource(), &clusterv3.Cluster{})),
			toStableJSON(t,
				unmarshalAny(t, m.receivedResource(xdsclient.TypeCluster, cluster.GetName()), &clusterv3.Cluster{})))
		e, err := many.Endpoints(i, pod(i))
		testutil.NoError(t, err)
		checkSameLines(t, "endpoints "+e.GetName(),
			toStableJSON(t, unmarshalAny(t, e.GetResource(), &endpointv3.ClusterLoadAssignment{})),
			toStableJSON(t, unmarshalAny(t, m.receivedResource(xdsclient.TypeEndpoint, e.GetName()),
				&endpointv3.ClusterLoadAssignment{})))
	}
}

// receivedResource returns the named xDS resource as istiod sent it to the
// waypoint.
func (m *Mesh) receivedResource(typeURL, name string) *anypb.Any {
	m.T.Helper()
	r, ok := m.Waypoint.XDSClient().Get(typeURL, name)
	if !ok {
		m.T.Fatalf("istiod did not send %s %s", typeURL, name)
	}
	return r.Any()
}

func unmarshalAny[T proto.Message](t *testing.T, a *anypb.Any, into T) T {
	t.Helper()
	testutil.NoError(t, a.UnmarshalTo(into))
	return into
}

func unmarshalListener(t *testing.T, a *anypb.Any) *listenerv3.Listener {
	t.Helper()
	return unmarshalAny(t, a, &listenerv3.Listener{})
}

func ipRanges(t *testing.T, l *listenerv3.Listener) []*matcherv3.IPMatcher_IPRangeMatcher {
	t.Helper()
	packed := l.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch().GetTypedConfig()
	return unmarshalAny(t, packed, &matcherv3.IPMatcher{}).GetRangeMatchers()
}

// stripNodeSpecificSettings removes the settings that depend on this mesh and
// its node from the HTTP filter chain c, and returns c.
func stripNodeSpecificSettings(t *testing.T, c *listenerv3.FilterChain) *listenerv3.FilterChain {
	t.Helper()
	for _, f := range c.GetFilters() {
		if !f.GetTypedConfig().MessageIs(&hcmv3.HttpConnectionManager{}) {
			continue
		}
		h := unmarshalAny(t, f.GetTypedConfig(), &hcmv3.HttpConnectionManager{})
		h.AccessLog = nil
		for _, tag := range h.GetTracing().GetCustomTags() {
			if l := tag.GetLiteral(); l != nil {
				tag.Type = &tracingv3.CustomTag_Literal_{Literal: &tracingv3.CustomTag_Literal{Value: "of the node"}}
			}
		}
		testutil.NoError(t, f.GetTypedConfig().MarshalFrom(h))
	}
	return c
}

func toStableJSON(t *testing.T, m proto.Message) string {
	t.Helper()
	raw, err := protojson.MarshalOptions{Multiline: true}.Marshal(m)
	testutil.NoError(t, err)
	return strings.ReplaceAll(string(raw), ":  ", ": ") // protojson randomizes its whitespace
}

func checkSameLines(t *testing.T, name, got, want string) {
	t.Helper()
	if got == want {
		return
	}
	a, b := strings.Split(got, "\n"), strings.Split(want, "\n")
	for i := range a {
		if i >= len(b) || a[i] != b[i] {
			t.Errorf("%s: line %d = %q, want istiod's %q",
				name, i+1, a[i], strings.Join(b[min(i, len(b)):min(i+1, len(b))], ""))
			return
		}
	}
	t.Errorf("%s: got fewer lines than istiod sends", name)
}
