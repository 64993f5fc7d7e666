// Package kubectl talks to a cluster by the kubectl that its users have, with whatever that is configured with. So this program needs no client of its
// own for Kubernetes, and has no rights but theirs.
package kubectl

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Command is kubectl with the flags that choose a cluster, such as kubectl, --context, lab.
type Command []string

// Default is plain kubectl.
var Default = Command{"kubectl"}

// Line is a call as people type it.
func (c Command) Line(args ...string) string {
	var words []string
	for _, a := range c.with(args) {
		words = append(words, query.Quote(a))
	}
	return strings.Join(words, " ")
}

func (c Command) with(args []string) []string { return append(c[:len(c):len(c)], args...) }

// Run returns what a call prints. The error has what kubectl said.
func (c Command) Run(ctx context.Context, stdin string, args ...string) ([]byte, error) {
	all := c.with(args)
	cmd := exec.CommandContext(ctx, all[0], all[1:]...) //nolint:gosec // the user's own command
	var said bytes.Buffer
	cmd.Stderr, cmd.Stdin = &said, strings.NewReader(stdin)
	out, err := cmd.Output()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return nil, fmt.Errorf("%w: install kubectl, or set its path with --kubectl", err)
	case err != nil:
		return nil, c.failed(args, err, &said)
	}
	return out, nil
}

// Get reads objects into a list of them, which has a field items.
func (c Command) Get(ctx context.Context, list any, args ...string) error {
	b, err := c.Run(ctx, "", append([]string{"get", "-o", "json"}, args...)...)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, list)
}

// Forward connects a port of this machine to one of a pod, named by such as deployment/waypoint, until the context ends.
func (c Command) Forward(ctx context.Context, namespace, to string, port int) (address string, err error) {
	args := c.with([]string{"port-forward", "-n", namespace, "--address", "127.0.0.1", to, fmt.Sprintf(":%d", port)})
	cmd := exec.CommandContext(ctx, args[0], args[1:]...) //nolint:gosec // the user's own command
	var said bytes.Buffer
	cmd.Stderr = &said
	cmd.WaitDelay = time.Second
	out, err := cmd.StdoutPipe()
	if err != nil {
		return "", err
	}
	if err := cmd.Start(); err != nil {
		return "", err
	}
	lines := bufio.NewScanner(out)
	for lines.Scan() { // Forwarding from 127.0.0.1:40123 -> 15008
		if rest, ok := strings.CutPrefix(lines.Text(), "Forwarding from "); ok {
			address, _, _ = strings.Cut(rest, " ")
			go func() {
				for lines.Scan() { // it says so for each connection
				}
				_ = cmd.Wait() // it ends with the context
			}()
			return address, nil
		}
	}
	err = cmd.Wait()
	return "", c.failed(args[len(c):], err, &said)
}

// failed is what kubectl said. Its exit code is not ours, so the error does not have it.
func (c Command) failed(args []string, err error, said *bytes.Buffer) error {
	text := strings.TrimSpace(said.String())
	if text == "" {
		text = err.Error()
	}
	return fmt.Errorf("%s: %s", c.Line(args...), text)
}
