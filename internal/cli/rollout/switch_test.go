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

	"github.com/gowaypoint/gowaypoint/internal/cli/envoyfilter"
	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// annotatedWaypoint returns the result of twoWaypoints, in which the Gateway
// "waypoint" has the given annotations and its pod runs image.
func annotatedWaypoint(t *testing.T, annotations, image string, objects ...string) *Snapshot {
	t.Helper()
	const gateway = `{"name":"waypoint","namespace":"shop"`
	return twoWaypoints(t, objects, gateway, gateway+`,"annotations":{`+annotations+`}`,
		`"waypoint","containers":[{"name":"a"`, `"waypoint","containers":[{"name":"a","image":"`+image+`"`)
}

const (
	requestsOurs   = `"sidecar.istio.io/proxyImage":"a/ours"`
	requestsMirror = `"sidecar.istio.io/proxyImage":"a/mirror"`
)

func TestSwitchTarget(t *testing.T) {
	const class = `"gatewayClassName":"istio-waypoint"`
	for _, c := range []struct {
		name  string
		edits []string
		want  string
	}{
		{"", nil, "waypoint<nil>"},
		{"second", nil, "second<nil>"},
		{"typo", nil, "waypoint typo not found in namespace shop; existing waypoints: waypoint, second"},
		{"second", []string{class, `"gatewayClassName":"istio"`}, "cannot switch Gateway shop/second: its class is istio,"},
		{"second", []string{class, class + `,"addresses":[{"type":"Hostname"}]`}, "waypoint shop/second: istiod does not manage"},
		{
			"shared", []string{`"waypoint","ns":""`, `"shared","istio.io/use-waypoint-namespace":"infra"`},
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
		if len(e.Fixes) != len(e.Unsafe) {
			t.Errorf("%s: got the fixes %q, want one for each of %q", c.name, e.Fixes, e.Unsafe)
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
	name       string
	podStatus  string // of the new pod; the default is readyStatus
	stillEnvoy bool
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
		if image == "a/ours" && c.podStatus != "" {
			return newTestWorkload(t, image, "a/envoy", readyStatus, image, c.podStatus), ctx.Err()
		}
		return newTestWorkload(t, image, image, readyStatus), ctx.Err()
	}
	r.status = func(context.Context, bool) (*StatusReport, error) {
		p := &proxyStatus{pod: "pod-" + image, ready: true, version: "1", isEnvoy: image == "a/envoy" || c.stillEnvoy}
		report := &StatusReport{proxies: []*proxyStatus{p}}
		if text := map[string]string{"a/envoy": c.oldCheck, "a/ours": c.newCheck}[image]; text != "" {
			report.addCheck("configuration", Failed, p.pod+": "+text, "hint")
		}
		return report, nil
	}
	r.sample = func(ctx context.Context, envoy bool) (sample, error) {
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
	return verdict, image
}

func TestSwitchRun(t *testing.T) {
	down := errors.New("down")
	failing := []routeTraffic{{service: "cart", failed: 100, cause: failures.TLSName}}
	outputs := golden.NewCases(t, "")
	for _, c := range []switchScenario{
		{name: "success", want: "verified: waypoint shop/waypoint runs gowaypoint in 1 of 1 pods, and served 100 "},
		{name: "no watch", noWatch: true, after: failing, want: "partly verified"},
		{name: "no counters", sampleErr: down, want: "partly verified"},
		{name: "bad image", podStatus: imagePullBackOffStatus, want: "error: waypoint shop/waypoint is not ready", restored: true},
		{name: "image of Envoy", stillEnvoy: true, force: true, want: "error: pod pod-a/ours does not run gowaypoint", restored: true},
		{name: "new failed check", newCheck: "rejected", want: "error: pod-a/ours: rejected", restored: true},
		{name: "the same with force", newCheck: "rejected", force: true, want: "partly verified"},
		{name: "old failed check", oldCheck: "rejected", newCheck: "rejected", want: "partly verified"},
		{name: "failing requests", after: failing, force: true, want: "error: requests fail with tls_name", restored: true},
		{name: "denied requests", after: []routeTraffic{{service: "cart", denied: 100}}, want: "error: 100 requests", restored: true},
		{name: "interrupt before the change", interruptAfter: time.Second, want: "error: interrupted; nothing was changed"},
		{name: "interrupt during the rollout", podStatus: creatingStatus, interruptAfter: time.Minute, want: "error: interrupted", restored: true},
		{name: "interrupt during the watch", interruptAfter: 4 * time.Second, want: "error: interrupted", restored: true},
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
			if strings.HasSuffix(got, "The previous image was restored: a/envoy") != c.restored {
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
		if got, _ := c.run(t); !strings.HasSuffix(got, want) {
			t.Errorf("restore that fails: got %q, want suffix %q", got, want)
		}
	})
}

func TestTrafficRegression(t *testing.T) {
	const unreachable, onEnvoy = failures.EndpointUnreachable, failures.Unknown
	type routes = []routeTraffic
	healthy := routes{{service: "cart", ok: 100}}
	for _, c := range []struct {
		name          string
		before, after routes
		draining      bool
		want          string
	}{
		{name: "healthy", before: healthy, after: healthy, want: "verified"},
		{name: "less traffic", before: healthy, after: routes{{service: "cart", ok: 5}}, want: "verified"},
		{name: "no traffic", before: healthy, want: "no request or connection succeeded"},
		{
			name:   "a Service falls idle",
			before: routes{{service: "cart", ok: 9}, {service: "web", ok: 1}},
			after:  healthy,
			want:   "none succeeded to web",
		},
		{name: "denials that Envoy does not count", before: healthy, after: routes{{service: "cart", ok: 51, denied: 500}}, want: "verified"},
		{name: "denials instead of successes", before: healthy, after: routes{{service: "cart", ok: 50, denied: 10}}, want: "100 requests to cart"},
		{name: "too few denials", before: healthy, after: routes{{service: "cart", ok: 50, denied: 9}}, want: "verified"},
		{name: "too few successes", before: routes{{service: "cart", ok: 10}}, after: routes{{service: "cart", ok: 1, denied: 50}}, want: "verified"},
		{
			name:     "old pods still have the traffic",
			before:   healthy,
			after:    routes{{service: "cart", ok: 1, denied: 50}},
			draining: true,
			want:     "verified",
		},
		{
			name:   "light traffic stops working",
			before: routes{{service: "cart", ok: 3}},
			after:  routes{{service: "cart", failed: 3, cause: failures.TokenRefused}},
			want:   "3 requests to cart.shop.svc.cluster.local succeeded before the change, but only 0 after it, while 3 failed or were denied (token_refused",
		},
		{name: "a route's Service denies", before: healthy, after: routes{{service: "api", denied: 100}}, want: "100 requests to all Services"},
		{
			name:   "application errors as before",
			before: routes{{service: "cart", ok: 50, failed: 50, cause: onEnvoy}},
			after:  routes{{service: "cart", ok: 20, failed: 55, cause: failures.EndpointError}},
			want:   "55 failed, with no sign",
		},
		{
			name:     "new connection failures",
			before:   healthy,
			after:    routes{{service: "cart", ok: 80, failed: 20, cause: unreachable}},
			draining: true,
			want:     "requests fail with endpoint_unreachable",
		},
		{
			name:   "connection failures as on Envoy",
			before: routes{{service: "cart", ok: 80, failed: 20, cause: onEnvoy}},
			after:  routes{{service: "cart", ok: 70, failed: 30, cause: unreachable}},
			want:   "30 failed, with no sign",
		},
		{
			name:   "more connection failures",
			before: routes{{service: "cart", ok: 95, failed: 5, cause: unreachable}},
			after:  routes{{service: "cart", ok: 60, failed: 40, cause: unreachable}},
			want:   "requests fail with",
		},
		{
			name:   "a host that never worked",
			before: routes{{service: "partner"}},
			after:  routes{{service: "partner", failed: 10, cause: failures.NameNotFound}},
			want:   "no request or connection succeeded in 1s (name_not_found",
		},
		{
			name:   "the same with little traffic",
			before: routes{{service: "partner"}},
			after:  routes{{service: "partner", failed: 9, cause: failures.NameNotFound}},
			want:   "requests fail with",
		},
		{name: "the same without a baseline", after: routes{{service: "partner", failed: 10, cause: failures.NameNotFound}}, want: "requests fail with"},
		{
			name:   "rejected configuration",
			before: routes{{service: "partner"}},
			after:  routes{{service: "partner", failed: 10, cause: failures.RefusedConfig}},
			want:   "requests fail with",
		},
	} {
		change := trafficChange{newSample(c.before), newSample(c.after)}
		got := "verified"
		if err := change.regression(!c.draining); err != nil {
			got = err.Error()
		} else if _, doubts := change.summarize(time.Second); len(doubts) > 0 {
			got = doubts[0]
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %q, want prefix %q", c.name, got, c.want)
		}
	}
	change := trafficChange{after: append(newSample(healthy), newSample(nil)...)}
	_, doubts := change.summarize(time.Second)
	expectLine(t, "an idle replica", doubts, "none succeeded in 1 of the pods")
}

func TestReadEnvoyCounters(t *testing.T) {
	const host = `{"stats":[{"name":"cx_connect_fail","value":"1"},{"name":"cx_total","value":"5"},` +
		`{"name":"rq_error","value":"2"},{"name":"rq_success","value":"7"},{"name":"rq_timeout"}]}`
	var top admin.TopResponse
	testutil.NoError(t, readEnvoyCounters(func(string) ([]byte, error) {
		return []byte(`{"cluster_statuses":[{"name":"inbound-vip|80|http/v1|cart","host_statuses":[` + host + `,` + host + `]},
{"name":"inbound-vip|90|tcp|db","host_statuses":[` + host + `]},{"name":"connect_originate","host_statuses":[` + host + `]},
{"name":"outbound|80||authz","host_statuses":[` + host + `]}]}`), nil
	}, &top))
	s := sample{{last: top}}
	for host, want := range map[string][2]uint64{"cart": {14, 4}, "db": {4, 1}, allServices: {18, 5}} {
		if ok, bad := s.outcomes(host); [2]uint64{ok, bad} != want {
			t.Errorf("outcomes(%q) = %d, %d, want %v", host, ok, bad, want)
		}
	}
	if got := s.share(&top.FailureCounts[1]); got != 0.2 {
		t.Errorf("the failing share of db is %v, want 0.2", got)
	}
}
