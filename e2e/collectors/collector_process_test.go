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

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// The environment of a collector that is a process of its own: what it speaks, where, and how it behaves.
const (
	collectorProtocolEnv = "TEST_COLLECTOR_SPEAKS"
	collectorAddressEnv  = "TEST_COLLECTOR_ADDRESS"
	collectorBehaviorEnv = "TEST_COLLECTOR_DOES"
)

// How a collector behaves.
const (
	behaviorAccept       = "takes spans"
	behaviorSlow         = "takes 200 ms for each batch"
	behaviorReject       = "refuses what comes"      // 503, or UNAVAILABLE
	behaviorExhausted    = "has no room"             // RESOURCE_EXHAUSTED
	behaviorUnresponsive = "reads and never answers" //
	readyLine            = "ready"                   // its first line of output
	rejectionLine        = "refused"                 // a line for each batch that it refuses; a span's ids are in each other one
)

// TestMain runs the tests, or, told so by its environment, is a collector: one that can be killed.
func TestMain(m *testing.M) {
	if protocol := os.Getenv(collectorProtocolEnv); protocol != "" {
		if err := runCollector(protocol, os.Getenv(collectorAddressEnv), os.Getenv(collectorBehaviorEnv)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		select {} // until it is killed
	}
	os.Exit(m.Run())
}

func runCollector(protocol, address, behavior string) error {
	consume, err := consumer.NewTraces(func(_ context.Context, t ptrace.Traces) error {
		switch behavior {
		case behaviorReject:
			fmt.Println(rejectionLine)
			return errors.New("busy")
		case behaviorExhausted:
			fmt.Println(rejectionLine)
			return status.Error(codes.ResourceExhausted, "no room")
		case behaviorUnresponsive:
			select {}
		case behaviorSlow:
			time.Sleep(200 * time.Millisecond)
		}
		for _, r := range t.ResourceSpans().All() {
			for _, scope := range r.ScopeSpans().All() {
				for _, s := range scope.Spans().All() {
					fmt.Println(s.TraceID(), s.SpanID()) // before the answer: what was acknowledged was counted
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	f, config := otlpreceiver.NewFactory(), configMap{"protocols": configMap{protocol: configMap{"endpoint": address}}}
	if protocol == "zipkin" {
		f, config = zipkinreceiver.NewFactory(), configMap{"endpoint": address}
	}
	if _, err := startReceiver(f, config, consume, consumertest.NewNop()); err != nil {
		return err
	}
	fmt.Println(readyLine)
	return nil
}

// process is a place for collectors, one after the other, and the spans that they took.
type collectorProcess struct {
	protocol, address string

	kill func()

	mu         sync.Mutex
	spans      map[string]bool
	rejections int // of the collector that was started last
}

// start starts a collector and returns when it listens.
func (p *collectorProcess) start(t *testing.T, behavior string) {
	t.Helper()
	cmd := exec.Command(os.Args[0]) //nolint:gosec,noctx // ourselves; the test kills it
	cmd.Env = append(os.Environ(), collectorProtocolEnv+"="+p.protocol, collectorAddressEnv+"="+p.address,
		collectorBehaviorEnv+"="+behavior)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	testutil.NoError(t, err)
	testutil.NoError(t, cmd.Start())
	p.mu.Lock()
	p.rejections = 0
	p.mu.Unlock()
	listening, exited := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(exited)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			p.mu.Lock()
			switch line := lines.Text(); {
			case line == readyLine:
				close(listening)
			case line == rejectionLine:
				p.rejections++
			case strings.Contains(line, " "):
				p.spans[line] = true
			}
			p.mu.Unlock()
		}
	}()
	p.kill = sync.OnceFunc(func() {
		_ = cmd.Process.Kill() // it may have ended
		<-exited               // all that it has written was read
		_ = cmd.Wait()         // killed
	})
	t.Cleanup(p.kill)
	select {
	case <-listening:
	case <-exited:
		t.Fatalf("the collector for %s has ended", p.protocol)
	case <-time.After(time.Minute):
		t.Fatalf("the collector for %s does not start", p.protocol)
	}
}

// taken is the number of spans that came, each counted once.
func (p *collectorProcess) spanCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spans)
}

// refused is the number of batches that the collector has refused.
func (p *collectorProcess) rejectionCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rejections
}
