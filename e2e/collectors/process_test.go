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
	collectorSpeaks  = "TEST_COLLECTOR_SPEAKS"
	collectorAddress = "TEST_COLLECTOR_ADDRESS"
	collectorDoes    = "TEST_COLLECTOR_DOES"
)

// How a collector behaves.
const (
	takes     = "takes spans"
	isSlow    = "takes 200 ms for each batch"
	refuses   = "refuses what comes"      // 503, or UNAVAILABLE
	exhausted = "has no room"             // RESOURCE_EXHAUSTED
	isSilent  = "reads and never answers" //
	ready     = "ready"                   // its first line of output
	refusal   = "refused"                 // a line for each batch that it refuses; a span's ids are in each other one
)

// TestMain runs the tests, or, told so by its environment, is a collector: one that can be killed.
func TestMain(m *testing.M) {
	if speaks := os.Getenv(collectorSpeaks); speaks != "" {
		if err := beCollector(speaks, os.Getenv(collectorAddress), os.Getenv(collectorDoes)); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		select {} // until it is killed
	}
	os.Exit(m.Run())
}

func beCollector(speaks, address, does string) error {
	consume, err := consumer.NewTraces(func(_ context.Context, t ptrace.Traces) error {
		switch does {
		case refuses:
			fmt.Println(refusal)
			return errors.New("busy")
		case exhausted:
			fmt.Println(refusal)
			return status.Error(codes.ResourceExhausted, "no room")
		case isSilent:
			select {}
		case isSlow:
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
	f, config := otlpreceiver.NewFactory(), object{"protocols": object{speaks: object{"endpoint": address}}}
	if speaks == "zipkin" {
		f, config = zipkinreceiver.NewFactory(), object{"endpoint": address}
	}
	if _, err := startReceiver(f, config, consume, consumertest.NewNop()); err != nil {
		return err
	}
	fmt.Println(ready)
	return nil
}

// process is a place for collectors, one after the other, and the spans that they took.
type process struct {
	speaks, address string

	kill func()

	mu       sync.Mutex
	spans    map[string]bool
	refusals int // of the collector that was started last
}

// start starts a collector and returns when it listens.
func (p *process) start(t *testing.T, does string) {
	t.Helper()
	cmd := exec.Command(os.Args[0]) //nolint:gosec,noctx // ourselves; the test kills it
	cmd.Env = append(os.Environ(), collectorSpeaks+"="+p.speaks, collectorAddress+"="+p.address, collectorDoes+"="+does)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	testutil.NoError(t, err)
	testutil.NoError(t, cmd.Start())
	p.mu.Lock()
	p.refusals = 0
	p.mu.Unlock()
	listens, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			p.mu.Lock()
			switch line := lines.Text(); {
			case line == ready:
				close(listens)
			case line == refusal:
				p.refusals++
			case strings.Contains(line, " "):
				p.spans[line] = true
			}
			p.mu.Unlock()
		}
	}()
	p.kill = sync.OnceFunc(func() {
		_ = cmd.Process.Kill() // it may have ended
		<-ended                // all that it has written was read
		_ = cmd.Wait()         // killed
	})
	t.Cleanup(p.kill)
	select {
	case <-listens:
	case <-ended:
		t.Fatalf("the collector for %s has ended", p.speaks)
	case <-time.After(time.Minute):
		t.Fatalf("the collector for %s does not start", p.speaks)
	}
}

// taken is the number of spans that came, each counted once.
func (p *process) taken() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.spans)
}

// refused is the number of batches that the collector has refused.
func (p *process) refused() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.refusals
}
