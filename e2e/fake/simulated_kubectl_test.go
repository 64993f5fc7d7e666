//go:build envoy

package fake

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/util/jsonpath"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// kubectlScript passes its arguments to a [simulatedKubectl]. A run of the commands
// calls kubectl a hundred times, so it must start faster than this test binary does.
const kubectlScript = `exec 3<>/dev/tcp/127.0.0.1/%d
printf '%%s\n' $# "$@" >&3
read -r result <&3
[ "$result" != ok ] || exec cat <&3
echo "$result" >&2
exit 1
`

// A simulatedKubectl reads objects and forwards ports, as kubectl would in a cluster
// that has those objects. Any other call fails the test.
type simulatedKubectl struct {
	t       *testing.T
	objects []*unstructured.Unstructured
	// addresses has the address for each port of the waypoint's pod.
	addresses map[string]string
}

// start serves the calls until the test ends. It returns the value for --kubectl.
func (k *simulatedKubectl) start() string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(k.t, err)
	k.t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go k.serve(c)
		}
	}()
	script := filepath.Join(k.t.TempDir(), "kubectl")
	testutil.WriteFile(k.t, script, fmt.Sprintf(kubectlScript, l.Addr().(*net.TCPAddr).Port))
	return "bash," + script
}

func (k *simulatedKubectl) serve(c net.Conn) {
	defer func() { _ = c.Close() }()
	lines := bufio.NewScanner(c)
	lines.Scan()
	count, _ := strconv.Atoi(lines.Text())
	var args []string
	for len(args) < count && lines.Scan() {
		args = append(args, lines.Text())
	}
	out, err := k.run(args)
	if err != nil {
		fmt.Fprintln(c, err)
		return
	}
	fmt.Fprint(c, "ok\n", out)
	if args[0] == "port-forward" {
		_, _ = io.Copy(io.Discard, c) // until the command is stopped
	}
}

// A kubectlQuery holds the flags that select and print objects.
type kubectlQuery struct {
	namespace, selector, output string
	allNamespaces               bool
}

func (k *simulatedKubectl) run(args []string) (string, error) {
	var q kubectlQuery
	flags := pflag.NewFlagSet("kubectl", pflag.ContinueOnError)
	flags.StringVarP(&q.namespace, "namespace", "n", "default", "")
	flags.StringVarP(&q.selector, "selector", "l", "", "")
	flags.StringVarP(&q.output, "output", "o", "", "")
	flags.BoolVarP(&q.allNamespaces, "all-namespaces", "A", false, "")
	flags.Bool("show-managed-fields", false, "")
	flags.Bool("minify", false, "")
	flags.String("address", "", "")
	if err := flags.Parse(args); err == nil {
		switch flags.Arg(0) {
		case "config": // the context has neither a namespace nor a credential plugin
			return "", nil
		case "get":
			return k.get(q, flags.Arg(1), flags.Arg(2))
		case "port-forward":
			port := strings.TrimPrefix(flags.Arg(2), ":")
			return fmt.Sprintf("Forwarding from %s -> %s\n", k.addresses[port], port), nil
		}
	}
	err := fmt.Errorf("the simulated kubectl does not support %q", args)
	k.t.Error(err)
	return "", err
}

// get prints the objects of the given resources, or only the one with that name.
func (k *simulatedKubectl) get(q kubectlQuery, resources, name string) (string, error) {
	selector, err := labels.Parse(q.selector)
	if err != nil {
		return "", err
	}
	items := []any{}
	for _, o := range k.objects {
		isRequested := slices.ContainsFunc(strings.Split(resources, ","), func(r string) bool { return isResourceOf(o, r) })
		isInScope := q.allNamespaces || o.GetNamespace() == "" || o.GetNamespace() == q.namespace
		hasName := name == "" || name == o.GetName()
		if isRequested && isInScope && hasName && selector.Matches(labels.Set(o.GetLabels())) {
			items = append(items, o.Object)
		}
	}
	var result any = map[string]any{"apiVersion": "v1", "kind": "List", "items": items}
	if name != "" {
		if len(items) == 0 {
			return "", fmt.Errorf("Error from server (NotFound): %s %q not found", resources, name) //nolint:staticcheck // as in kubectl
		}
		result = items[0]
	}
	template, isTemplate := strings.CutPrefix(q.output, "jsonpath=")
	if !isTemplate {
		text, err := json.Marshal(result)
		return string(text), err
	}
	printer := jsonpath.New("output").AllowMissingKeys(true)
	if err := printer.Parse(template); err != nil {
		return "", err
	}
	var out strings.Builder
	err = printer.Execute(&out, result)
	return out.String(), err
}

// isResourceOf reports whether resource, such as "pod" or "deployments.apps", names
// the kind of o.
func isResourceOf(o *unstructured.Unstructured, resource string) bool {
	name, group, hasGroup := strings.Cut(resource, ".")
	if hasGroup && group != o.GroupVersionKind().Group {
		return false
	}
	kind := strings.ToLower(o.GetKind())
	return name == kind || name == kind+"s" || name == strings.TrimSuffix(kind, "y")+"ies"
}
