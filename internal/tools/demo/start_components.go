package demo

import (
	"context"
	"crypto/x509"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/ca"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/controlplane"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/node"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor/brotli"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

//go:embed default/*.yaml once/*.yaml shop/*.yaml
var embeddedManifests embed.FS

// Options configures [Run] and [RunScenarioOnce].
type Options struct {
	// ManifestPaths lists manifest files or directories. Their manifests are
	// added to the embedded ones, unless they describe a complete mesh.
	ManifestPaths []string
	// Stdin holds the manifests for the path "-".
	Stdin []byte
	// Namespace is used for the objects in ManifestPaths that specify none. The
	// default is "default".
	Namespace string
	// GenerateTraffic replaces the embedded manifests with a small shop, and
	// makes [Run] generate requests.
	GenerateTraffic bool
	// Backends maps a Service, as <name> or <name>.<namespace>, to the
	// host:port of a user's server that replaces the demo's backend.
	Backends map[string]string
	// ListenAddr is the address for test requests. The default is
	// 127.0.0.1:8080, or a free port if that one is in use.
	ListenAddr string
	// UseFreePorts makes all listeners use free ports instead of the well-known
	// ones.
	UseFreePorts bool
	Out          io.Writer
	// Log receives the waypoint's process log. If nil, the log goes to a
	// temporary file whose name is printed at startup.
	Log *slog.Logger
	// AccessLogPath is the file that the waypoint appends its access log to. If
	// empty, the demo uses a temporary file and removes it on exit.
	AccessLogPath string
	// Zipkin, if not nil, receives the spans instead of the demo's collector.
	// See [ParseZipkinURL].
	Zipkin *url.URL
	// Extensions are the custom filters that are compiled into this binary.
	Extensions []extend.Extension
	// Version is the version of this binary, which is passed to the waypoint's
	// bootstrap.
	Version string
	// Command is the shell word that runs this binary, for the commands that
	// the banner and the admin UI suggest. The default is "waypoint".
	Command string
	// NewAdminDataSources returns the data sources for the admin endpoints, as
	// in "waypoint proxy".
	NewAdminDataSources func(
		s *waypoint.Server, reports []bootstrap.SettingReport, level *slog.LevelVar, quit func(),
	) admin.DataSources

	waypoint manifests.Waypoint // set once the demo is running
}

// An InputError reports that the manifests are unreadable or invalid, or that
// an address or a file in the options cannot be used.
type InputError struct{ error }

// Unwrap returns the cause.
func (e InputError) Unwrap() error { return e.error }

// A runningDemo holds the running components of the demo: the control plane,
// the CA, the waypoint, and the simulated client and destination nodes.
type runningDemo struct {
	opts       Options
	podRootDir string // temporary root of the pod's file system
	log        *slog.Logger
	logFile    string
	logLevel   slog.LevelVar // level of logFile, set through /logging
	warnings   filterWarnings

	ca              *ca.CA
	tokenIssuer     *jwtIssuer
	controlPlane    *controlplane.Server
	network         *node.Network
	clientNode      *node.Client
	destinationNode *node.DestinationZtunnel
	waypointServer  *waypoint.Server
	admin           *admin.Server
	traceCollector  *spanCollector
	requestLog      *requestLog
	requestFrontend *frontend

	mesh           atomic.Pointer[manifests.Mesh]
	files          []manifests.File // as last read, even if they were invalid
	xdsResources   controlplane.Resources
	xdsPublishTime time.Time
	pluginWarnings []string      // already printed
	ready          chan struct{} // closed once the waypoint is configured
	waypointPodIP  netip.Addr
	closers        []func() // in start order
}

// startEnvironment starts all components of the demo and waits until the
// waypoint is ready. The caller must call Close to stop them.
func startEnvironment(ctx context.Context, o Options, files []manifests.File) (d *runningDemo, err error) {
	d = &runningDemo{
		opts:          o,
		waypointPodIP: manifests.WaypointIP,
		network:       node.NewNetwork(),
		ready:         make(chan struct{}),
		files:         files,
		warnings:      make(filterWarnings, 16),
	}
	defer func() {
		if err != nil {
			d.Close()
		}
	}()
	mesh, err := manifests.Load(files)
	if err != nil {
		return d, InputError{err}
	}
	d.opts.waypoint = mesh.Waypoint
	if o.AccessLogPath != "" {
		f, err := os.OpenFile(o.AccessLogPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
		if err != nil {
			return d, InputError{fmt.Errorf("cannot write the access log: %w", err)}
		}
		_ = f.Close() // nothing was written
	}
	// Listen before the slow steps, so that early requests wait instead of
	// failing.
	if d.requestFrontend, err = newFrontend(d); err != nil {
		return d, err
	}
	if d.podRootDir, err = os.MkdirTemp("", "waypoint-demo-"); err != nil {
		return d, err
	}
	d.closers = append(d.closers, func() { _ = os.RemoveAll(d.podRootDir) })
	if err := d.openLog(); err != nil {
		return d, err
	}
	if d.ca, err = ca.New(); err != nil {
		return d, err
	}
	if d.tokenIssuer, err = newJWTIssuer(); err != nil {
		return d, err
	}
	if err := d.startCollector(); err != nil {
		return d, err
	}
	if err := d.startControlPlane(ctx); err != nil {
		return d, err
	}
	d.clientNode = node.NewClient(d.ca, d.network)
	d.destinationNode = node.NewDestination(d.ca, d.network, d.log)
	d.closers = append(d.closers, d.destinationNode.Close)
	if err := d.publishMesh(mesh); err != nil {
		return d, err
	}
	if err := d.startWaypoint(ctx, mesh.Waypoint); err != nil {
		return d, err
	}
	// Close the client before the waypoint, so that the drain has no
	// connections to wait for.
	d.closers = append(d.closers, d.clientNode.Close)
	if d.requestLog, err = newRequestLog(d.accessLogPath()); err != nil {
		return d, err
	}
	d.closers = append(d.closers, d.requestLog.close)
	if err := d.waitUntilReady(ctx); err != nil {
		return d, err
	}
	close(d.ready)
	return d, nil
}

// Close stops the listener for test requests, and then all other components in
// reverse start order.
func (d *runningDemo) Close() {
	if d.requestFrontend != nil {
		d.requestFrontend.close()
	}
	for i := len(d.closers) - 1; i >= 0; i-- {
		d.closers[i]()
	}
	d.closers = nil
}

func (d *runningDemo) openLog() error {
	d.log = d.opts.Log
	if d.log != nil {
		return nil
	}
	f, err := os.CreateTemp("", "waypoint-demo-*.log") // kept after exit for troubleshooting
	if err != nil {
		return err
	}
	d.logFile = f.Name()
	d.log = slog.New(slog.NewTextHandler(f, &slog.HandlerOptions{Level: &d.logLevel}))
	d.closers = append(d.closers, func() { _ = f.Close() })
	return nil
}

// removeLogFile deletes the waypoint's log file, which is not needed after a
// successful run.
func (d *runningDemo) removeLogFile() {
	if d.logFile != "" {
		_ = os.Remove(d.logFile) // a leftover temporary file is harmless
	}
}

func (d *runningDemo) accessLogPath() string {
	if d.opts.AccessLogPath != "" {
		return d.opts.AccessLogPath
	}
	return filepath.Join(d.podRootDir, "access.log")
}

func (d *runningDemo) startControlPlane(ctx context.Context) error {
	control, l, err := controlplane.NewServer(context.WithoutCancel(ctx), d.ca)
	if err != nil {
		return err
	}
	d.controlPlane = control
	go func() {
		if err := control.Serve(l); err != nil {
			d.log.Error("control plane stopped", "error", err)
		}
	}()
	d.closers = append(d.closers, control.Close)
	return nil
}

// publishMesh sends the configuration of mesh to the demo's control plane and
// updates the simulated pods. The waypoint applies the change asynchronously;
// see awaitConfig.
func (d *runningDemo) publishMesh(mesh *manifests.Mesh) error {
	if old := d.mesh.Load(); old != nil && old.Waypoint != mesh.Waypoint {
		return fmt.Errorf("the waypoint cannot be changed from %s/%s while the demo is running; restart the demo",
			old.Waypoint.Namespace, old.Waypoint.Name)
	}
	if old := d.mesh.Load(); old != nil && !old.HasSameSettings(mesh) {
		return errors.New("the waypoint reads its GOWAYPOINT_ settings only at startup; restart the demo")
	}
	resources, err := controlplane.Build(mesh, controlplane.Options{
		AccessLogPath:      d.accessLogPath(),
		TraceCollectorAddr: d.traceCollector.addr(),
		UseZipkin:          d.opts.Zipkin != nil,
		JWKS:               d.tokenIssuer.jwks,
	})
	if err != nil {
		return err
	}
	backends, err := mesh.BackendsByPodIP(d.opts.Backends)
	if err != nil {
		return InputError{err}
	}
	if err := d.destinationNode.SyncPods(mesh.Pods, backends); err != nil {
		return err
	}
	if err := d.writeConformanceInput(mesh); err != nil {
		return err
	}
	d.mesh.Store(mesh)
	d.xdsResources = resources
	d.xdsPublishTime = time.Now()
	return d.controlPlane.SetResources(resources)
}

// startWaypoint runs the proxy as it would run in its pod, configured by
// environment variables and mounted files.
func (d *runningDemo) startWaypoint(ctx context.Context, w manifests.Waypoint) error {
	account := manifests.ServiceAccount(w)
	for file, text := range map[string]string{
		"var/run/secrets/istio/root-cert.pem": string(d.ca.RootPEM()),
		"var/run/secrets/tokens/istio-token":  d.ca.NewToken(account.Principal()),
		"etc/istio/pod/labels": fmt.Sprintf(
			"gateway.istio.io/managed=\"istio.io-mesh-controller\"\ngateway.networking.k8s.io/gateway-name=%q\n",
			w.Name),
	} {
		file = filepath.Join(d.podRootDir, file)
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			return err
		}
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			return err
		}
	}
	proxyConfig, err := json.Marshal(object{
		"discoveryAddress":         d.controlPlane.Addr(),
		"terminationDrainDuration": "0.1s",
		"proxyMetadata":            d.mesh.Load().Settings,
	})
	if err != nil {
		return err
	}
	b, err := bootstrap.Load(bootstrap.Options{
		Args: []string{
			"proxy", "waypoint", "--domain", w.Namespace + ".svc." + manifests.TrustDomain, "--serviceCluster",
			w.Name + "." + w.Namespace,
		},
		Env: []string{
			"POD_NAME=" + w.Name + "-demo", "POD_NAMESPACE=" + w.Namespace, "INSTANCE_IP=" + d.waypointPodIP.String(),
			"SERVICE_ACCOUNT=" + w.Name,
			"TRUST_DOMAIN=" + manifests.TrustDomain, "CA_ADDR=" + d.controlPlane.Addr(),
			"ISTIO_META_CLUSTER_ID=Kubernetes",
			"PROXY_CONFIG=" + string(proxyConfig),
		},
		RootDir:        d.podRootDir,
		Version:        d.opts.Version,
		InterfaceAddrs: func() ([]net.Addr, error) { return nil, nil },
	})
	if err != nil {
		return err
	}
	store := identity.NewStore(identity.StoreOptions{RootDir: b.RootDir, Log: d.log})
	b.Identity.Log = d.log
	source, err := identity.NewSource(b.Identity)
	if err != nil {
		return err
	}
	token := d.ca.NewToken(account.Principal())
	d.waypointServer, err = waypoint.New(waypoint.Config{
		Node:           b.Node,
		IdentitySource: source,
		Secrets:        store,
		Logger:         slog.New(slog.NewMultiHandler(d.log.Handler(), d.warnings)),
		XDS: xdsclient.Config{
			Target:     b.Discovery.Address,
			ServerName: controlplane.ServerName,
			RootCAs:    func() (*x509.CertPool, error) { return d.ca.RootCertPool(), nil },
			Token:      func() (string, error) { return token, nil },
		},
		Listen:      d.network.ListenFuncFor(d.waypointPodIP),
		Dialer:      d.network,
		Drain:       waypoint.DrainOptions{GracePeriod: b.Drain.Termination},
		Compressors: brotli.CompressorsByConfigType(),
		Extensions:  d.opts.Extensions,

		TrustedGateways:    b.TrustedGateways,
		KeepEscapedSlashes: b.KeepEscapedSlashes,
	})
	if err != nil {
		return err
	}
	// The proxy must stop in Close, after the client node, and not when the
	// interrupt cancels ctx.
	run, stop := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	d.closers = append(d.closers, func() {
		stop()
		wg.Wait()
		store.Close()
	})
	wg.Go(func() {
		if err := d.waypointServer.Run(run); err != nil {
			d.log.Error("waypoint stopped", "error", err)
		}
	})
	return d.startAdmin(run, &wg, b, stop)
}

