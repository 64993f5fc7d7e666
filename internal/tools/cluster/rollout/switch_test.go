package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// annotatedWaypoint returns the result of twoWaypoints, in which the Gateway
// "waypoint" has the given annotations and its pod runs image.
func annotatedWaypoint(t *testing.T, annotations, image string, objects ...string) *Snapshot {
	t.Helper()
	return twoWaypoints(t, objects, withAnnotations(firstGateway, annotations), withImage(image))
}

func withImage(image string) edit {
	return withSpec("Pod/waypoint-0", "containers: [{name: a, image: '"+image+"'}]")
}

const (
	requestsOurs   = `"sidecar.istio.io/proxyImage":"a/ours"`
	requestsMirror = `"sidecar.istio.io/proxyImage":"a/mirror"`
)

func TestSwitchTarget(t *testing.T) {
	for _, c := range []struct {
		name  string
		edits []edit
		want  string
	}{
		{"", nil, "waypoint<nil>"},
		{"second", nil, "second<nil>"},
		{"", []edit{{firstGateway, "metadata: {name: front}"}, withWaypoint(shopNamespace, "second")}, "second<nil>"},
		{"", []edit{withWaypoint(shopNamespace, "second")}, "waypoint<nil>"},
		{"", []edit{{firstGateway, "metadata: {name: front}"}}, "namespace shop has no default waypoint"},
		{"second", []edit{withSpec(secondGateway, "gatewayClassName: istio-east-west")}, "cannot switch Gateway shop/second, because an east-west"},
		{"typo", nil, "waypoint typo not found in namespace shop; existing waypoints: waypoint, second"},
		{"second", []edit{withSpec(secondGateway, "gatewayClassName: istio")}, "cannot switch Gateway shop/second: its class is istio,"},
		{"second", []edit{withSpec(secondGateway, "addresses: [{type: Hostname}]")}, "waypoint shop/second: istiod does not manage"},
		{
			"shared", []edit{withLabels(shopNamespace, "istio.io/use-waypoint: shared, istio.io/use-waypoint-namespace: infra")},
			"namespace shop uses the shared waypoint infra/shared",
		},
	} {
		name, err := twoWaypoints(t, nil, c.edits...).SwitchTarget(c.name)
		if got := name + fmt.Sprint(err); !strings.HasPrefix(got, c.want) {
			t.Errorf("SwitchTarget(%q) with %q = %s, want %s", c.name, c.edits, got, c.want)
		}
	}
}

func TestSwitchSteps(t *testing.T) {
	const image, saved = "sidecar.istio.io/proxyImage", "gowaypoint.io/envoy-image"
	for _, c := range []struct {
		name, annotations, running string
		runsEnvoy                  bool
		to                         string // empty for a revert
		want, undo                 string
	}{
		{"from the default", "", "a/envoy", true, "a/ours", image + "=a/ours", image + "-"},
		{
			"from a mirror", requestsMirror, "a/mirror", true, "a/ours",
			saved + "=a/mirror " + image + "=a/ours", saved + "- " + image + "=a/mirror",
		},
		{"after a failed attempt", requestsOurs, "a/envoy", true, "a/new", image + "=a/new", image + "=a/ours"},
		{"upgrade", requestsOurs, "a/ours", false, "a/new", image + "=a/new", image + "=a/ours"},
		{"same image", requestsOurs, "a/ours", false, "a/ours", "", ""},
		{"revert", requestsOurs, "a/ours", false, "", image + "-", image + "=a/ours"},
		{
			"revert to a mirror", requestsOurs + `,"` + saved + `":"a/mirror"`, "a/ours", false, "",
			saved + "- " + image + "=a/mirror", saved + "=a/mirror " + image + "=a/ours",
		},
		{"revert of a mirror", requestsMirror, "a/mirror", true, "", "", ""},
		{"revert of a failed attempt", requestsOurs, "a/envoy", true, "", image + "-", image + "=a/ours"},
	} {
		sn := annotatedWaypoint(t, c.annotations, c.running)
		s := sn.PlanRevert("waypoint", c.runsEnvoy)
		if c.to != "" {
			s = sn.PlanSwitch("waypoint", c.to, c.runsEnvoy)
		}
		const prefix = "annotate gateway.gateway.networking.k8s.io waypoint -n shop --overwrite "
		if got := strings.TrimPrefix(mutatingCommands(s.Steps), prefix); got != c.want {
			t.Errorf("%s: steps = %q, want %q", c.name, got, c.want)
		}
		if got := strings.TrimPrefix(mutatingCommands(s.undo), prefix); got != c.undo {
			t.Errorf("%s: undo = %q, want %q", c.name, got, c.undo)
		}
	}
}

