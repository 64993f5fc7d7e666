package generated

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// A guide is the text of a page in docs/guides.
type guide string

func readGuide(t *testing.T, name string) guide {
	t.Helper()
	return guide(testutil.ReadFile(t, "../../../docs/guides/"+name+".md"))
}

// objects returns the objects with the given IDs from the guide's YAML blocks.
func (g guide) objects(t *testing.T, ids ...string) (m Mesh) {
	t.Helper()
	var all Mesh
	for _, block := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(string(g), -1) {
		all = append(all, parseObjects(t, block[1])...)
	}
	for _, id := range ids {
		if all.Find(id) == nil {
			t.Fatalf("the guide has no %s", id)
		}
		m = append(m, all.Find(id))
	}
	return m
}

// command returns the guide's first command that starts with prefix.
func (g guide) command(t *testing.T, prefix string) string {
	t.Helper()
	for line := range strings.Lines(string(g)) {
		if line = strings.TrimPrefix(line, "$ "); strings.HasPrefix(line, prefix) {
			return strings.TrimSpace(line)
		}
	}
	t.Fatalf("the guide has no command %q", prefix)
	return ""
}

// run runs the guide's "waypoint authz" command with the given name in the current
// directory. Flags in more override those of the guide. It returns the standard
// output, even if the command redirects it, and the exit code.
func (g guide) run(t *testing.T, name string, more ...string) (string, int) {
	t.Helper()
	command, file, isRedirected := strings.Cut(g.command(t, "waypoint authz "+name), " > ")
	out, code := runAuthz("", append(strings.Fields(command)[2:], more...)...)
	if isRedirected {
		testutil.WriteFile(t, file, out)
	}
	return out, code
}

func parseObjects(t *testing.T, text string) (m Mesh) {
	t.Helper()
	for document := range strings.SplitSeq(text, "---\n") {
		var o Object
		testutil.NoError(t, yaml.Unmarshal([]byte(document), &o))
		if o != nil {
			m = append(m, o)
		}
	}
	return m
}

// withAll returns m with the objects added or replaced.
func withAll(m Mesh, objects ...Object) Mesh {
	for _, o := range objects {
		m = m.With(o)
	}
	return m
}

func newDeployment(name, labels string) Object {
	_, account, _ := strings.Cut(name, "/")
	return NewObject("Deployment", name, "", fmt.Sprintf("selector: {matchLabels: {%s}}, template: {metadata: {labels: {%[1]s}}, "+
		"spec: {serviceAccountName: %s, containers: [{name: app, image: app}]}}", labels, account))
}

// newService returns a Service with an HTTP, a gRPC and a TCP port.
func newService(name, selector string) Object {
	return NewObject("Service", name, "", "selector: {"+selector+"}, ports: [{name: http, port: 80, targetPort: 8080}, "+
		"{name: grpc, port: 9090, targetPort: 9091}, {name: tcp, port: 5432}]")
}

func newWaypoint(traffic string) Object {
	return NewObject("Gateway", "shop/waypoint", "istio.io/waypoint-for: "+traffic,
		"gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]")
}

// These are the clients and destinations in [shop].
const (
	frontClient = "Deployment/web/front"
	// The strangers run in ambient mode, with a sidecar and outside the mesh.
	ambientStranger = "Deployment/other/ambient"
	sidecarStranger = "Deployment/other/sidecar"
	plainStranger   = "Deployment/other/plain"

	cartService   = "Service/shop/cart"
	secondService = "Service/shop/cart-v1"
	cartPod       = "Deployment/shop/cart"
)

var (
	strangers = []string{ambientStranger, sidecarStranger, plainStranger}
	waysIn    = []string{cartService, secondService, cartPod}
)

// shop returns the mesh in which the guides are followed. Namespace shop has the
// given labels and two Services for the same pods. An ingress Gateway in the given
// namespace has a route to cart.
func shop(labels, ingressNamespace string) Mesh {
	return Mesh{
		NewObject("Namespace", "istio-system", "", ""),
		NewObject("Namespace", "shop", labels, ""),
		NewObject("Namespace", "web", ambient, ""),
		NewObject("Namespace", "other", ambient, ""),
		newDeployment("shop/cart", "app: cart, version: v1"),
		newService("shop/cart", "app: cart"),
		newService("shop/cart-v1", "app: cart, version: v1"),
		newDeployment("web/front", "app: front"),
		newDeployment("other/ambient", "app: ambient"),
		newDeployment("other/sidecar", `app: sidecar, sidecar.istio.io/inject: "true"`),
		newDeployment("other/plain", "app: plain, istio.io/dataplane-mode: none"),
		NewObject("Gateway", ingressNamespace+"/ingress", "", edgeSpec),
		NewObject("HTTPRoute", "shop/ingress", "", "parentRefs: [{name: ingress, namespace: "+ingressNamespace+"}], "+
			"rules: [{backendRefs: [{name: cart, port: 80}]}]"),
	}
}

// get returns a GET request to the HTTP port of a Service or pod.
func get(client, target string) Request {
	r := Request{Client: client, Target: target, Port: 80, Method: http.MethodGet, Path: "/", Header: http.Header{}}
	r.Host = strings.Split(target, "/")[2] + ".shop.svc.cluster.local"
	if strings.HasPrefix(target, "Deployment/") {
		r.Port = 8080
	}
	return r
}