// startAdmin opens the admin ports on loopback, using the well-known ports
// where they are free.
func (d *runningDemo) startAdmin(ctx context.Context, wg *sync.WaitGroup, b *bootstrap.Bootstrap, quit func()) error {
	// The demo passes on only the valid entries, so the proxy cannot report the others.
	ignored := b.UnsupportedSettings
	for _, mistake := range d.mesh.Load().SettingMistakes {
		ignored = append(ignored, bootstrap.SettingReport{
			Setting:            "ProxyConfig.proxyMetadata",
			Reason:             mistake + "; the other entries still apply",
			ShouldLogAsWarning: true,
		})
	}
	sources := d.opts.NewAdminDataSources(d.waypointServer, ignored, &d.logLevel, quit)
	sources.Command = d.opts.Command
	d.admin = admin.New(sources,
		admin.Options{
			AdminAddr:      d.pickAddress(b.Ports.Admin),
			StatusAddr:     d.pickAddress(b.Ports.Status),
			HealthAddr:     d.pickAddress(b.Ports.Health),
			PrometheusAddr: d.pickAddress(b.Ports.Prometheus),
			Logger:         d.log,
		})
	if err := d.admin.Listen(); err != nil {
		return err
	}
	wg.Go(func() {
		if err := d.admin.Run(ctx); err != nil {
			d.log.Error("admin server stopped", "error", err)
		}
	})
	return nil
}

