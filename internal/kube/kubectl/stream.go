package kubectl

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"time"
)

// maxStreamLineBytes limits a line of streamed output. A line may hold a whole
// Kubernetes object, and the API server accepts objects of up to 3 MiB.
const maxStreamLineBytes = 4 << 20

// Stream runs a long-lived kubectl command and passes each line of its output
// to the callback. It returns after the process has exited, and kills the
// process when ctx is canceled or a line exceeds 4 MiB. The error is never nil.
func (c Command) Stream(ctx context.Context, line func(string), args ...string) error {
	// Linux sends the parent-death signal when the thread that started the
	// child exits, so that thread must outlive the child.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	ctx, kill := context.WithCancel(ctx)
	defer kill()
	var stderr bytes.Buffer
	cmd := c.command(ctx, &stderr, args)
	cmd.WaitDelay = time.Second
	exitWithParent(cmd)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return c.commandError(args, err, &stderr)
	}
	// If kubectl is a wrapper script, its child may keep the pipe open.
	defer context.AfterFunc(ctx, func() { _ = out.Close() })()
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, maxStreamLineBytes)
	for lines.Scan() {
		line(lines.Text())
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		// Nothing reads the pipe any more, so the process would block forever.
		kill()
		_ = cmd.Wait()
		return fmt.Errorf("%s printed a line longer than %d MiB", c.CommandLine(args...), maxStreamLineBytes>>20)
	}
	if err = cmd.Wait(); err == nil {
		return fmt.Errorf("%s exited", c.CommandLine(args...))
	}
	return c.commandError(args, err, &stderr)
}

// A PortForward is a running kubectl port-forward.
type PortForward struct {
	// Address is the local loopback host:port that kubectl forwards.
	Address string

	cancel context.CancelFunc // nil if a cache owns the process
	done   chan struct{}
}

// Done returns a channel that is closed when kubectl has exited.
func (f *PortForward) Done() <-chan struct{} { return f.done }

// Close stops kubectl and waits for it to exit, unless [WithCache] shares it.
func (f *PortForward) Close() {
	if f.cancel != nil {
		f.cancel()
		<-f.done
	}
}

// forwardTimeout limits the time for a port-forward to start. Starting one
// hangs if the pod's node is unreachable.
const forwardTimeout = 20 * time.Second

// ForwardPort forwards a free loopback port to a port of target, such as
// pod/NAME or deployment/NAME, until the tunnel is closed or ctx is canceled.
func (c Command) ForwardPort(ctx context.Context, namespace, target string, port int) (*PortForward, error) {
	args := []string{"port-forward", "-n", namespace, "--address", "127.0.0.1", target, fmt.Sprintf(":%d", port)}
	cache := activeCache(ctx)
	if cache == nil {
		return c.forward(ctx, args)
	}

	shared, err := runOnce(cache, c.CommandLine(args...), func() (*PortForward, error) {
		f, err := c.forward(cache.lifetime, args)
		if err == nil {
			cache.forwards.Go(func() { <-f.done })
		}
		return f, err
	})
	if err != nil {
		return nil, err
	}
	select {
	case <-shared.done: // kubectl exits if one of its connections fails
		return c.forward(ctx, args)
	default:
		return &PortForward{Address: shared.Address, done: shared.done}, nil
	}
}

func (c Command) forward(ctx context.Context, args []string) (*PortForward, error) {
	ctx, cancel := context.WithCancel(ctx)
	f := &PortForward{cancel: cancel, done: make(chan struct{})}
	listening := make(chan string, 1)
	var err error
	go func() {
		defer close(f.done)
		defer cancel()
		// kubectl prints a line such as "Forwarding from 127.0.0.1:40123 ->
		// 15008".
		err = c.Stream(ctx, func(line string) {
			if rest, ok := strings.CutPrefix(line, "Forwarding from "); ok && len(listening) == 0 {
				address, _, _ := strings.Cut(rest, " ")
				listening <- address
			}
		}, args...)
	}()
	select {
	case f.Address = <-listening:
		return f, nil
	case <-f.done:
		return nil, err
	case <-time.After(forwardTimeout):
		f.Close()
		return nil, fmt.Errorf("%s: timed out after %v", c.CommandLine(args...), forwardTimeout)
	}
}
