//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
)

// These constants describe the second network of the multi-network test. Its
// east-west gateway consists of a pod in that network and a Gateway object that
// makes the pod known to the local network.
const (
	remoteNetwork     = "far"
	remoteGatewayYAML = `
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: far
  namespace: default
  labels: {topology.istio.io/network: far}
  annotations: {gateway.istio.io/service-account: eastwest}
spec:
  gatewayClassName: istio-remote
  addresses: [{type: IPAddress, value: %s}]
  listeners: [{name: cross-network, port: 15008, protocol: HBONE, tls: {mode: Passthrough}}]
`
)

// testMultiNetworkService adds a pod in a remote network to the service. That
// pod is reachable only through a gateway, with HBONE nested in HBONE. The step
// verifies that requests reach the ready pods of both networks, and that policy
// applies to the client's identity although the remote pod never sees it.
func (mt *meshTest) testMultiNetworkService(ctx context.Context, t *testing.T) {
	restart := func(settings ...string) {
		mt.KillIstiod()
		if err := mt.StartIstiod(ctx, settings...); err != nil {
			t.Fatal(err)
		}
	}
	restart("AMBIENT_ENABLE_MULTI_NETWORK=true")
	t.Cleanup(func() { restart() })
	mt.setServiceGlobalLabel(ctx, t, `"true"`) // export the service to the remote network
	t.Cleanup(func() { mt.setServiceGlobalLabel(ctx, t, "null") })

	inRemoteNetwork := func(yaml string) string {
		return strings.Replace(yaml, "serves: hello", "serves: hello, "+networkLabel+": "+remoteNetwork, 1)
	}
	mt.applyManifestsWithCleanup(ctx, t,
		inRemoteNetwork(deploymentYAML("helloworld-far", "helloworld", remoteNetwork, HelloV2Image)))
	pod := mt.waitForReadyPods(ctx, t, "version="+remoteNetwork, 1)[0]
	mt.applyManifestsWithCleanup(ctx, t,
		strings.Replace(inRemoteNetwork(deploymentYAML("eastwest", "eastwest", "v1", HelloV1Image, "pause")),
			"serves: hello", "istio.io/dataplane-mode: none", 1))
	eastWest := mt.startEastWestGateway(ctx, t, mt.waitForReadyPods(ctx, t, "app=eastwest", 1)[0], pod.Status.PodIP)
	mt.makeIPUnreachableFromWaypoint(ctx, t, pod.Status.PodIP)

	localV1 := mt.helloPods[slices.IndexFunc(mt.helloPods, func(p corev1.Pod) bool {
		return p.Labels["version"] == "v1"
	})].Name
	localV2 := mt.helloPods[slices.IndexFunc(mt.helloPods, func(p corev1.Pod) bool {
		return p.Labels["version"] == "v2"
	})].Name
	mt.addOrRemovePodFromService(ctx, t, localV2, false)
	t.Cleanup(func() { mt.addOrRemovePodFromService(ctx, t, localV2, true) })
	mt.waitForBackendVersions(t, "v1", "v2") // v2 now runs only in the remote network
	mt.addOrRemovePodFromService(ctx, t, localV1, false)
	mt.waitForBackendVersions(t, "v2")

	policy := policyYAML("client-only", "{kind: Service, group: '', name: helloworld}",
		`{from: [{source: {principals: [cluster.local/ns/default/sa/client]}}]}`)
	mt.applyManifestsWithCleanup(ctx, t, policy)
	other, err := mt.ClientViaWaypoint(ctx, testNamespace, mt.secondClientPod, waypointName)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	mt.retryRequestUntilStatus(t, other.HTTPClient(mt.httpVIP, true), http.MethodGet, http.StatusForbidden)
	if r := mustSendHello(t, mt.waypointClient.HTTPClient(mt.httpVIP, true),
		http.MethodGet); r.status != http.StatusOK ||
		r.backendVersion != "v2" {
		t.Errorf("response to the allowed principal = %s, want 200 from v2", r)
	}
	if peers, err := mt.PeerIdentities(pod.Status.PodIP); err != nil ||
		!slices.Equal(peers, []string{FormatSPIFFEID(testNamespace, waypointName)}) {
		t.Errorf("the pod there saw %q as its peers, want the waypoint alone (%v)", peers, err)
	}

	if peers := eastWest.PeerIdentities(); !slices.Contains(peers, FormatSPIFFEID(testNamespace, waypointName)) {
		t.Errorf("the gateway saw %q as its peers, want the waypoint", peers)
	}

	mt.addOrRemovePodFromService(ctx, t, localV1, true)
	mt.waitForBackendVersions(t, "v1", "v2")
}

