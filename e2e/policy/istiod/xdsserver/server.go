// Package xdsserver serves the xDS that istiod generates from a set of objects,
// without an API server or a CA.
//
// The same source compiles with each Istio release in package istiod. The
// release in e2e's go.mod runs in the test's process. Any other release runs in
// a child process; see the cmd directory. The package therefore imports nothing
// of the product.
package xdsserver

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/fake/ambient"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"istio.io/istio/pilot/pkg/features"
	"istio.io/istio/pilot/test/xds"
	"istio.io/istio/pkg/config/mesh"
	"istio.io/istio/pkg/config/schema/collections"
	"istio.io/istio/pkg/kube/kclient/clienttest"
	"istio.io/istio/pkg/security"
	"istio.io/istio/pkg/test"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

// An Op is an operation on a [Server].
type Op string

// These are the operations. OpStart must be the first.
const (
	OpStart  Op = "start"  // load Mesh and Objects
	OpServe  Op = "serve"  // accept plaintext ADS streams at Addr
	OpStop   Op = "stop"   // close the listener and all streams
	OpApply  Op = "apply"  // create or replace Objects
	OpDelete Op = "delete" // delete Objects
	OpCount  Op = "count"  // only return the counters
)

// A Request is an operation with its arguments.
type Request struct {
	Op      Op
	Mesh    string // a MeshConfig that overrides Istio's defaults, as YAML
	Addr    string
	Objects []*unstructured.Unstructured
}

// A Response is the result of a [Request].
type Response struct {
	Error string
	// Received counts the changes that istiod has noticed, and Committed counts
	// those that it has included in a push.
	Received, Committed int64
}

// A Server is istiod's discovery server. It is not safe for concurrent use.
type Server struct {
	// T receives fatal errors and cleanup functions from Istio's test code.
	T test.Failer
	// Fake is set by OpStart.
	Fake *xds.FakeDiscoveryServer

	grpc *grpc.Server
}

// Do performs one operation.
func (s *Server) Do(r Request) Response {
	var err error
	switch r.Op {
	case OpStart:
		err = s.start(r.Mesh, r.Objects)
	case OpServe:
		err = s.serve(r.Addr)
	case OpStop:
		s.grpc.Stop()
	case OpApply, OpDelete:
		for _, o := range r.Objects {
			err = errors.Join(err, s.update(o, r.Op == OpApply))
		}
	}
	if err != nil {
		return Response{Error: err.Error()}
	}
	d := s.Fake.Discovery
	return Response{Received: d.InboundUpdates.Load(), Committed: d.CommittedUpdates.Load()}
}

func (s *Server) start(meshYAML string, objects []*unstructured.Unstructured) error {
	if ambient.ErrEnablingAmbientMode != nil || !features.EnableAmbient {
		return errors.Join(errors.New("istiod was initialized without ambient mode"), ambient.ErrEnablingAmbientMode)
	}
	cfg, err := mesh.ApplyMeshConfigDefaults(meshYAML)
	if err != nil {
		return err
	}
	// istiod's ambient index watches the cluster, while its other parts read
	// the configuration store. Both need the complete configuration.
	var cluster, store []string
	for _, o := range objects {
		text, err := encode(o)
		if err != nil {
			return err
		}
		// Older releases split their input at every "---", even in a PEM block.
		compact, err := yaml.YAMLToJSON([]byte(text))
		if err != nil {
			return err
		}
		cluster = append(cluster, strings.ReplaceAll(string(compact), "--", `-\u002d`))
		if isIstio(o) {
			store = append(store, text)
		}
	}
	s.Fake = xds.NewFakeDiscoveryServer(s.T, xds.FakeOptions{
		KubernetesObjectString:     strings.Join(cluster, "\n---\n"),
		ConfigString:               strings.Join(store, "\n---\n"),
		MeshConfig:                 cfg,
		DebounceTime:               10 * time.Millisecond,
		DisableSecretAuthorization: true,
	})
	s.Fake.Discovery.Authenticators = []security.Authenticator{waypointAuthenticator{}}
	// istiod uses these kinds only if their CRDs are annotated with a Gateway
	// API version.
	for _, schema := range collections.All.All() {
		switch schema.Kind() {
		case "GRPCRoute", "TCPRoute", "TLSRoute", "BackendTLSPolicy":
			clienttest.MakeCRDWithAnnotations(s.T, s.Fake.KubeClient(), schema.GroupVersionResource(),
				map[string]string{"gateway.networking.k8s.io/bundle-version": "v1.6.0"})
		}
	}
	return nil
}

func (s *Server) serve(addr string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return fmt.Errorf("serving xDS: %w", err)
	}
	// This is istiod's policy. gRPC's default would disconnect an idle waypoint.
	server := grpc.NewServer(grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 15 * time.Second}))
	s.Fake.Discovery.Register(server)
	s.grpc = server
	go func() { _ = server.Serve(l) }() // returns when OpStop is performed
	return nil
}

// waypointAuthenticator authenticates every client as the waypoint of the
// default namespace, which may then read the Secrets of that namespace.
type waypointAuthenticator struct{}

func (waypointAuthenticator) AuthenticatorType() string { return "test" }

func (waypointAuthenticator) Authenticate(security.AuthContext) (*security.Caller, error) {
	return &security.Caller{Identities: []string{"spiffe://cluster.local/ns/default/sa/waypoint"}}, nil
}