// calls returns an HTTP request, a gRPC call and a TCP connection from each client
// to each target.
func calls(clients []string, targets ...string) (all []Request) {
	for _, client := range clients {
		for _, target := range targets {
			grpc := get(client, target)
			grpc.GRPC = true
			grpc.Method = http.MethodPost
			grpc.Path = "/shop.Cart/Get"
			grpc.Port = map[int]int{80: 9090, 8080: 9091}[grpc.Port]
			all = append(all, get(client, target), grpc, Request{Client: client, Target: target, Port: 5432, TCP: true})
		}
	}
	return all
}

// scrapeOfCart is a request from a Prometheus outside the mesh to the metrics port
// of the guides' example.
func scrapeOfCart() Request {
	r := get(plainStranger, cartPod)
	r.Port = 9102
	r.Path = "/metrics"
	return r
}

// openWaypointWarning starts the warning of "waypoint status" about Services that
// the waypoint opens to every client.
const openWaypointWarning = "the waypoint enforces no ALLOW policy for "

// skippedOpenCheck matches the messages that take the place of that warning.
var skippedOpenCheck = regexp.MustCompile(
	`not checked: (policies|whether every client can reach|whether the waypoint has a policy)`)

// statusProblems returns the messages of the checks that "waypoint status -n shop"
// does not pass in m. There is no API server, so those about replicas are among them.
func statusProblems(t *testing.T, m Mesh) string {
	t.Helper()
	c := &Cluster{pods: map[string]*pod{}, addresses: map[string]netip.Addr{}}
	byNamespace := map[string][]Object{}
	directory := t.TempDir()
	for _, o := range c.deploy(m) {
		switch o.Kind() {
		case "Namespace":
			testutil.WriteFile(t, filepath.Join(directory, o.Name()+".namespace"), string(testutil.Must(json.Marshal(o))))
		case "Pod":
			o.Map("spec")["containers"] = []any{Object{"name": "app"}}
			o.Map("status")["phase"] = "Running"
		}
		byNamespace[o.Namespace()] = append(byNamespace[o.Namespace()], o)
	}
	for name, objects := range byNamespace {
		testutil.WriteFile(t, filepath.Join(directory, name+".list"), string(testutil.Must(json.Marshal(Object{"items": objects}))))
	}
	k := kubectltest.Script(t, `for last; do :; done
case "$*" in
*" --show-managed-fields -n $last") cat "`+directory+`/$last.list" ;;
*" namespace $last") cat "`+directory+`/$last.namespace" ;;
*) echo '{"items": [], "data": {"mesh": ""}}' ;;
esac`)
	report, err := rollout.Status(t.Context(), k, "shop", "")
	testutil.NoError(t, err)
	var text strings.Builder
	for _, check := range report.Checks {
		if check.Result != rollout.Passed {
			fmt.Fprintf(&text, "%s: %s\n", check.Result, check.Message)
		}
	}
	return text.String()
}

// expectOpen fails the test unless "waypoint status" warns that the waypoint opens
// exactly the given destinations, such as "Service shop/cart", to every client.
func expectOpen(t *testing.T, stage string, m Mesh, destinations ...string) {
	t.Helper()
	problems := statusProblems(t, m)
	// The warning is also absent if status could not look for it.
	if skippedOpenCheck.MatchString(problems) {
		t.Errorf("%s: status did not check for open destinations:\n%s", stage, problems)
	}
	_, got, _ := strings.Cut(problems, openWaypointWarning)
	got, _, _ = strings.Cut(got, ". ")
	if want := strings.Join(destinations, ", "); got != want {
		t.Errorf("%s: status warns about %q, want %q:\n%s", stage, got, want, problems)
	}
}

// expectCleanLint fails the test if "waypoint authz lint" has a warning or an error for
// m, or if the guide shows an annotation that avoids one.
func (g guide) expectCleanLint(t *testing.T, stage string, m Mesh) {
	t.Helper()
	if strings.Contains(string(g), lint.DisableAnnotation) {
		t.Errorf("%s: the guide disables a lint rule", stage)
	}
	if out, code := runAuthz(m.YAML(), "lint", "-"); code != 0 {
		t.Errorf("%s: lint exited with %d:\n%s", stage, code, out)
	}
}

// expect fails the test unless the requests in m have the given decisions. A
// request that fails for another reason than a policy counts as neither.
func expect(t *testing.T, stage string, m Mesh, allowed, denied []Request) {
	t.Helper()
	requests := slices.Concat(allowed, denied)
	for i, outcomes := range observe(t, m, requests) {
		want := Deny
		if i < len(allowed) {
			want = Allow
		}
		if len(outcomes) == 0 || slices.ContainsFunc(outcomes, func(o Outcome) bool { return o.Decision != want }) {
			r := requests[i]
			t.Errorf("%s: %s to %s:%d %s %s: got %v, want %s", stage, r.Client, r.Target, r.Port, r.Method, r.Path, outcomes, want)
		}
	}
}
