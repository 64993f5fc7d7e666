package collectors

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/zipkinreceiver"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/consumer/consumertest"
	"go.opentelemetry.io/collector/pdata/ptrace"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These environment variables set the protocol, address and behavior of a
// collector subprocess.
const (
	collectorProtocolEnv = "TEST_COLLECTOR_SPEAKS"
	collectorAddressEnv  = "TEST_COLLECTOR_ADDRESS"
	collectorBehaviorEnv = "TEST_COLLECTOR_DOES"
)

// These constants are the behaviors of a collector subprocess and the lines
// that it prints.
const (
	behaviorAccept            = "accepts spans"
	behaviorSlow              = "takes 200 ms for each batch"
	behaviorReject            = "rejects spans" // 503 or UNAVAILABLE
	behaviorResourceExhausted = "is exhausted"  // RESOURCE_EXHAUSTED
	behaviorUnresponsive      = "never responds"
	collectorReadyLine        = "ready" // the first line of output
	// batchRejectedLine is printed once for each rejected batch. All other
	// lines after collectorReadyLine hold the trace ID and span ID of an
	// accepted span.
	batchRejectedLine = "refused"
)

// TestMain runs the tests. If collectorProtocolEnv is set, it runs a collector
// instead, which gives the tests a collector process that they can kill.
func TestMain(m *testing.M) {
	if protocol := os.Getenv(collectorProtocolEnv); protocol != "" {
		if err := runCollector(protocol, os.Getenv(collectorAddressEnv), os.Getenv(collectorBehaviorEnv)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		select {} // block until killed
	}
	code := m.Run()
	_ = os.Remove(fake.AccessLogPath()) // the file may not exist
	os.Exit(code)
}

func runCollector(protocol, address, behavior string) error {
	consume, err := consumer.NewTraces(func(_ context.Context, t ptrace.Traces) error {
		switch behavior {
		case behaviorReject:
			fmt.Println(batchRejectedLine)
			return errors.New("busy")
		case behaviorResourceExhausted:
			fmt.Println(batchRejectedLine)
			return status.Error(codes.ResourceExhausted, "no room")
		case behaviorUnresponsive:
			select {}
		case behaviorSlow:
			time.Sleep(200 * time.Millisecond)
		}
		for _, r := range t.ResourceSpans().All() {
			for _, scope := range r.ScopeSpans().All() {
				for _, s := range scope.Spans().All() {
					// Print before responding, so that every acknowledged span
					// is counted.
					fmt.Println(s.TraceID(), s.SpanID())
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	f, config := otlpreceiver.NewFactory(),
		receiverConfig{"protocols": receiverConfig{protocol: receiverConfig{"endpoint": address}}}
	if protocol == "zipkin" {
		f = zipkinreceiver.NewFactory()
		config = receiverConfig{"endpoint": address}
	}
	if _, err := startReceiver(f, config, consume, consumertest.NewNop()); err != nil {
		return err
	}
	fmt.Println(collectorReadyLine)
	return nil
}

// A collectorProcess runs successive collector subprocesses at one address and
// records the spans that they accept.
type collectorProcess struct {
	protocol, address string

	killCurrentProcess func()

	mu              sync.Mutex
	receivedSpans   map[string]bool
	rejectedBatches int // by the most recently started collector
}

// start starts a collector subprocess with the given behavior and returns when
// it is listening.
func (p *collectorProcess) start(t *testing.T, behavior string) {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), collectorProtocolEnv+"="+p.protocol, collectorAddressEnv+"="+p.address,
		collectorBehaviorEnv+"="+behavior)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	testutil.NoError(t, err)
	testutil.NoError(t, cmd.Start())
	p.mu.Lock()
	p.rejectedBatches = 0
	p.mu.Unlock()
	listening, exited := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(exited)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			p.mu.Lock()
			line := lines.Text()
			switch {
			case line == collectorReadyLine:
				close(listening)
			case line == batchRejectedLine:
				p.rejectedBatches++
			case strings.Contains(line, " "):
				p.receivedSpans[line] = true
			}
			p.mu.Unlock()
		}
	}()
	p.killCurrentProcess = sync.OnceFunc(func() {
		_ = cmd.Process.Kill() // the process may have exited
		<-exited               // all of its output has been read
		_ = cmd.Wait()         // the process was killed
	})
	t.Cleanup(p.killCurrentProcess)
	select {
	case <-listening:
	case <-exited:
		t.Fatalf("the collector for %s exited before it listened", p.protocol)
	case <-time.After(time.Minute):
		t.Fatalf("the collector for %s did not start", p.protocol)
	}
}

// spanCount returns the number of distinct spans received.
func (p *collectorProcess) spanCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.receivedSpans)
}

// rejectionCount returns the number of batches that the most recently started
// collector has rejected.
func (p *collectorProcess) rejectionCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rejectedBatches
}
