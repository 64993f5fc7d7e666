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
	parties["log"] = party{places: map[string]try{"standard output": output}}
	parties["disk"] = party{inTurn: true, places: map[string]try{
		"log file":                logFile,
		"file of the certificate": certificateFile,
	}}
}

// output makes trouble with who reads the waypoint's standard output, where its own log and the access log go: a pipe.
func output(t *testing.T, _ *surroundings, fault string) outcome {
	t.Helper()
	reader, writer, err := os.Pipe()
	testutil.NoError(t, err)
	defer func() { _, _ = reader.Close(), writer.Close() }() // one may be closed already
	if fault == silence {
		fill(t, writer)
	}
	s := surround(t, options{pods: []string{"neighbour"}, stdout: writer})
	testutil.NoError(t, works(s.clients, "neighbour"))
	switch fault {
	case end:
		testutil.NoError(t, reader.Close())
	case slow:
		go func() {
			for b := make([]byte, 100); ; time.Sleep(10 * time.Millisecond) {
				if _, err := reader.Read(b); err != nil {
					return
				}
			}
		}()
	}
	return worst(s.clients, "neighbour", lasts) // longer than a line waits to be written
}

// logFile has the waypoint write an access log to a disk that is full, and to a file that cannot be opened for as long as nobody reads it, as on a
// network disk that is gone.
func logFile(t *testing.T, _ *surroundings, fault string) outcome {
	t.Helper()
	service := map[string]string{refused: "log-full", silence: "log-unread"}[fault]
	pipe := filepath.Join(t.TempDir(), "log")
	testutil.NoError(t, unix.Mkfifo(pipe, 0o600))
	s := surround(t, options{pods: []string{service}, replace: []string{`"/no/such/directory/log"`, `"` + pipe + `"`}})
	return ask(s.clients, service, "/", patience)
}

// certificateFile has something that is no certificate, or nothing, where the waypoint's certificate was.
func certificateFile(t *testing.T, s *surroundings, fault string) outcome {
	t.Helper()
	file := fmt.Sprintf("/proc/%d/cwd/var/run/secrets/workload-spiffe-credentials/cert-chain.pem", s.proxy.PID())
	good, err := os.ReadFile(file)
	testutil.NoError(t, err)
	if fault == garbage {
		testutil.NoError(t, os.WriteFile(file, []byte(strings.Repeat("garbage\n", 100)), 0o600))
	} else {
		testutil.NoError(t, os.Remove(file))
	}
	time.Sleep(500 * time.Millisecond)       // until the waypoint has looked
	clients := s.client("client", s.address) // who connects anew
	defer clients.Close()
	o := ask(clients, "neighbour", "/", patience)
	testutil.NoError(t, os.WriteFile(file, good, 0o600))
	return o
}
