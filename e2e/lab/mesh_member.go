package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
	"github.com/gowaypoint/gowaypoint/e2e/lab/runner"
)

// envMember is set in a process that runs one cluster of a [Mesh]. It holds the
// cluster's number, 1 or 2.
const envMember = "GOWAYPOINT_LAB_MEMBER"

// memberNumber is the value of envMember, or 0 for a lab of one cluster.
var memberNumber, _ = strconv.Atoi(os.Getenv(envMember))

// uplink is the interface that connects a member's node to the router.
const uplink = "wan0"

// A member and the process that started it share these paths in the member's
// state directory.
const (
	caCertsDir         = "cacerts"
	podNetworksDir     = "pod-networks"
	externalKubeconfig = "kubeconfig" // written when the cluster is ready
)

// chooseAddresses returns the node's address with the subnet of the pods, the
// subnet of the Services, and istiod's names for the cluster and its network.
func chooseAddresses() (pods netip.Prefix, services, cluster, network string) {
	if memberNumber == 0 {
		return netip.MustParsePrefix("10.244.0.1/16"), "10.96.0.0/16", "Kubernetes", ""
	}
	name := clusterNames[memberNumber-1]
	return netip.MustParsePrefix(fmt.Sprintf("10.24%d.0.1/16", memberNumber)),
		fmt.Sprintf("10.9%d.0.0/16", memberNumber), name, name
}

// runMember runs one cluster of a [Mesh]. It reads the options from standard
// input, and stops when that is closed.
func runMember() error {
	var options Options
	if err := json.NewDecoder(os.Stdin).Decode(&options); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // any error ends the cluster too
		stop()
	}()
	router := routerAddress(memberNumber)
	node := router.Addr().Next()
	err := errors.Join(useOwnStateDir(), enableForwarding(),
		netns.AddAddress(uplink, netip.PrefixFrom(node, router.Bits())), netns.SetLinkUp(uplink),
		netlink.RouteAdd(&netlink.Route{Gw: router.Addr().AsSlice()}))
	if err != nil {
		return err
	}
	options.CaptureTraffic = true
	options.IstioInstallValues = append(options.IstioInstallValues, "values.global.meshID=lab",
		"values.global.multiCluster.clusterName="+clusterID, "values.global.network="+networkName)
	options.IstiodEnv = append(options.IstiodEnv, "ROOT_CA_DIR="+filepath.Join(stateDir, caCertsDir),
		// Istio's multicluster tests use these settings.
		"AMBIENT_ENABLE_MULTI_NETWORK=true", "AMBIENT_ENABLE_MULTI_NETWORK_INGRESS=true", "AMBIENT_ENABLE_BAGGAGE=true",
		"ENABLE_NATIVE_SIDECARS=false") // the pod runner has no init containers
	l, err := StartClusterWithOptions(ctx, options, log.Printf)
	if err != nil {
		return err
	}
	defer l.Stop()
	if err := l.writeExternalKubeconfig(node); err != nil {
		return err
	}
	l.runLoadBalancers(ctx, node)
	return nil
}

// useOwnStateDir mounts the member's subdirectory of stateDir over stateDir, so
// that the members can use the same paths.
func useOwnStateDir() error {
	own := filepath.Join(stateDir, clusterID)
	programs := filepath.Join(own, filepath.Base(programsDir))
	return errors.Join(os.MkdirAll(programs, 0o755), os.MkdirAll(filepath.Join(own, podNetworksDir), 0o755),
		unix.Mount(programsDir, programs, "", unix.MS_BIND, ""),
		unix.Mount(own, stateDir, "", unix.MS_BIND|unix.MS_REC, ""))
}

// enableForwarding makes the current network namespace a router.
func enableForwarding() error {
	return os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0o644)
}

// labelTopology names the cluster's network and the node's region.
func (l *Lab) labelTopology(ctx context.Context) error {
	patch := func(name string) []byte {
		return fmt.Appendf(nil, `{"metadata":{"labels":{%q:%q}}}`, name, networkName)
	}
	core := l.KubeClient.CoreV1()
	_, namespaceErr := core.Namespaces().Patch(ctx, l.istioNamespace, types.MergePatchType, patch(networkLabel),
		metav1.PatchOptions{})
	_, nodeErr := core.Nodes().Patch(ctx, nodeName, types.MergePatchType, patch(corev1.LabelTopologyRegion),
		metav1.PatchOptions{})
	return errors.Join(namespaceErr, nodeErr)
}

// writeExternalKubeconfig writes the kubeconfig for clients outside the cluster,
// which reach the API server at node.
func (l *Lab) writeExternalKubeconfig(node netip.Addr) error {
	ca, err := filepath.Rel(stateDir, l.kubernetes.caFile)
	if err != nil {
		return err
	}
	text := fmt.Appendf(nil, `apiVersion: v1
kind: Config
current-context: %[1]s
contexts: [{name: %[1]s, context: {cluster: %[1]s, user: lab}}]
clusters:
- {name: %[1]s, cluster: {server: "https://%[2]s:%[3]s", tls-server-name: kubernetes, certificate-authority: %[4]q}}
users: [{name: lab, user: {token: admin-token}}]
`, clusterID, node, apiServerPort, ca)
	path := filepath.Join(stateDir, externalKubeconfig)
	return errors.Join(os.WriteFile(path+".part", text, 0o600), os.Rename(path+".part", path))
}

// publishPodNetwork makes the pod's network available to [Cluster.PodNetwork].
func publishPodNetwork(pod *corev1.Pod, sandbox *runner.Sandbox) error {
	link := filepath.Join(stateDir, podNetworksDir, pod.Namespace+"_"+pod.Name)
	_ = os.Remove(link) // the setup of a pod can be repeated
	return os.Symlink(fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), sandbox.Fd()), link)
}
