// Package kubectl accesses a cluster by running the user's kubectl. The binary
// therefore needs no Kubernetes client, and has only the user's permissions.
package kubectl

import (
	"bytes"
	"cmp"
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

// A Command is the kubectl executable followed by the flags that select a
// cluster, such as {"kubectl", "--context", "lab"}.
type Command []string

// DefaultCommand runs kubectl with no extra flags.
var DefaultCommand = Command{"kubectl"}

// CommandLine returns the kubectl invocation with args as a shell-quoted
// string.
func (c Command) CommandLine(args ...string) string {
	var words []string
	for _, a := range c.withArgs(args) {
		words = append(words, query.ShellQuote(a))
	}
	return strings.Join(words, " ")
}

func (c Command) withArgs(args []string) []string { return append(c[:len(c):len(c)], args...) }

// Run runs kubectl with args and the given standard input, and returns its
// standard output. The error includes kubectl's error message.
func (c Command) Run(ctx context.Context, stdin string, args ...string) ([]byte, error) {
	all := c.withArgs(args)
	cmd := exec.CommandContext(ctx, all[0], all[1:]...) // the user chooses this command
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.Stdin = strings.NewReader(stdin)
	// A credential plugin may keep the output open after kubectl exits. A shorter
	// delay also fails successful calls, if the machine is too busy to read them.
	cmd.WaitDelay = 10 * time.Second
	out, err := cmd.Output()
	if err != nil {
		return nil, c.commandError(args, err, &stderr)
	}
	return out, nil
}

// Get runs "kubectl get -o json" with args and decodes the output into list,
// which is typically a struct with an Items field.
func (c Command) Get(ctx context.Context, list any, args ...string) error {
	b, err := c.Run(ctx, "", append([]string{"get", "-o", "json"}, args...)...)
	if err != nil {
		return err
	}
	if json.Unmarshal(b, list) != nil {
		return fmt.Errorf("%s did not print the expected JSON: %.60q", c.CommandLine("get"), b)
	}
	return nil
}

// A ForbiddenError reports that the API server denied a request for lack of a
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

// logLinePattern matches a line of kubectl's internal log, which repeats the
// final message once for each attempt.
var logLinePattern = regexp.MustCompile(`(?m)^[EWI]\d{4} \d\d:.*$`)

// commandError returns the error for a failed kubectl invocation. It does not
// wrap an exit error, because kubectl's exit code must not become the exit code
// of this process.
func (c Command) commandError(args []string, err error, stderr *bytes.Buffer) error {
	if errors.Is(err, exec.ErrNotFound) {
		return fmt.Errorf("%w: install kubectl, or set its path with --kubectl", err)
	}
	text := cmp.Or(strings.TrimSpace(logLinePattern.ReplaceAllString(stderr.String(), "")),
		strings.TrimSpace(stderr.String()))
	if text == "" {
		text = fmt.Sprint(err)
	}
	text = c.CommandLine(args...) + ": " + text
	if m := forbiddenPattern.FindStringSubmatch(text); m != nil {
		return &ForbiddenError{Verb: m[1], Resource: m[2], Detail: text}
	}
	return errors.New(text)
}
