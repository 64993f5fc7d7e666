// Package kubectl accesses a cluster by running the user's kubectl. The binary
// therefore needs no Kubernetes client, and has only the user's permissions.
package kubectl

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Command is kubectl with the flags that choose a cluster, such as kubectl, --context, lab.
type Command []string

// Default is plain kubectl.
var Default = Command{"kubectl"}

// Line is a call as people type it.
func (c Command) CommandLine(args ...string) string {
	var words []string
	for _, a := range c.withArgs(args) {
		words = append(words, query.ShellQuote(a))
	}
	return strings.Join(words, " ")
}

func (c Command) withArgs(args []string) []string { return append(c[:len(c):len(c)], args...) }

// Run returns what a call prints. The error has what kubectl said.
func (c Command) Run(ctx context.Context, stdin string, args ...string) ([]byte, error) {
	all := c.withArgs(args)
	cmd := exec.CommandContext(ctx, all[0], all[1:]...) //nolint:gosec // the user's own command
	var stderr bytes.Buffer
	cmd.Stderr, cmd.Stdin = &stderr, strings.NewReader(stdin)
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err != nil {
		return nil, c.commandError(args, err, &stderr)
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

// ForbiddenError reports that the API server denied a request for lack of a
// permission.
type ForbiddenError struct {
	Verb, Resource string
	Detail         string // the kubectl command and its error message
}

func (e *ForbiddenError) Error() string {
	return fmt.Sprintf("missing permission to %s %s: %s", e.Verb, e.Resource, e.Detail)
}

// IsForbidden reports whether err is a [ForbiddenError].
func IsForbidden(err error) bool {
	var forbidden *ForbiddenError
	return errors.As(err, &forbidden)
}

var forbiddenPattern = regexp.MustCompile(`cannot (\w+) resource \\?"([^"\\]+)`)

// failed returns the error for a failed call. It does not wrap err, because
// kubectl's exit code must not become that of this process.
func (c Command) commandError(args []string, err error, stderr *bytes.Buffer) error {
	if errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("%w: install kubectl, or set its path with --kubectl", err)
	}
	text := strings.TrimSpace(stderr.String())
	if text == "" {
		text = fmt.Sprint(err)
	}
	text = c.CommandLine(args...) + ": " + text
	if m := forbiddenPattern.FindStringSubmatch(text); m != nil {
		return &ForbiddenError{Verb: m[1], Resource: m[2], Detail: text}
	}
	return errors.New(text)
}
