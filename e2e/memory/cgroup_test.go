//go:build cgroup

package memory

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A container is a cgroup with the settings that Kubernetes gives it.
type container struct{ *proxyproc.Cgroup }

func newContainer(t *testing.T, mib int) container {
	group, err := proxyproc.NewCgroup(t.TempDir())
	testutil.NoError(t, err)
	t.Cleanup(func() { testutil.NoError(t, group.Remove()) })
	for file, value := range map[string]int{"memory.max": mib << 20, "memory.oom.group": 1, "memory.swap.max": 0} {
		testutil.NoError(t, os.WriteFile(filepath.Join(group.Dir(), file), []byte(strconv.Itoa(value)), 0))
	}
	return container{group}
}

// sum adds up entries of one of the cgroup's files.
func (c container) sum(file string, names ...string) (total int64) {
	text := "\n" + string(testutil.Must(os.ReadFile(filepath.Join(c.Dir(), file))))
	for _, name := range names {
		var n int64
		_, rest, _ := strings.Cut(text, "\n"+name+" ")
		testutil.Must(fmt.Sscan(rest, &n))
		total += n
	}
	return total
}

// TestSlowPeers runs a series of loads through each proxy, which therefore must
// also recover. Half of the receivers are slow, and half stall and resume.
func TestSlowPeers(t *testing.T) {
	for _, mib := range []int{64, 128} {
		for _, port := range []struct {
			name     string
			protocol testmesh.PortProtocol
		}{{"http1", testmesh.HTTP}, {"http2", testmesh.HTTP2}, {"tcp", testmesh.TCP}} {
			for _, endpoint := range []string{"outside", "mesh"} {
				t.Run(fmt.Sprintf("%dMiB-%s-%s", mib, port.name, endpoint), func(t *testing.T) {
					c := newContainer(t, mib)
					// Istio's pod template sets GOMEMLIMIT to the container's limit.
					setup := proxyproc.ProxySetup{Cgroup: c.Cgroup, Env: []string{fmt.Sprintf("GOMEMLIMIT=%dMiB", mib)}}
					tooMany := 16 * mib
					if port.protocol == testmesh.TCP && endpoint == "mesh" {
						tooMany = 20 * mib // these sessions need neither a socket nor headers
					}
					runLoads(t, startMesh(t, setup, port.protocol, endpoint == "mesh"), c, mib, tooMany)
				})
			}
		}
	}
}

func runLoads(t *testing.T, m *mesh, c container, mib, tooMany int) {
	for _, fits := range []bool{true, false} {
		for _, direction := range []string{"download", "upload"} {
			for _, shape := range []string{"steady", "burst"} {
				l := &load{
					count:  tooMany,
					upload: direction == "upload",
					burst:  shape == "burst",
					size:   1 << 30,
					rates:  []int{0, 1000},
					window: smallWindow,
					perPod: 50,
				}
				if fits {
					l.count = mib * 3 / 4
				}
				l.resumeBytes = func(i int) int { return resumeBytes(i, l.count) }
				t.Run(fmt.Sprintf("%s-%s-%d", direction, shape, l.count), func(t *testing.T) { runLoad(t, m, c, l, fits) })
				if c.sum("memory.events", "oom_kill") > 0 {
					t.Fatal("the kernel killed the proxy")
				}
			}
		}
	}
}

// resumeBytes returns how much the stalled transfer i of count reads when it
// resumes. Emulation is slow, so about 50 resume, and two of those read more than
// the proxy's buffers hold.
func resumeBytes(i, count int) int {
	switch {
	case i%(count/2) == 0:
		return 512 << 10
	case i%max(count/64, 1) == 0:
		return 2 * smallWindow
	}
	return 0
}

func runLoad(t *testing.T, m *mesh, c container, l *load, fits bool) {
	shedBefore := m.shedCount(t)
	refaultsBefore := c.sum("memory.stat", "workingset_refault_file")
	limitHitsBefore := c.sum("memory.events", "max")
	peak := watchPeak(50*time.Millisecond, func() int64 { return c.sum("memory.stat", "anon", "sock", "kernel") })
	stopLightClient := m.startLightClient(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	l.start(ctx, t, m)
	time.Sleep(1500 * time.Millisecond) // observe the steady state
	resumed := time.Now()
	close(l.resume)
	l.resuming.Wait()
	t.Logf("the stalled transfers resumed within %v", time.Since(resumed).Round(time.Millisecond))
	slowest := stopLightClient()
	t.Logf("peak %.1f MiB, %d reclaims at the limit, %d pages read again, slowest light request %v",
		float64(peak())/(1<<20), c.sum("memory.events", "max")-limitHitsBefore,
		c.sum("memory.stat", "workingset_refault_file")-refaultsBefore, slowest)

	metrics := m.scrape(t)
	shed := m.shedCount(t) - shedBefore
	cancel()
	errs := l.finish()
	t.Logf("%d shed, %d failed, %.1f MiB of sockets", shed, len(errs), metrics["waypoint_socket_memory_bytes"]/(1<<20))
	if _, ok := metrics["waypoint_socket_memory_bytes"]; !ok {
		t.Error("the proxy does not export its socket memory")
	}
	if fits && shed+len(errs) > 0 {
		t.Errorf("%d transfers were shed and %d failed, want none: %v", shed, len(errs), errs[:min(len(errs), 1)])
	}
	if !fits && shed == 0 {
		t.Error("nothing was shed, want a load that does not fit")
	}
	for deadline := time.Now().Add(timeout); metrics["waypoint_hbone_streams_active"] > 0; metrics = m.scrape(t) {
		if time.Now().After(deadline) {
			t.Fatalf("%v tunnels are still open after the load", metrics["waypoint_hbone_streams_active"])
		}
		time.Sleep(time.Second)
	}
}
