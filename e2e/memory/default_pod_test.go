//go:build gigabyte

package memory

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// startDefaultPod starts a proxy with the limit that it derives from a container
// of 1 GiB, and an endpoint outside the mesh. The returned function fails the
// test if the container would have run out of memory.
func startDefaultPod(t *testing.T, protocol testmesh.PortProtocol) (m *mesh, checkPeak func()) {
	m = startMesh(t, proxyproc.ProxySetup{Env: []string{"GOMEMLIMIT=921MiB"}}, protocol, false)
	socketMemory := regexp.MustCompile(`skmem:\(r(\d+),rb\d+,t\d+,tb\d+,f\d+,w(\d+)`)
	filter := fmt.Sprintf("dst %s or src %s", m.config.PodIP, m.config.HBONEAddress())
	peak := watchPeak(200*time.Millisecond, func() int64 {
		total := testutil.Must(proxyproc.MemoryOf(m.proxy.PID())).AnonymousBytes
		for _, s := range socketMemory.FindAllSubmatch(testutil.Must(exec.Command("ss", "-tmn", filter).Output()), -1) {
			total += int64(testutil.Must(strconv.Atoi(string(s[1]))) + testutil.Must(strconv.Atoi(string(s[2]))))
		}
		return total
	})
	return m, func() {
		mib := peak() >> 20
		t.Logf("the process and its sockets used at most %d MiB", mib)
		if mib > 921 {
			t.Errorf("peak memory = %d MiB, want at most 921 MiB", mib)
		}
	}
}

// TestSlowDownloadsComplete fills ztunnel's real window at full speed, which
// would make the kernel grow each socket's buffer to several megabytes.
func TestSlowDownloadsComplete(t *testing.T) {
	m, checkPeak := startDefaultPod(t, testmesh.TCP)
	defer checkPeak()
	defer m.startLightClient(t)()
	l := &load{count: 220, size: 12 << 20, rates: []int{100_000}, window: 4 << 20, perPod: 2}
	l.start(t.Context(), t, m)
	time.Sleep(4 * time.Second) // observe the steady state
	if errs := l.finish(); len(errs) > 0 {
		t.Errorf("%d downloads failed, want none: %v", len(errs), errs[0])
	}
}

func TestSlowHTTP2ClientsFit(t *testing.T) {
	m, checkPeak := startDefaultPod(t, testmesh.HTTP2)
	defer checkPeak()
	defer m.startLightClient(t)()
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{count: 6000, size: 1 << 30, rates: []int{200}, window: smallWindow, perPod: 20}
	l.start(ctx, t, m)
	time.Sleep(5 * time.Second) // observe the steady state
	cancel()
	t.Logf("%d downloads were shed", len(l.finish()))
}