func TestRevertChecksWhatEnvoyCannotRun(t *testing.T) {
	plugin := func(kind, name, fields string) string {
		return `{"kind":"WasmPlugin","metadata":{"name":"p","namespace":"shop"},"spec":{"targetRefs":[{"kind":"` + kind +
			`","name":"` + name + `"}],` + fields + `}}`
	}
	const goFilter = `"url":"oci://gowaypoint.invalid/ratelimit"`
	setting := func(name string) string {
		return `,"proxy.istio.io/config":"proxyMetadata: {` + name + `}"`
	}
	outputs := golden.NewCases(t, "")
	for _, c := range []struct{ name, annotation, object, proxyVersion, want string }{
		{name: "nothing"},
		{name: "Wasm module", object: plugin("Service", "cart", `"url":"oci://a/b"`)},
		{name: "Go filter of another waypoint", object: plugin("Gateway", "second", goFilter)},
		{name: "Go filter of another Service", object: plugin("Service", "web", goFilter)},
		{name: "Go filter of the Gateway", object: plugin("Gateway", "waypoint", goFilter), want: "requests would fail"},
		{
			name:   "Go filter that fails open",
			object: plugin("Service", "cart", goFilter+`,"failStrategy":"FAIL_OPEN"`),
			want:   "WasmPlugin shop/p, so requests would skip it",
		},
		{name: "trusted gateways", annotation: setting("GOWAYPOINT_TRUSTED_GATEWAYS: none"), want: "x-forwarded-for"},
		{name: "escaped slashes", annotation: setting("GOWAYPOINT_KEEP_ESCAPED_SLASHES: shop/cart")},
		{name: "patch for both versions", proxyVersion: "^1"},
		{name: "patch for neither version", proxyVersion: "^2"},
		{name: "patch for gowaypoint's version", proxyVersion: "^1.32", want: "would stop applying a patch"},
		{name: "the same with a pin", proxyVersion: "^1.32", annotation: setting("ISTIO_META_ISTIO_VERSION: 1.32.0")},
	} {
		sn := annotatedWaypoint(t, requestsOurs+c.annotation, "a/ours", c.object)
		sn.istio.Version = "1.27.9"
		k := kubectltest.Fake(t, map[string]string{
			"-n istio-system": `{"items":[]}`,
			"-n shop": `{"items":[{"metadata":{"name":"f","namespace":"shop"},"spec":{"targetRefs":[{"kind":"Gateway",` +
				`"name":"waypoint"}],"configPatches":[{"match":{"proxy":{"proxyVersion":"` + c.proxyVersion + `"}}}]}}]}`,
		})
		sn.readEnvoyFilters = func() (envoyfilter.Set, error) { return envoyfilter.Read(t.Context(), k, &sn.istio, "shop") }
		e := sn.PlanRevert("waypoint", false).Effects
		outputs.Add(c.name, formatEffects(&e))
		expectLine(t, c.name+": unsafe", e.Unsafe, c.want)
		expectLine(t, c.name+": not checked", e.NotChecked, "")
		if len(e.Fixes) < len(e.Unsafe) || (len(e.Unsafe) == 0 && len(e.Fixes) > 0) {
			t.Errorf("%s: got the fixes %q, want some for each of %q", c.name, e.Fixes, e.Unsafe)
		}
	}
}

// expectLine checks that one of lines contains want, or that there are no lines
// if want is empty.
func expectLine(t *testing.T, what string, lines []string, want string) {
	t.Helper()
	if (len(lines) == 0) != (want == "") || !strings.Contains(strings.Join(lines, "\n"), want) {
		t.Errorf("%s: got %q, want %q", what, lines, want)
	}
}

// A switchScenario describes how a cluster reacts to a switch from the image
// a/envoy to a/ours.
type switchScenario struct {
	name        string
	podStatus   string // of the new pod; the default is readyStatus
	stillEnvoy  bool
	rewrittenTo string // the image that a webhook gives the Deployment
	// oldCheck and newCheck are failed checks of the configuration.
	oldCheck, newCheck string
	after              []routeTraffic
	sampleErr          error
	editErrs           []error // by call
	interruptAfter     time.Duration
	force, noWatch     bool

	want     string
	restored bool
}

