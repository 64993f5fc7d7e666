package fake

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/gowaypoint/gowaypoint/e2e/internal/demorun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestFixturesInDemo sends the HTTP requests of each fixture to "waypoint
// demo". They must have the outcomes that they have with istiod, unless the demo
// says that it does not simulate one of the fixture's objects.
func TestFixturesInDemo(t *testing.T) {
	var fixtures, lines atomic.Int32
	files := testutil.Must(filepath.Glob("testdata/*.txt"))
	t.Run("fixture", func(t *testing.T) {
		for _, path := range files {
			t.Run(strings.TrimSuffix(filepath.Base(path), ".txt"), func(t *testing.T) {
				t.Parallel()
				if n := runInDemo(t, testutil.Must(readFixture(path))); n > 0 {
					fixtures.Add(1)
					lines.Add(n)
				}
			})
		}
	})
	t.Logf("compared %d lines of %d of the %d fixtures", lines.Load(), fixtures.Load(), len(files))
	if fixtures.Load() < 40 {
		t.Errorf("the demo ran %d fixtures, want at least 40", fixtures.Load())
	}
}

// runInDemo runs the requests that precede the first change of f, and returns
// the number of lines that it ran.
func runInDemo(t *testing.T, f *fixture) (lines int32) {
	t.Helper()
	var own string
	sections := f.sections
	if sections[0].name == "manifests" {
		own = (&Mesh{T: t}).expandPlaceholders(sections[0].text)
		sections = sections[1:]
	}
	if f.meshConfig != "" || len(sections) == 0 || sections[0].name != "requests" {
		return 0 // the demo has no MeshConfig
	}
	text, pods, backends := manifestsForDemo(t, own)
	warnings, err := demorun.Check(text)
	if err != nil && !strings.Contains(err.Error(), "the demo ") {
		t.Fatalf("the demo rejects manifests that istiod accepts: %v", err)
	}
	// The base manifests have a GatewayClass, and a backend outside the mesh.
	warnings = slices.DeleteFunc(warnings, func(w string) bool {
		return strings.HasPrefix(w, "GatewayClass ") ||
			(!strings.Contains(w, "the demo ") && !strings.Contains(w, "skipped"))
	})
	if err != nil || len(warnings) > 0 {
		t.Logf("not compared: %v %q", err, warnings)
		return 0
	}
	if backends == nil || (strings.Contains(own, "gowaypoint.invalid/") && !strings.Contains(own, ".invalid/ratelimit")) {
		return 0 // it needs an application or a filter that only this package has
	}
	d := demorun.Start(t, text, backends)
	defer d.Stop()
	for _, r := range sections[0].requests {
		if !canSendToDemo(r) {
			continue
		}
		lines++
		if problem := checkInDemo(t, d, r, pods[cmp.Or(r.options["from"], "sleep")]); problem != "" {
			t.Errorf("%s:%d: unexpected result in the demo for %s\n%s", f.path, r.lineNumber, r.sourceText, problem)
		}
	}
	return lines
}

// manifestsForDemo returns the base manifests with own added, and the service
// account of each pod. It starts the pods' applications and returns them as the
// demo's backends, which are nil if one of them is not the echo server.
func manifestsForDemo(t *testing.T, own string) (text string, accounts, backends map[string]string) {
	t.Helper()
	objects := &manifestSet{}
	pods := map[string]*unstructured.Unstructured{}
	for _, text := range []string{baseManifests, own} {
		for _, o := range testutil.Must(objects.parse(text)) {
			if o.GetKind() == "Pod" {
				pods[strings.TrimSuffix(o.GetName()+"."+o.GetNamespace(), ".default")] = o
			}
		}
	}
	accounts = map[string]string{}
	backends = map[string]string{}
	supported := true
	for key, o := range pods {
		p := testutil.Must(toTyped[corev1.Pod](o))
		accounts[key] = p.Namespace + "/" + cmp.Or(p.Spec.ServiceAccountName, "default")
		if len(p.Spec.Containers) == 0 {
			// In the demo, every pod runs an application.
			isClient := strings.Contains(baseManifests, p.Status.PodIP) || !strings.Contains(own, "selector")
			supported = supported && isClient
			continue
		}
		supported = supported && p.Spec.NodeName == "" &&
			!slices.ContainsFunc(p.Spec.Containers, func(c corev1.Container) bool { return c.Image != "echo" })
		// The demo takes a backend for a Service, so each pod gets one.
		testutil.NoError(t, unstructured.SetNestedField(o.Object, p.Name, "metadata", "labels", "pod"))
		if p.Annotations["ambient.istio.io/redirection"] != "enabled" {
			testutil.NoError(t,
				unstructured.SetNestedField(o.Object, "none", "metadata", "labels", "istio.io/dataplane-mode"))
		}
		text += fmt.Sprintf("---\n{apiVersion: v1, kind: Service, spec: {selector: {pod: %s}}, "+
			"metadata: {name: pod-%[1]s, namespace: %s, "+
			"labels: {istio.io/use-waypoint: waypoint, istio.io/use-waypoint-namespace: default}}}\n",
			p.Name, p.Namespace)
		l := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
		t.Cleanup(func() { _ = l.Close() })
		go serveEcho(&Pod{Name: p.Name, Namespace: p.Namespace}, l)
		backends["pod-"+p.Name+"."+p.Namespace] = l.Addr().String()
	}
	if !supported {
		backends = nil
	}
	for _, key := range objects.orderedKeys {
		text += "---\n" + string(testutil.Must(objects.objects[key].MarshalJSON()))
	}
	return text, accounts, backends
}

