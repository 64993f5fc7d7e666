package demo

import (
	"context"
	"crypto/x509"
	"embed"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/demo/ca"
	"github.com/gowaypoint/gowaypoint/internal/demo/controlplane"
	"github.com/gowaypoint/gowaypoint/internal/demo/manifests"
	"github.com/gowaypoint/gowaypoint/internal/demo/node"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor/brotli"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

//go:embed default/*.yaml once/*.yaml shop/*.yaml
var embeddedManifests embed.FS

// Options are those of the command.
type Options struct {
	// Paths are manifest files or directories. Their manifests are added to the
	// embedded ones, unless they describe a whole mesh.
	Paths []string
	// Traffic replaces the embedded manifests with a small shop, and makes [Run]
	// generate requests.
	Traffic bool
	// Backends are host:port by the name of a Service, <name> or <name>.<namespace>: programs of the user's in place of the demo's.
	Backends map[string]string
	// Listen is the way in; default 127.0.0.1:8080, or any port when that is taken.
	Listen string
	// AnyPort takes free ports for everything rather than the well-known ones.
	AnyPort bool
	Out     io.Writer
	// Log takes the waypoint's own log; nil: a file, which is named at start.
	Log *slog.Logger
	// AccessLog is a file for the waypoint's access log, which is appended to; "" takes one that goes with the demo.
	AccessLog string
	// Extensions are filters of the program's own.
	Extensions []extend.Extension
	// Version of this program, for the bootstrap.
	Version string
	// Admin says what the admin pages show, as in `waypoint proxy`.
	Admin func(s *waypoint.Server, reports []bootstrap.SettingReport, level *slog.LevelVar, quit func()) admin.Sources
}

// stack is everything, running.
type environment struct {
	opts     Options
	dir      string // temporary: the pod's file system
	log      *slog.Logger
	logFile  string
	logLevel slog.LevelVar // of the file; the admin page /logging changes it

	ca           *ca.CA
	issuer       *jwtIssuer
	controlPlane *controlplane.Server
	network      *node.Network
	client       *node.Client
	destination  *node.Destination
	server       *waypoint.Server
	admin        *admin.Server
	collector    *spanCollector
	requestLog   *requestLog
	frontend     *frontend

	mesh        atomic.Pointer[manifests.Mesh]
	activeMesh  atomic.Pointer[manifests.Mesh] // what the waypoint decides by
	resources   controlplane.Resources
	publishTime time.Time     // when the control plane got them
	ready       chan struct{} // closed when the waypoint serves by the manifests
	podIP       netip.Addr    // of the waypoint pod
	closers     []func()      // in order of start
}

// start brings everything up and waits until the waypoint is ready. Close ends it.
func startEnvironment(ctx context.Context, o Options, files []manifests.File) (s *environment, err error) {
	s = &environment{opts: o, podIP: manifests.WaypointIP, network: node.NewNetwork(), ready: make(chan struct{})}
	defer func() {
		if err != nil {
			s.Close()
		}
	}()
	mesh, err := manifests.Load(files)
	if err != nil {
		return s, err
	}
	if s.frontend, err = newFrontend(s); err != nil { // before all that takes time: whoever asks early waits, and is answered
		return s, err
	}
	if s.dir, err = os.MkdirTemp("", "waypoint-demo-"); err != nil {
		return s, err
	}
	s.closers = append(s.closers, func() { _ = os.RemoveAll(s.dir) }) // a leftover in the temporary directory harms nobody
	if err := s.openLog(); err != nil {
		return s, err
	}
	if s.ca, err = ca.New(); err != nil {
		return s, err
	}
	if s.issuer, err = newJWTIssuer(); err != nil {
		return s, err
	}
	if s.collector, err = newSpanCollector(); err != nil {
		return s, err
	}
	s.closers = append(s.closers, s.collector.close)
	if err := s.startControlPlane(ctx); err != nil {
		return s, err
	}
	s.client = node.NewClient(s.ca, s.network)
	s.destination = node.NewDestination(s.ca, s.network, s.log)
	s.closers = append(s.closers, s.destination.Close)
	if err := s.publishMesh(mesh); err != nil {
		return s, err
	}
	if err := s.startWaypoint(ctx, mesh.Waypoint); err != nil {
		return s, err
	}
	s.closers = append(s.closers, s.client.Close) // first to go: then the drain has nothing to wait for
	if s.requestLog, err = newRequestLog(s.accessLogPath()); err != nil {
		return s, err
	}
	s.closers = append(s.closers, s.requestLog.close)
	if err := s.waitUntilReady(ctx); err != nil {
		return s, err
	}
	close(s.ready)
	return s, nil
}

// Close ends everything: first the way in, and then the rest in the opposite order.
func (s *environment) Close() {
	if s.frontend != nil {
		s.frontend.close()
	}
	for i := len(s.closers) - 1; i >= 0; i-- {
		s.closers[i]()
	}
	s.closers = nil
}

func (s *environment) openLog() error {
	if s.log = s.opts.Log; s.log != nil {
		return nil
	}
	f, err := os.CreateTemp("", "waypoint-demo-*.log") // outlives the demo, for those who look afterwards
	if err != nil {
		return err
	}
	s.logFile = f.Name()
	s.log = slog.New(slog.NewTextHandler(f, &slog.HandlerOptions{Level: &s.logLevel}))
	s.closers = append(s.closers, func() { _ = f.Close() })
	return nil
}

// dropLog removes the log's file: all went well, and nobody will look for it.
func (s *environment) removeLogFile() {
	if s.logFile != "" {
		_ = os.Remove(s.logFile) // a leftover in the temporary directory harms nobody
	}
}

func (s *environment) accessLogPath() string {
	if s.opts.AccessLog != "" {
		return s.opts.AccessLog
	}
	return filepath.Join(s.dir, "access.log")
}

func (s *environment) startControlPlane(ctx context.Context) error {
	control, l, err := controlplane.NewServer(context.WithoutCancel(ctx), s.ca)
	if err != nil {
		return err
	}
	s.controlPlane = control
	go func() {
		if err := control.Serve(l); err != nil {
			s.log.Error("control plane stopped", "error", err)
		}
	}()
	s.closers = append(s.closers, control.Close)
	return nil
}

// put makes a mesh the one in force, as far as the demo's own parts go. The waypoint follows; see inForce.
func (s *environment) publishMesh(mesh *manifests.Mesh) error {
	if old := s.mesh.Load(); old != nil && old.Waypoint != mesh.Waypoint {
		return fmt.Errorf("the waypoint cannot be changed from %s/%s while the demo is running; restart the demo",
			old.Waypoint.Namespace, old.Waypoint.Name)
	}
	resources, err := controlplane.Build(mesh, controlplane.Options{
		AccessLog: s.accessLogPath(), Collector: s.collector.addr(), JWKS: s.issuer.jwks,
	})
	if err != nil {
		return err
	}
	backends, err := mesh.BackendsByPodIP(s.opts.Backends)
	if err != nil {
		return err
	}
	if err := s.destination.Sync(mesh.Pods, backends); err != nil {
		return err
	}
	s.mesh.Store(mesh)
	s.resources, s.publishTime = resources, time.Now()
	return s.controlPlane.Set(resources)
}

// startWaypoint runs the proxy as its pod would: what it knows comes from the environment and from mounted files.
func (s *environment) startWaypoint(ctx context.Context, w manifests.Waypoint) error {
	account := manifests.Account(w)
	for file, text := range map[string]string{
		"var/run/secrets/istio/root-cert.pem": string(s.ca.RootPEM()),
		"var/run/secrets/tokens/istio-token":  s.ca.NewToken(account.Principal()),
		"etc/istio/pod/labels": fmt.Sprintf(
			"gateway.istio.io/managed=\"istio.io-mesh-controller\"\ngateway.networking.k8s.io/gateway-name=%q\n",
			w.Name),
	} {
		file = filepath.Join(s.dir, file)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			return err
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			return err
		}
	}
	b, err := bootstrap.Load(bootstrap.Options{
		Args: []string{
			"proxy", "waypoint", "--domain", w.Namespace + ".svc." + manifests.TrustDomain, "--serviceCluster",
			w.Name + "." + w.Namespace,
		},
		Env: []string{
			"POD_NAME=" + w.Name + "-demo", "POD_NAMESPACE=" + w.Namespace, "INSTANCE_IP=" + s.podIP.String(),
			"SERVICE_ACCOUNT=" + w.Name,
			"TRUST_DOMAIN=" + manifests.TrustDomain, "CA_ADDR=" + s.controlPlane.Addr(),
			"ISTIO_META_CLUSTER_ID=Kubernetes", "ECC_SIGNATURE_ALGORITHM=ECDSA",
			fmt.Sprintf("PROXY_CONFIG={\"discoveryAddress\":%q,\"terminationDrainDuration\":\"0.1s\"}",
				s.controlPlane.Addr()),
		},
		RootDir: s.dir, Version: s.opts.Version, Interfaces: func() ([]net.Addr, error) { return nil, nil },
	})
	if err != nil {
		return err
	}
	store := identity.NewStore(identity.StoreOptions{Root: b.RootDir, Log: s.log})
	b.Identity.Log = s.log
	source, err := identity.NewSource(b.Identity)
	if err != nil {
		return err
	}
	token := s.ca.NewToken(account.Principal())
	s.server, err = waypoint.New(waypoint.Config{
		Node: b.Node, IdentitySource: source, Secrets: store, Logger: s.log,
		XDS: xdsclient.Config{
			Target: b.Discovery.Address, ServerName: controlplane.ServerName,
			RootCAs: func() (*x509.CertPool, error) { return s.ca.Pool(), nil },
			Token:   func() (string, error) { return token, nil },
		},
		Listen: s.network.Listen(s.podIP), Dialer: s.network,
		Drain: waypoint.DrainOptions{GracePeriod: b.Drain.Termination}, Compressors: brotli.Libraries(),
		Extensions: s.opts.Extensions,
	})
	if err != nil {
		return err
	}
	// The proxy ends when the demo says so, after the nodes, and not with the interrupt that ends the demo.
	run, stop := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	s.closers = append(s.closers, func() { stop(); wg.Wait(); store.Close() })
	wg.Go(func() {
		if err := s.server.Run(run); err != nil {
			s.log.Error("waypoint stopped", "error", err)
		}
	})
	return s.startAdmin(run, &wg, b, stop)
}