// listen listens on userAddr if it is set. Otherwise it listens on defaultAddr,
// or on a free loopback port if defaultAddr is in use or Options.UseFreePorts
// is set.
func (d *runningDemo) listen(userAddr, defaultAddr string) (net.Listener, error) {
	if userAddr != "" {
		return net.Listen("tcp", userAddr)
	}
	if !d.opts.UseFreePorts {
		if l, err := net.Listen("tcp", defaultAddr); err == nil {
			return l, nil
		}
	}
	return net.Listen("tcp", "127.0.0.1:0")
}

// pickAddress returns the loopback address with the given port if that is free
// and Options.UseFreePorts is not set. Otherwise it returns one with port 0.
func (d *runningDemo) pickAddress(port int) string {
	if !d.opts.UseFreePorts {
		if l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port)); err == nil {
			_ = l.Close()
			return l.Addr().String()
		}
	}
	return "127.0.0.1:0"
}

// readyTimeout is the time limit for the waypoint to become ready or to apply a
// change. It is generous: everything is local, and obtaining the key and
// certificate takes a few milliseconds.
const readyTimeout = 20 * time.Second

func (d *runningDemo) waitUntilReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for {
		err := d.waypointServer.Ready()
		if err == nil {
			return d.awaitConfig(ctx)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("the waypoint is not ready: %w (its log: %s)", errors.Join(err, ctx.Err()), d.logFile)
		case <-time.After(5 * time.Millisecond):
		}
	}
}
