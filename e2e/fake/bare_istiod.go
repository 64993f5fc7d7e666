package fake

import (
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"istio.io/istio/pilot/pkg/config/kube/crd"
	"istio.io/istio/pilot/test/xds"
	"istio.io/istio/pkg/config/mesh"
	"istio.io/istio/pkg/kube"
	"istio.io/istio/pkg/kube/krt"
	"istio.io/istio/pkg/security"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	kubefake "k8s.io/client-go/kubernetes/fake"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// StartIstiod starts istiod on exactly the given manifests, without
// testdata/base.yaml, pods or a waypoint. meshYAML is a MeshConfig that
// overrides Istio's defaults. It returns the server once it has processed the
// manifests, and the address at which it serves ADS in plaintext.
func StartIstiod(t testing.TB, manifests, meshYAML string) (*xds.FakeDiscoveryServer, string) {
	t.Helper()
	objects := &manifestSet{}
	_, err := objects.parse(manifests)
	testutil.NoError(t, err)
	_, err = objects.updateEndpointSlices()
	testutil.NoError(t, err)
	options := xds.FakeOptions{DebounceTime: time.Millisecond, KubeClientBuilder: newKubeClient}
	options.MeshConfig, err = mesh.ApplyMeshConfigDefaults(meshYAML)
	testutil.NoError(t, err)
	istio := ""
	for _, key := range objects.orderedKeys {
		o := objects.objects[key]
		document := "---\n" + string(testutil.Must(o.MarshalJSON())) + "\n"
		options.KubernetesObjectString += document
		if strings.HasSuffix(o.GroupVersionKind().Group, ".istio.io") {
			istio += document
		}
	}
	// This also validates the objects, as istiod's webhook does.
	options.Configs, _, err = crd.ParseInputs(istio)
	testutil.NoError(t, err)
	for i := range options.Configs {
		options.Configs[i].Domain = "cluster.local" // completes short host names
	}

	server := func() *xds.FakeDiscoveryServer {
		istiodStartMu.Lock()
		defer istiodStartMu.Unlock()
		krt.GlobalDebugHandler = new(krt.DebugHandler) // would keep every istiod in memory
		return xds.NewFakeDiscoveryServer(t, options)
	}()
	d := server.Discovery
	var pods podAuthenticator
	testutil.NoError(t, forEachOfKind(objects, "Pod", func(p *corev1.Pod) error {
		pods = append(pods, "spiffe://cluster.local/ns/"+p.Namespace+"/sa/"+p.Spec.ServiceAccountName)
		return nil
	}))
	d.Authenticators = []security.Authenticator{pods}
	for last, quiet := int64(0), 0; quiet < 5; quiet++ {
		time.Sleep(5 * time.Millisecond)
		if now := d.InboundUpdates.Load(); now != last || d.CommittedUpdates.Load() < now {
			last = now
			quiet = -1
		}
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	ads := grpc.NewServer()
	d.Register(ads)
	go func() { _ = ads.Serve(l) }() // ends with Stop
	t.Cleanup(ads.Stop)
	return server, l.Addr().String()
}

// newKubeClient is like [kube.NewFakeClient], which builds a REST mapper for
// each built-in object. That would be most of the cost of starting istiod.
func newKubeClient(objects ...runtime.Object) kube.Client {
	var builtin, custom []runtime.Object
	for _, o := range objects {
		if group := o.GetObjectKind().GroupVersionKind().Group; group == "" || group == "discovery.k8s.io" {
			builtin = append(builtin, o)
		} else {
			custom = append(custom, o)
		}
	}
	client := kube.NewFakeClient(custom...)
	for _, o := range builtin {
		if err := client.Kube().(*kubefake.Clientset).Tracker().Add(o); err != nil {
			panic(err)
		}
	}
	return client
}

// A podAuthenticator lets a client act as any pod with one of these identities.
type podAuthenticator []string

func (podAuthenticator) AuthenticatorType() string { return "test" }

func (a podAuthenticator) Authenticate(security.AuthContext) (*security.Caller, error) {
	return &security.Caller{Identities: a}, nil
}