// canSendToDemo reports whether r is an ordinary HTTP request to a Service.
func canSendToDemo(r *fixtureRequest) bool {
	for name := range r.options {
		if !slices.Contains([]string{"from", "host", "h2", "grpc", "body", "repeat", "new"}, name) {
			return false
		}
	}
	host, _, _ := strings.Cut(r.target, ":")
	return r.method != "TCP" && r.method != "WS" && r.method != "CONNECT" && !r.retryUntilExpectationsAreMet &&
		!strings.HasPrefix(host, "pod/") && net.ParseIP(host) == nil
}

// checkInDemo sends r as the given service account, and describes the first
// unexpected outcome. It ignores the outcomes that depend on time, connections
// or the access log.
func checkInDemo(t *testing.T, d *demorun.Demo, r *fixtureRequest, account string) string {
	t.Helper()
	for range r.repeatCount {
		got := sendToDemo(t, d, r, account)
		for _, e := range r.expectedOutcomes {
			name := strings.ToLower(e.propertyToCheck)
			checked := slices.Contains([]string{"status", "pod", "body", "length", "grpc"}, name) ||
				(strings.HasPrefix(name, "header ") && !strings.HasPrefix(name, "header x-conn-"))
			if checked && !e.matches(got[name]) {
				return fmt.Sprintf("%s is %.200q, want %q", name, got[name], e.wantValue)
			}
			if name == "pods" && !slices.Contains(strings.Split(e.wantValue, ","), got["pod"]) {
				return fmt.Sprintf("the pod is %q, want one of %s", got["pod"], e.wantValue)
			}
		}
	}
	return ""
}

func sendToDemo(t *testing.T, d *demorun.Demo, r *fixtureRequest, account string) map[string]string {
	t.Helper()
	service, _, _ := strings.Cut(r.target, ":")
	repeat, _ := strconv.Atoi(r.options["repeat"])
	request := testutil.Must(http.NewRequestWithContext(t.Context(), r.method,
		"http://"+cmp.Or(r.options["host"], service)+r.path,
		strings.NewReader(strings.Repeat(r.options["body"], max(repeat, 1)))))
	if path, _, _ := strings.Cut(r.path, "?"); !strings.HasPrefix(path, "//") {
		request.URL.Opaque = path // sends it verbatim
	}
	request.Header = http.Header{"X-Demo-As": {account}, "X-Demo-To": {r.target}}
	if !slices.Contains(r.headers, [2]string{"x-request-id", ""}) {
		request.Header.Set("X-Request-Id", fmt.Sprint("request-", requestIDCounter.Add(1)))
	}
	grpc := hasKey(r.options, "grpc")
	if grpc {
		request.Header.Set("Content-Type", "application/grpc")
		request.Header.Set("Te", "trailers")
	}
	for _, h := range r.headers {
		request.Header.Add(h[0], h[1])
	}
	response, err := d.Send(request, grpc || hasKey(r.options, "h2"))
	if err != nil {
		return map[string]string{"status": err.Error()}
	}
	defer func() { _ = response.Body.Close() }()
	body, _ := io.ReadAll(response.Body) // a fixture may expect a truncated body
	got := map[string]string{
		"status": strconv.Itoa(response.StatusCode), "body": string(body), "length": strconv.Itoa(len(body)),
		"pod":  response.Header.Get("X-Pod"),
		"grpc": response.Header.Get("Grpc-Status") + response.Trailer.Get("Grpc-Status"),
	}
	for name, values := range response.Header {
		got["header "+strings.ToLower(name)] = strings.Join(values, "\n")
	}
	return got
}