func (c *switchScenario) run(t *testing.T) (result, image string) {
	ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(c.interruptAfter, time.Hour))
	defer cancel()
	image = "a/envoy"
	r := &switchRun{
		Switch:        annotatedWaypoint(t, "", image).PlanSwitch("waypoint", "a/ours", true),
		SwitchOptions: SwitchOptions{Watch: DefaultVerifyTime, Force: c.force, Log: io.Discard},
		kubectl:       kubectl.DefaultCommand,
	}
	r.traffic = r.newWatch(r.Log)
	if c.noWatch {
		r.Watch = 0
	}
	r.edit = func(ctx context.Context, steps []KubectlStep) error {
		err := ctx.Err()
		if len(c.editErrs) > 0 {
			err = c.editErrs[0]
			c.editErrs = c.editErrs[1:]
		}
		if err == nil {
			image = cmp.Or(stringAt(steps[0].patch.mergePatch, "metadata", "annotations", proxyImageAnnotation), "a/envoy")
		}
		return err
	}
	r.workload = func(ctx context.Context) (*waypointWorkload, error) {
		if image == "a/envoy" {
			return newTestWorkload(t, image, image, readyStatus), ctx.Err()
		}
		deployed := cmp.Or(c.rewrittenTo, image)
		w := newTestWorkload(t, deployed, deployed, readyStatus)
		if c.podStatus != "" {
			w = newTestWorkload(t, image, "a/envoy", readyStatus, image, c.podStatus)
		}
		w.pods[len(w.pods)-1].Metadata.Name = "new"
		w.deployment.Metadata.Generation = 1
		w.deployment.Status.ObservedGeneration = 1
		return w, ctx.Err()
	}
	r.status = func(context.Context, bool) (*StatusReport, error) {
		p := &proxyStatus{pod: "pod-" + image, ready: true, version: "1", isEnvoy: image == "a/envoy" || c.stillEnvoy}
		report := &StatusReport{proxies: []*proxyStatus{p}}
		if text := map[string]string{"a/envoy": c.oldCheck, "a/ours": c.newCheck}[image]; text != "" {
			report.addCheck("configuration", Failed, p.pod+": "+text, "hint")
		}
		return report, nil
	}
	r.sample = func(ctx context.Context, envoy bool) (trafficdiff.Sample, error) {
		if err := sleep(ctx, r.Watch); err != nil {
			return nil, err
		}
		if envoy != (image == "a/envoy") {
			t.Errorf("%s: sampled image %s with envoy = %v", c.name, image, envoy)
		}
		if envoy || c.after == nil {
			return newSample([]routeTraffic{{service: "cart", ok: 100}}), c.sampleErr
		}
		return newSample(c.after), nil
	}
	verdict, err := r.run(ctx)
	if err != nil {
		return "error: " + err.Error(), image
	}
	return verdict.String(), image
}

func TestSwitchRun(t *testing.T) {
	down := errors.New("down")
	failing := []routeTraffic{{service: "cart", failed: 100, cause: failures.RefusedConfig}}
	outputs := golden.NewCases(t, "")
	for _, c := range []switchScenario{
		{name: "success", want: "verified: waypoint shop/waypoint runs gowaypoint in 1 of 1 pods"},
		{name: "rewritten image", rewrittenTo: "mirror/other@sha256:0", want: "verified"},
		{name: "first pod of a rollout that never ends", podStatus: readyStatus, after: failing, want: "error: requests fail", restored: true},
		{name: "no watch", noWatch: true, after: failing, want: "partly verified"},
		{name: "no counters", sampleErr: down, want: "partly verified"},
		{name: "bad image", podStatus: imagePullBackOffStatus, want: "error: waypoint shop/waypoint is not ready", restored: true},
		{name: "image of Envoy", stillEnvoy: true, force: true, want: "error: pod pod-a/ours does not run gowaypoint", restored: true},
		{name: "new failed check", newCheck: "rejected", want: "error: pod-a/ours: rejected", restored: true},
		{name: "the same with force", newCheck: "rejected", force: true, want: "partly verified"},
		{name: "old failed check", oldCheck: "rejected", newCheck: "rejected", want: "partly verified"},
		{name: "failing requests", after: failing, force: true, want: "error: requests fail with refused_config", restored: true},
		{name: "denied requests", after: []routeTraffic{{service: "cart", denied: 100}}, want: "error: " + cartHost + ": 0.0% of 200 unsuccessful before, 100.0% of 100 after", restored: true},
		{name: "interrupt before the change", interruptAfter: time.Second, want: "error: interrupted; nothing was changed"},
		{name: "interrupt during the rollout", podStatus: creatingStatus, interruptAfter: time.Minute, want: "error: interrupted", restored: true},
		{name: "interrupt during the watch", interruptAfter: 7 * time.Second, want: "error: interrupted", restored: true},
		{name: "no permission", editErrs: []error{&kubectl.ForbiddenError{}}, want: "error: missing permission"},
		{name: "edit with an unknown outcome", editErrs: []error{down}, want: "error: down", restored: true},
		{name: "restore that succeeds late", after: failing, editErrs: []error{nil, down, down}, want: "error: ", restored: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			got, image := c.run(t)
			outputs.Add(c.name, got+"\n")
			if !strings.HasPrefix(got, c.want) {
				t.Errorf("%s: got %q, want prefix %q", c.name, got, c.want)
			}
			if strings.Contains(got, "The previous image was restored: a/envoy") != c.restored {
				t.Errorf("%s: got %q, want restored = %v", c.name, got, c.restored)
			}
			if (image == "a/envoy") != strings.HasPrefix(got, "error") {
				t.Errorf("%s: the image is %s after %q", c.name, image, got)
			}
		})
	}
	synctest.Test(t, func(t *testing.T) {
		c := switchScenario{after: failing, editErrs: []error{nil, down, down, down}}
		const want = "run: kubectl annotate gateway.gateway.networking.k8s.io waypoint -n shop --overwrite sidecar.istio.io/proxyImage-"
		if got, _ := c.run(t); !strings.Contains(got, want+"\n") {
			t.Errorf("restore that fails: got %q, want the line %q", got, want)
		}
	})
}
