package proxyproc

import (
	"context"
	"net/netip"
	"os"
	"os/exec"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// ProxySetup holds everything that is needed to start a proxy.
type ProxySetup struct {
	Config testmesh.Config
	// Identity is the waypoint's certificate. If it is nil, the waypoint
	// requests one from the CA at CAAddress, as it does in a cluster.
	Identity   *testmesh.Identity
	CAAddress  string
	RootPEM    []byte
	ClientAddr netip.Addr
	CPUs       []int  // the proxy's CPUs; empty means all
	LogLevel   string // the default is to log warnings
	// Stdout receives the proxy's standard output, which includes access logs.
	// If it is nil, standard output goes to the log that [Proxy.Log] returns.
	Stdout *os.File
	Env    []string // extra environment for the waypoint
	// ControlPlane is an existing control plane for the proxy to use. It keeps
	// running after the proxy stops. If it is nil, the proxy is configured from
	// Config in the way that is usual for its kind.
	ControlPlane *testmesh.ControlPlane
	// DiscoveryAddress overrides the address at which the waypoint reaches its
	// control plane, for tests that put an intermediary between the two. If it
	// is empty, the waypoint connects directly.
	DiscoveryAddress string
	// Cgroup, if non-nil, is the cgroup in which the proxy runs.
	Cgroup *Cgroup
	// IstioSettings gives Envoy the settings of [testmesh.WithIstioSettings].
	IstioSettings bool
	// PilotAgent, if set, is the executable that starts Envoy and relays its xDS
	// stream, as in a pod. It requires Cgroup, and other proxies ignore it.
	PilotAgent string
}

// startCommand starts cmd on the proxy's CPUs, with its standard output
// redirected to s.Stdout if that is set.
func (s ProxySetup) startCommand(cmd *exec.Cmd) error {
	if s.Stdout != nil {
		cmd.Stdout = s.Stdout
	}
	if s.Cgroup != nil {
		if err := s.Cgroup.adopt(cmd); err != nil {
			return err
		}
	}
	return StartOnCPUs(s.CPUs, cmd)
}

// workerCount returns the number of worker threads that the proxy should use.
func (s ProxySetup) workerCount() int { return max(len(s.CPUs), 1) }

// A Proxy is a running proxy process that was started by a [ProxyKind].
type Proxy interface {
	PID() int
	// Exited returns a channel that is closed when the process exits.
	Exited() <-chan struct{}
	// Log returns the output that the process has written so far.
	Log() string
	// Stop terminates the process. It returns an error if the process had
	// already exited unexpectedly.
	Stop() error
}

// A ProxyWithGracefulShutdown is a [Proxy] that supports graceful shutdown.
type ProxyWithGracefulShutdown interface {
	// Terminate sends SIGTERM, as Kubernetes does, and waits for the process to
	// exit. It returns an error unless the process exits cleanly. The caller
	// must still call Stop.
	Terminate(ctx context.Context) error
}

// A Profiler is a [Proxy] that provides pprof profiles.
type Profiler interface {
	// Profile returns the pprof profile of the given kind, such as "profile" or
	// "heap". length is the duration of a CPU profile.
	Profile(kind string, length time.Duration) ([]byte, error)
}

// An AllocationCounter is a [Proxy] that counts its heap allocations.
type AllocationCounter interface {
	// Allocations returns the number of heap allocations since the process
	// started. Each call causes a few thousand more.
	Allocations() (uint64, error)
}

// A MemoryReporter is a [Proxy] that reports its live memory.
type MemoryReporter interface {
	// BytesInUse returns the size of the heap, excluding garbage, plus the size
	// of the stacks, in bytes.
	BytesInUse() (int64, error)
}

// A ProxyKind is a kind of proxy under test, such as Envoy or gowaypoint.
type ProxyKind struct {
	Name  string
	Start func(context.Context, ProxySetup) (Proxy, error)
	// SupportsXDS reports whether the proxy can use [ProxySetup.ControlPlane].
	SupportsXDS bool
	// IsEnvoy reports whether the proxy is Envoy, which lacks Istio's
	// extensions.
	IsEnvoy bool
	// OnlyCopiesBytes reports whether the proxy copies bytes without parsing
	// them. A relay enforces no policy and does not resolve service addresses,
	// so a client must send CONNECT for the pod's address.
	OnlyCopiesBytes bool
	// ExplainIfSetupUnsupported returns the reason why the proxy does not
	// support a setup, or "" if it does. If ExplainIfSetupUnsupported is nil,
	// all setups are supported.
	ExplainIfSetupUnsupported func(ProxySetup) string
}

// UnsupportedReason returns the reason why this kind of proxy cannot run with
// the given setup, or "" if it can.
func (k ProxyKind) UnsupportedReason(setup ProxySetup) string {
	if k.ExplainIfSetupUnsupported == nil {
		return ""
	}
	return k.ExplainIfSetupUnsupported(setup)
}

// Envoy returns the [ProxyKind] for an Envoy without Istio's extensions. If
// binary is empty, the result of envoy.Binary is used.
func Envoy(binary string) ProxyKind {
	return ProxyKind{
		Name:        "envoy",
		SupportsXDS: true,
		IsEnvoy:     true,
		Start: func(ctx context.Context, s ProxySetup) (Proxy, error) {
			if s.PilotAgent != "" {
				return startEnvoyPod(ctx, s, binary)
			}
			bootstrap, err := envoyBootstrap(s)
			if err == nil && s.IstioSettings {
				bootstrap, err = testmesh.WithIstioSettings(bootstrap)
			}
			if err != nil {
				return nil, err
			}
			return envoy.Start(ctx, envoy.Config{
				Bootstrap:    bootstrap,
				Binary:       binary,
				Concurrency:  s.workerCount(),
				LogLevel:     s.LogLevel,
				StartCommand: s.startCommand,
				ReadyTimeout: startupTimeout,
			})
		},
	}
}

// startupTimeout is how long a proxy may take to become ready. With 10,000
// services, Envoy needs half a minute on a slow machine.
const startupTimeout = 3 * time.Minute

func envoyBootstrap(s ProxySetup) ([]byte, error) {
	if s.ControlPlane != nil {
		return testmesh.EnvoyADSBootstrap(s.ControlPlane.Address(), s.Identity)
	}
	r, err := s.Config.GenerateXDSResources()
	if err != nil {
		return nil, err
	}
	return testmesh.EnvoyBootstrap(r, s.Identity)
}