// startAdmin opens the admin ports on loopback: the well-known ones where they are free.
func (s *environment) startAdmin(ctx context.Context, wg *sync.WaitGroup, b *bootstrap.Bootstrap, quit func()) error {
	addr := func(port int) string { return s.pickPort(fmt.Sprintf("127.0.0.1:%d", port)) }
	s.admin = admin.New(s.opts.Admin(s.server, b.Reports, &s.logLevel, quit), admin.Options{
		AdminAddr: addr(b.Ports.Admin), StatusAddr: addr(b.Ports.Status), HealthAddr: addr(b.Ports.Health),
		PrometheusAddr: addr(b.Ports.Prometheus),
		Logger:         s.log,
	})
	if err := s.admin.Listen(); err != nil {
		return err
	}
	wg.Go(func() {
		if err := s.admin.Run(ctx); err != nil {
			s.log.Error("admin server stopped", "error", err)
		}
	})
	return nil
}

// listen opens the address that the user has named, or else the usual one, or any port of its host if that is taken.
func (s *environment) listen(userAddr, defaultAddr string) (net.Listener, error) {
	if userAddr != "" {
		return net.Listen("tcp", userAddr)
	}
	if !s.opts.AnyPort {
		if l, err := net.Listen("tcp", defaultAddr); err == nil {
			return l, nil
		}
	}
	return net.Listen("tcp", "127.0.0.1:0")
}

// pickPort returns the address if it is free, and any port of its host if it is not.
func (s *environment) pickPort(address string) string {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return address // whoever binds it will say what is wrong
	}
	if !s.opts.AnyPort {
		if l, err := net.Listen("tcp", address); err == nil {
			_ = l.Close()
			return address
		}
	}
	return net.JoinHostPort(host, "0")
}

// readyTimeout is ample: all is local, and the key and the certificate take a few milliseconds.
const readyTimeout = 20 * time.Second

func (s *environment) waitUntilReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for {
		err := s.server.Ready()
		if err == nil {
			return s.waitUntilActive(ctx)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the waypoint is not ready: %w (its log: %s)", errors.Join(err, ctx.Err()), s.logFile)
		case <-time.After(5 * time.Millisecond):
		}
	}
}
