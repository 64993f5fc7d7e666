//go:build envoy

package silent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/machineload"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/e2e/lab/netns"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// The test binary starts copies of itself. These environment variables make a
// copy act as an upstream pod, or mark it as running inside the test's network
// namespace.
const (
	runAsPodEnvVar    = "SILENT_POD"    // if set, run as a pod
	insideNetnsEnvVar = "SILENT_INSIDE" // if set, already in the network namespace
)

func TestMain(m *testing.M) {
	var err error
	switch {
	case os.Getenv(runAsPodEnvVar) != "":
		err = runPodProcess()
	case os.Getenv(insideNetnsEnvVar) != "":
		if err = errors.Join(netns.SetLinkUp("lo"), deprioritizeLocalRoutingTable()); err == nil {
			sidebyside.Main(m)
		}
	default:
		err = rerunTestsInNetns()
	}
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		os.Exit(exit.ExitCode())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// rerunTestsInNetns obtains the proxy binaries, which may require a download,
// and then reruns the tests in a new network namespace.
func rerunTestsInNetns() error {
	if os.Geteuid() != 0 {
		const reason = "NOT RUN: creating a network namespace requires root"
		if os.Getenv("CI") == "true" {
			return errors.New(reason)
		}
		fmt.Fprintln(os.Stderr, reason)
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "waypoint-binary-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	waypoint, err := proxyproc.WaypointBinary(ctx, dir)
	if err != nil {
		return err
	}
	theirs, err := envoy.Binary(ctx)
	if err != nil {
		return err
	}
	// The kernel sends the death signal when the thread that started the child
	// exits.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := exec.Command(os.Args[0], os.Args[1:]...)
	cmd.Env = append(os.Environ(), insideNetnsEnvVar+"=1", "WAYPOINT_BINARY="+waypoint, envoy.BinaryEnvVar+"="+theirs)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}

type jsonObject = map[string]any

// TestUnresponsiveEndpointsAreAvoided makes one or two of four endpoints
// unresponsive while clients send 200 requests per second. It verifies that,
// after the first three seconds, fewer than 0.5% of the requests through
// gowaypoint are slow, and fewer than through Envoy. When the endpoints
// recover, gowaypoint must use them again.
func TestUnresponsiveEndpointsAreAvoided(t *testing.T) {
	lab := sidebyside.Start(t, sidebyside.Options{
		AllowedMethod: http.MethodGet,
		EditResources: func(ut *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			addExtraPodEndpoints(r, ut.LoopbackNetworkPrefix)
		},
		ServeTunnel: func(_ *sidebyside.ProxyUnderTest, c *sidebyside.Conn) { serveOKResponses(c) },
	})
	pods := map[*sidebyside.ProxyUnderTest][]*podProcess{}
	lab.ForEachSide(func(s *sidebyside.ProxyUnderTest) {
		for _, host := range additionalPodIPLastOctets {
			pods[s] = append(pods[s], startPod(t, s, s.LoopbackNetworkPrefix+host))
		}
	})
	type podFault struct{ begin, end func(*podProcess) error }
	dead, stopped := podFault{(*podProcess).dropPackets, (*podProcess).stopDroppingPackets},
		podFault{(*podProcess).freeze, (*podProcess).thaw}
	for _, tt := range []struct {
		name string
		pods []podFault
	}{
		{"a dead node", []podFault{dead}},
		{"a stopped process and a dead node", []podFault{stopped, dead}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			machine := machineload.Start(t)
			var mu sync.Mutex
			slow := map[*sidebyside.ProxyUnderTest]float64{}
			lab.ForEachSideParallel(func(s *sidebyside.ProxyUnderTest) {
				l := newOpenLoopClients(s)
				l.measureSlowRequestFraction(machine, time.Second) // warm up the connections
				for i, fault := range tt.pods {
					testutil.NoError(t, fault.begin(pods[s][i]))
				}
				first := l.measureSlowRequestFraction(machine, 3*time.Second)
				slowFraction := l.measureSlowRequestFraction(machine, 6*time.Second)
				t.Logf("%s: slow in the first three seconds %.1f %%, then %.2f %%", s.Name, 100*first, 100*slowFraction)
				if s == lab.Waypoint {
					if got := countUnresponsiveEndpoints(t, s); got != len(tt.pods) {
						t.Errorf("/clusters shows %d unresponsive endpoints, want %d", got, len(tt.pods))
					}
				}
				for i, fault := range tt.pods {
					testutil.NoError(t, fault.end(pods[s][i]))
				}
				mu.Lock()
				defer mu.Unlock()
				slow[s] = slowFraction
			})
			if ours, theirs := slow[lab.Waypoint], slow[lab.Envoy]; ours >= 0.005 || (ours > 0 && ours >= theirs) {
				t.Errorf("%.2f%% of the waypoint's requests are slow, want less than 0.5%% and less than Envoy's "+
					"%.2f%%", 100*ours, 100*theirs)
			}
			testutil.WaitFor(t, "the recovered endpoints to be used again", func() bool {
				if countUnresponsiveEndpoints(t, lab.Waypoint) == 0 {
					return true
				}
				newOpenLoopClients(lab.Waypoint).measureSlowRequestFraction(machine, 100*time.Millisecond)
				return false
			})
		})
	}
}

// additionalPodIPLastOctets holds the address suffixes of the pods that the
// test adds to the one in the default configuration.
var additionalPodIPLastOctets = []string{".4", ".5", ".6"}

func addExtraPodEndpoints(r *testmesh.XDSResources, network string) {
	locality := r.Endpoints[0]["endpoints"].([]any)[0].(jsonObject)
	first := locality["lb_endpoints"].([]any)[0]
	text, err := json.Marshal(first)
	if err != nil {
		panic(err) // the value was decoded from JSON
	}
	for _, host := range additionalPodIPLastOctets {
		var o jsonObject
		if err := json.Unmarshal([]byte(strings.ReplaceAll(string(text), network+".2", network+host)), &o); err != nil {
			panic(err)
		}
		locality["lb_endpoints"] = append(locality["lb_endpoints"].([]any), o)
	}
}

// countUnresponsiveEndpoints returns the number of endpoints that the
// waypoint's /clusters endpoint flags as unresponsive.
func countUnresponsiveEndpoints(t *testing.T, ut *sidebyside.ProxyUnderTest) int {
	t.Helper()
	text, err := ut.Proxy.(interface {
		AdminRequest(ctx context.Context, method, path string) ([]byte, error)
	}).AdminRequest(t.Context(), http.MethodGet, "/clusters")
	testutil.NoError(t, err)
	return strings.Count(string(text), "health_flags::/failed_active_hc/active_hc_timeout")
}

// openLoopClients is a set of clients that send requests without waiting for
// earlier responses. Each client has a separate HBONE connection, so that
// tunnels with stalled requests do not exhaust a connection's stream limit.
type openLoopClients [8]*http.Client

func newOpenLoopClients(ut *sidebyside.ProxyUnderTest) *openLoopClients {
	l := &openLoopClients{}
	for i := range l {
		c := ut.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
		c.Timeout = 3 * time.Second
		c.Transport.(*http.Transport).MaxIdleConnsPerHost = 100
		l[i] = c
	}
	return l
}

// measureSlowRequestFraction sends 200 requests per second for the given
// duration. It returns the fraction of requests that failed or took more than a
// second, not counting the delay that the machine's load explains.
func (l *openLoopClients) measureSlowRequestFraction(machine *machineload.Monitor, duration time.Duration) float64 {
	const every = 5 * time.Millisecond
	n := int(duration / every)
	took := make([]time.Duration, n)
	var wg sync.WaitGroup
	tick := time.NewTicker(every)
	defer tick.Stop()
	for i := range n {
		<-tick.C
		wg.Go(func() {
			start := time.Now()
			took[i] = time.Hour
			r, err := l[i%len(l)].Get("http://helloworld:8080/")
			if err != nil {
				return
			}
			defer func() { _ = r.Body.Close() }()
			if _, err := io.Copy(io.Discard, r.Body); err == nil && r.StatusCode == http.StatusOK {
				took[i] = time.Since(start) - machine.MaxDelaySince(start)
			}
		})
	}
	wg.Wait()
	slices.Sort(took)
	slow, _ := slices.BinarySearch(took, time.Second)
	return float64(n-slow) / float64(n)
}