// startEastWestGateway turns gatewayPod into the gateway to the remote network.
// The gateway relays each CONNECT request for a service to the HBONE port of
// the only remote backend. The argument pod is that backend's IP address.
func (mt *meshTest) startEastWestGateway(
	ctx context.Context, t *testing.T, gatewayPod corev1.Pod, pod string,
) *ztun.Server {
	t.Helper()
	sandbox, err := mt.PodRunner.Sandbox(testNamespace, gatewayPod.Name)
	if err != nil {
		t.Fatal(err)
	}
	identity, err := mt.FetchIdentity(ctx, testNamespace, gatewayPod.Spec.ServiceAccountName)
	if err != nil {
		t.Fatal(err)
	}
	address := net.JoinHostPort(sandbox.IP.String(), strconv.Itoa(ztun.HBONEPort))
	listener, err := sandbox.Listen(address)
	if err != nil {
		t.Fatal(err)
	}
	server := &ztun.Server{
		IP: sandbox.IP.String(), Identity: identity, Dial: sandbox.Dial,
		ResolveService: func(ctx context.Context, authority string) (string, bool) {
			pods, _, err := mt.resolveServiceAuthority(ctx, authority)
			return net.JoinHostPort(pod, strconv.Itoa(ztun.HBONEPort)), err == nil && slices.Contains(pods, pod)
		},
	}
	served := make(chan error)
	go func() { served <- server.Serve(listener) }()
	t.Cleanup(func() {
		if err := errors.Join(listener.Close(), <-served); err != nil {
			t.Error(err)
		}
	})
	mt.applyManifestsWithCleanup(ctx, t, fmt.Sprintf(remoteGatewayYAML, sandbox.IP))
	return server
}

// setServiceGlobalLabel sets the istio.io/global label of the helloworld
// Service, which exports it to all networks, to the JSON value given.
func (mt *meshTest) setServiceGlobalLabel(ctx context.Context, t *testing.T, value string) {
	t.Helper()
	patch := fmt.Appendf(nil, `{"metadata":{"labels":{"istio.io/global":%s}}}`, value)
	if _, err := mt.KubeClient.CoreV1().Services(testNamespace).Patch(ctx, "helloworld", types.MergePatchType, patch,
		metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
}

// makeIPUnreachableFromWaypoint makes ip unreachable from the waypoint's
// network namespace.
func (mt *meshTest) makeIPUnreachableFromWaypoint(ctx context.Context, t *testing.T, ip string) {
	t.Helper()
	sandbox, err := mt.PodRunner.Sandbox(testNamespace, mt.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name)
	if err != nil {
		t.Fatal(err)
	}
	to, err := netlink.ParseIPNet(ip + "/32")
	if err == nil {
		err = sandbox.Do(func() error { return netlink.RouteAdd(&netlink.Route{Dst: to, Type: unix.RTN_UNREACHABLE}) })
	}
	if err != nil {
		t.Fatal(err)
	}
	if c, err := sandbox.Dial(ctx, ip+":15008"); err == nil {
		t.Error(errors.Join(errors.New("the waypoint reaches the other network by itself"), c.Close()))
	}
}
