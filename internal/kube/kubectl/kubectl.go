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
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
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

// WaypointCommandLine returns the shell command that runs "waypoint" with args
// on the cluster that c selects.
func (c Command) WaypointCommandLine(args ...string) string {
	for n := len(c) - 2; n > 0 && (c[n] == "--context" || c[n] == "--kubeconfig"); n -= 2 {
		args = slices.Concat(args, c[n:])
		c = c[:n]
	}
	if len(c) > 0 && !slices.Equal(c, DefaultCommand) {
		args = append(slices.Clip(args), "--kubectl", strings.Join(c, ","))
	}
	return Command{"waypoint"}.CommandLine(args...)
}

func (c Command) withArgs(args []string) []string { return append(c[:len(c):len(c)], args...) }

// command returns the process for args, with its standard error going to stderr.
func (c Command) command(ctx context.Context, stderr io.Writer, args []string) *exec.Cmd {
	all := c.withArgs(args)
	cmd := exec.CommandContext(ctx, all[0], all[1:]...) // the user chooses this command
	cmd.Stderr = stderr
	// The defaults of a kuberc file could make a command ask, or do something else.
	cmd.Env = append(os.Environ(), "KUBERC=off")
	// A credential plugin with "interactiveMode: Always" needs the terminal for each call.
	if info, err := os.Stdin.Stat(); err == nil && info.Mode()&os.ModeCharDevice != 0 {
		cmd.Stdin = os.Stdin
	}
	// A credential plugin may keep the output open after kubectl exits. A shorter
	// delay also fails successful calls, if the machine is too busy to read them.
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

// signalDelay is how long after kubectl this process may handle a signal that
// both received. It only delays the error if kubectl alone was killed.
const signalDelay = 2 * time.Second

// Run runs kubectl with args, and returns its standard output. The argument "-"
// stands for a file that holds input. The error includes kubectl's error message.
func (c Command) Run(ctx context.Context, input string, args ...string) ([]byte, error) {
	if cache := activeCache(ctx); cache != nil && args[0] == "get" {
		return runOnce(cache, c.CommandLine(args...), func() ([]byte, error) { return c.run(ctx, input, args) })
	}
	return c.run(ctx, input, args)
}

func (c Command) run(ctx context.Context, input string, args []string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := c.command(ctx, &stderr, args)
	if input != "" {
		cmd.Stdin = strings.NewReader(input)
	}
	out, err := cmd.Output()
	if cmd.ProcessState != nil && !cmd.ProcessState.Exited() {
		// Ctrl-C reaches kubectl too, and can end it before it cancels ctx. The
		// caller must see an interruption, not a failed command.
		select {
		case <-ctx.Done():
		case <-time.After(signalDelay):
		}
	}
	if i := slices.Index(args, "-"); err != nil && i >= 0 && needsTerminalPattern.Match(stderr.Bytes()) {
		return c.runWithFile(ctx, input, args, i)
	} else if err != nil {
		return nil, c.commandError(args, err, &stderr)
	}
	return out, nil
}

// needsTerminalPattern matches the error of a credential plugin that cannot run
// because standard input is in use. kubectl has then sent no request.
var needsTerminalPattern = regexp.MustCompile(`exec plugin cannot support interactive mode`)

// runWithFile is like [Command.Run], but puts a file with input in place of args[i].
func (c Command) runWithFile(ctx context.Context, input string, args []string, i int) ([]byte, error) {
	f, err := os.CreateTemp("", "waypoint-*.yaml")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(f.Name()) }()
	_, err = f.WriteString(input)
	if err := cmp.Or(err, f.Close()); err != nil {
		return nil, err
	}
	return c.Run(ctx, "", slices.Replace(slices.Clone(args), i, i+1, f.Name())...)
}

// LogIn runs the context's credential plugin, if there is one, and copies its
// prompts to stderr. Other calls hide those, and concurrent ones would each start
// a login. LogIn leaves any failure but the plugin's to those calls.
func (c Command) LogIn(ctx context.Context, stderr io.Writer) error {
	plugin, _ := c.Run(ctx, "", "config", "view", "--minify", "-o", "jsonpath={.users[0].user.exec.command}")
	if len(plugin) == 0 {
		return nil
	}
	var messages bytes.Buffer
	err := c.command(ctx, io.MultiWriter(stderr, &messages), []string{"get", "--raw", "/version"}).Run()
	if err != nil && strings.Contains(messages.String(), "getting credentials") {
		return fmt.Errorf("cannot log in to the cluster: the credential plugin %s failed", plugin)
	}
	return ctx.Err()
}

// ContextNamespace returns the namespace of the kubeconfig context, which may be
// empty. It returns an error if there is no context. It does not contact the
// cluster.
func (c Command) ContextNamespace(ctx context.Context) (string, error) {
	out, err := c.Run(ctx, "", "config", "view", "--minify", "-o", "jsonpath={.contexts[0].context.namespace}")
	return strings.TrimSpace(string(out)), err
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

// notJSONPattern matches kubectl's whole message for a server that does not
// respond with JSON, such as the demo on kubectl's default port.
var notJSONPattern = regexp.MustCompile(`^error: invalid character '.+' looking for beginning of value$`)

// proxyDenial is kubectl's whole message if the demo denies its request, or if an
// Istio gateway in front of the API server does.
const proxyDenial = "Error from server (Forbidden): RBAC: access denied"

const notKubernetes = "the response is not from a Kubernetes API server: select a cluster with --context or --kubeconfig " +
	"(without a context, kubectl connects to localhost:8080)"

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
	switch {
	case notJSONPattern.MatchString(text):
		text = notKubernetes
	case text == proxyDenial:
		// Behind a gateway, the denial itself is the cause.
		text += "; " + notKubernetes
	}
	text = c.CommandLine(args...) + ": " + text
	if m := forbiddenPattern.FindStringSubmatch(text); m != nil {
		return &ForbiddenError{Verb: m[1], Resource: m[2], Detail: text}
	}
	return errors.New(text)
}
