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

// Setup is what a proxy needs.
type Setup struct {
	Config     testmesh.Config
	Identity   *testmesh.Identity // of the waypoint; nil: it asks the CA at CA, as in a cluster
	CAAddress  string
	RootPEM    []byte
	ClientAddr netip.Addr // the address that the load comes from
	CPUs       []int      // processors of the proxy; empty: all
	LogLevel   string     // of the proxy's own words; "": warnings
	// Stdout takes the proxy's standard output, where access logs go; nil: it goes to Log with the rest.
	Stdout *os.File
	Env    []string // more of the waypoint's environment
	// Control is a control plane that is there already, and stays; nil: the proxy gets what Config says, as its kind gets it.
	ControlPlane *testmesh.ControlPlane
	// Discovery is where the waypoint finds Control, if something is between them; "": at its own address.
	DiscoveryAddress string
}

// run starts a command on the proxy's processors.
func (s Setup) startCommand(cmd *exec.Cmd) error {
	if s.Stdout != nil {
		cmd.Stdout = s.Stdout
	}
	return StartOnCPUs(s.CPUs, cmd)
}

// workers is how many threads the proxy shall use.
func (s Setup) workerCount() int { return max(len(s.CPUs), 1) }

// Proxy is a running subject.
type Proxy interface {
	PID() int
	// Exited is closed when the process has ended.
	Exited() <-chan struct{}
	// Log is what it has written.
	Log() string
	// Stop ends it; an error if it had ended before.
	Stop() error
}

// Ender is a subject that can be asked to end.
type Terminator interface {
	// End asks as Kubernetes does and waits until the process has ended; an error if not in order. Stop is still to be called.
	End(ctx context.Context) error
}

// Profiler is a subject that can be looked into.
type Profiler interface {
	// Profile returns a pprof profile of some kind ("profile", for which length counts, "heap", …).
	Profile(kind string, length time.Duration) ([]byte, error)
}

// Allocator is a subject that counts what it allocates on its heap.
type AllocationCounter interface {
	// Allocations is how many there were since the start. Asking makes some thousands more.
	Allocations() (uint64, error)
}

// User is a subject that says what memory it uses.
type MemoryReporter interface {
	// InUse is what its heap holds, garbage not counted, and its stacks, in bytes.
	InUse() (int64, error)
}

// Subject starts proxies of one kind.
type Subject struct {
	Name  string
	Start func(context.Context, Setup) (Proxy, error)
	// Discovers tells that it can be given a control plane, and Vanilla that it knows no extension of Istio's.
	SupportsXDS, IsStockEnvoy bool
	// Cannot says why a set-up is beyond the subject; "": it is not. nil: none is.
	CheckSetup func(Setup) string
}

// Lacks is Cannot where there is one.
func (s Subject) UnsupportedReason(setup Setup) string {
	if s.CheckSetup == nil {
		return ""
	}
	return s.CheckSetup(setup)
}

// Envoy is the stock Envoy. binary "": what envoy.Binary returns.
func Envoy(binary string) Subject {
	return Subject{Name: "envoy", SupportsXDS: true, IsStockEnvoy: true,
		Start: func(ctx context.Context, s Setup) (Proxy, error) {
			bootstrap, err := envoyBootstrap(s)
			if err != nil {
				return nil, err
			}
			return envoy.Start(ctx, envoy.Config{
				Bootstrap: bootstrap, Binary: binary, Concurrency: s.workerCount(), LogLevel: s.LogLevel,
				StartCommand: s.startCommand, ReadyTimeout: startupTimeout,
			})
		}}
}

// patience is how long a proxy may take until it is ready: 10,000 services take Envoy half a minute on a slow machine.
const startupTimeout = 3 * time.Minute

func envoyBootstrap(s Setup) ([]byte, error) {
	if s.ControlPlane != nil {
		return testmesh.EnvoyADSBootstrap(s.ControlPlane.Address(), s.Identity)
	}
	r, err := s.Config.Resources()
	if err != nil {
		return nil, err
	}
	return testmesh.EnvoyBootstrap(r, s.Identity)
}
