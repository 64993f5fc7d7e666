package faults

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func init() {
	faultSuitesByDependency["log"] = dependencyFaultSuite{scenariosByFaultTiming: map[string]faultScenario{"standard output": runStdoutScenario}}
	faultSuitesByDependency["disk"] = dependencyFaultSuite{
		mustRunSequentially: true,
		scenariosByFaultTiming: map[string]faultScenario{
			"log file":                runLogFileScenario,
			"file of the certificate": runCertFileScenario,
		},
	}
}

// runStdoutScenario injects a fault into the reader of the pipe that is the
// waypoint's standard output. Both the process log and the access log are
// written to that pipe.
func runStdoutScenario(t *testing.T, _ *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	reader, writer, err := os.Pipe()
	testutil.NoError(t, err)
	defer func() { _, _ = reader.Close(), writer.Close() }() // the reader may already be closed
	if fault == faultUnresponsive {
		fillPipe(t, writer)
	}
	tm := startFaultTestMesh(t, meshOptions{pods: []string{"neighbour"}, stdout: writer})
	testutil.NoError(t, waitForService(tm.clientPool, "neighbour"))
	switch fault {
	case faultClose:
		testutil.NoError(t, reader.Close())
	case faultSlow:
		go func() {
			for b := make([]byte, 100); ; time.Sleep(10 * time.Millisecond) {
				if _, err := reader.Read(b); err != nil {
					return
				}
			}
		}()
	}
	// Longer than a log line stays buffered.
	return sendRequestsAndReturnWorstResult(tm.clientPool, "neighbour", controlPlaneFaultDuration)
}

// runLogFileScenario makes the waypoint write an access log either to a full
// disk or to a FIFO without a reader. Opening the FIFO blocks, as it would for
// a file on an unreachable network disk.
func runLogFileScenario(t *testing.T, _ *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	service := map[string]string{faultRefused: "log-full", faultUnresponsive: "log-unread"}[fault]
	pipe := filepath.Join(t.TempDir(), "log")
	testutil.NoError(t, unix.Mkfifo(pipe, 0o600))
	tm := startFaultTestMesh(t, meshOptions{
		pods:                  []string{service},
		xdsConfigReplacements: []string{`"/no/such/directory/log"`, `"` + pipe + `"`},
	})
	return sendRequest(tm.clientPool, service, "/", clientTimeout)
}

// runCertFileScenario overwrites the waypoint's certificate file with garbage,
// or deletes it.
func runCertFileScenario(t *testing.T, tm *faultTestMesh, fault string) clientOutcome {
	t.Helper()
	file := fmt.Sprintf("/proc/%d/cwd/var/run/secrets/workload-spiffe-credentials/cert-chain.pem", tm.proxy.PID())
	good, err := os.ReadFile(file)
	testutil.NoError(t, err)
	if fault == faultGarbageData {
		testutil.WriteFile(t, file, strings.Repeat("garbage\n", 100))
	} else {
		testutil.NoError(t, os.Remove(file))
	}
	time.Sleep(500 * time.Millisecond)                 // let the waypoint notice the change
	clients := tm.newClient("client", tm.waypointAddr) // forces a new TLS handshake
	defer clients.Close()
	o := sendRequest(clients, "neighbour", "/", clientTimeout)
	testutil.NoError(t, os.WriteFile(file, good, 0o600))
	return o
}
