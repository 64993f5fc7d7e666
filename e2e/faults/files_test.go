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
	parties["log"] = party{scenarios: map[string]scenario{"standard output": runStdoutScenario}}
	parties["disk"] = party{sequential: true, scenarios: map[string]scenario{
		"log file":                runLogFileScenario,
		"file of the certificate": runCertFileScenario,
	}}
}

// output makes trouble with who reads the waypoint's standard output, where its own log and the access log go: a pipe.
func runStdoutScenario(t *testing.T, _ *testEnv, fault string) outcome {
	t.Helper()
	reader, writer, err := os.Pipe()
	testutil.NoError(t, err)
	defer func() { _, _ = reader.Close(), writer.Close() }() // one may be closed already
	if fault == faultSilence {
		fillPipe(t, writer)
	}
	s := startEnv(t, envOptions{pods: []string{"neighbour"}, stdout: writer})
	testutil.NoError(t, waitForService(s.clients, "neighbour"))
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
	return worstOutcome(s.clients, "neighbour", faultDuration) // longer than a line waits to be written
}

// logFile has the waypoint write an access log to a disk that is full, and to a file that cannot be opened for as long as nobody reads it, as on a
// network disk that is gone.
func runLogFileScenario(t *testing.T, _ *testEnv, fault string) outcome {
	t.Helper()
	service := map[string]string{faultRefused: "log-full", faultSilence: "log-unread"}[fault]
	pipe := filepath.Join(t.TempDir(), "log")
	testutil.NoError(t, unix.Mkfifo(pipe, 0o600))
	s := startEnv(t, envOptions{
		pods: []string{service}, replacements: []string{`"/no/such/directory/log"`, `"` + pipe + `"`},
	})
	return sendRequest(s.clients, service, "/", clientTimeout)
}

// certificateFile has something that is no certificate, or nothing, where the waypoint's certificate was.
func runCertFileScenario(t *testing.T, s *testEnv, fault string) outcome {
	t.Helper()
	file := fmt.Sprintf("/proc/%d/cwd/var/run/secrets/workload-spiffe-credentials/cert-chain.pem", s.proxy.PID())
	good, err := os.ReadFile(file)
	testutil.NoError(t, err)
	if fault == faultGarbage {
		testutil.NoError(t, os.WriteFile(file, []byte(strings.Repeat("garbage\n", 100)), 0o600))
	} else {
		testutil.NoError(t, os.Remove(file))
	}
	time.Sleep(500 * time.Millisecond)          // until the waypoint has looked
	clients := s.newClient("client", s.address) // who connects anew
	defer clients.Close()
	o := sendRequest(clients, "neighbour", "/", clientTimeout)
	testutil.NoError(t, os.WriteFile(file, good, 0o600))
	return o
}
