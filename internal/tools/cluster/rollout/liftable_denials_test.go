package rollout

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// liftable returns the counters of a proxy that has denied one request from the account
// client to the Service service, which the settings would allow.
func liftable(client, service string, settings ...string) admin.TopResponse {
	return admin.TopResponse{LiftableDenials: []diagnosis.LiftableCount{{
		Service:  service + ".shop.svc.cluster.local",
		Client:   "spiffe://cluster.local/ns/edge/sa/" + client,
		Settings: strings.Join(settings, ","),
		Denials:  1,
		Reason:   "the reason",
	}}}
}

// A denialScenario is a switch under busy and healthy traffic, with a few denials.
type denialScenario struct {
	name string
	// These describe the old pods.
	runsEnvoy, isUnreadable bool
	listeners               string
	// The new pods have these counters once they have been watched for delay.
	next  admin.TopResponse
	delay time.Duration

	want string // a part of the result
}

func (c *denialScenario) run(t *testing.T) (result string, watched time.Duration) {
	r := newSwitchRun(t)
	r.traffic.Before = nil
	var switchedAt time.Time
	image := "a/envoy"
	r.edit = func(context.Context, []KubectlStep) error {
		if !switchedAt.IsZero() {
			image = "a/envoy"
			return nil
		}
		switchedAt = time.Now()
		image = "a/ours"
		return nil
	}
	r.workload = func(context.Context) (*waypointWorkload, error) {
		w := newTestWorkload(t, image, image, readyStatus)
		w.pods[0].Metadata.Name = image
		if !switchedAt.IsZero() {
			w.deployment.Metadata.Generation = 1
			w.deployment.Status.ObservedGeneration = 1
		}
		return w, nil
	}
	r.status = func(_ context.Context, fresh bool) (*StatusReport, error) {
		p := &proxyStatus{ready: true, version: "1", isEnvoy: c.runsEnvoy && !fresh}
		p.policies = &loadedPolicies{listeners: []byte(c.listeners)}
		return &StatusReport{proxies: []*proxyStatus{p}}, nil
	}
	r.sample = func(context.Context, bool) (trafficdiff.Sample, error) {
		time.Sleep(r.Watch)
		s := newSample([]routeTraffic{{service: "cart", ok: 1000, denied: 10}})
		switch {
		case switchedAt.IsZero() && c.isUnreadable:
			return nil, errNoPermission
		case !switchedAt.IsZero() && time.Since(switchedAt) >= c.delay:
			s[0].First = c.next // the denial happened between two samples
			s[0].Last = c.next
		}
		return s, nil
	}
	v, err := r.run(t.Context())
	if err != nil {
		return err.Error(), time.Since(switchedAt)
	}
	return v.String(), time.Since(switchedAt)
}

func TestSwitchUndoesDenialThatSettingWouldLift(t *testing.T) {
	const (
		gateways, slashes = proxysetting.TrustedGateways, proxysetting.KeepEscapedSlashes
		kept, undone      = "verified: waypoint shop/waypoint runs gowaypoint", "The previous image was restored"
	)
	fromNginx, toNPM := liftable("nginx", "cart", gateways), liftable("web", "npm", slashes)
	needsBoth := liftable("nginx", "npm", gateways, slashes)
	none := admin.TopResponse{LiftableDenials: []diagnosis.LiftableCount{}}
	for _, c := range []denialScenario{
		{
			name: "from Envoy", runsEnvoy: true, next: fromNginx,
			want: "a request from cluster.local/ns/edge/sa/nginx to " + cartHost +
				" was denied, which GOWAYPOINT_TRUSTED_GATEWAYS would allow: the reason\n",
		},
		{name: "advice", runsEnvoy: true, next: toNPM, want: "\nIf the denial is intended, run the command again with --verify 0"},
		{name: "both settings", runsEnvoy: true, next: needsBoth, want: "which " + gateways + " and " + slashes + " would allow"},
		{name: "Envoy cannot be read", runsEnvoy: true, isUnreadable: true, next: fromNginx, want: undone},
		{name: "other denials only", runsEnvoy: true, next: none, want: kept},
		{name: "an upgrade", next: needsBoth, want: kept},
	} {
		synctest.Test(t, func(t *testing.T) {
			got, _ := c.run(t)
			if !strings.Contains(got, c.want) || (c.want == kept && got != kept+" in 1 of 1 pods") {
				t.Errorf("%s: got %q, want %q", c.name, got, c.want)
			}
		})
	}
}

func TestSwitchWaitsForRareDenial(t *testing.T) {
	const (
		template = `{"name": "envoy.path.match.uri_template.uri_template_matcher"}`
		address  = `{"remote_ip": {"address_prefix": "203.0.113.0"}}`
	)
	rare := liftable("web", "npm", proxysetting.KeepEscapedSlashes)
	for _, c := range []denialScenario{
		{name: "one request in 20s", runsEnvoy: true, listeners: template, next: rare, delay: 20 * time.Second, want: "undone after 21s"},
		{name: "template", runsEnvoy: true, listeners: template, want: "kept after 24s"},
		{name: "remoteIpBlocks", runsEnvoy: true, listeners: address, want: "kept after 24s"},
		{name: "ipBlocks", runsEnvoy: true, listeners: `{"direct_remote_ip": {}}`, want: "kept after 3s"},
		{name: "an upgrade", listeners: template + address, next: rare, want: "kept after 3s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			result, watched := c.run(t)
			got := fmt.Sprint("undone after ", watched)
			if strings.HasPrefix(result, "verified") {
				got = fmt.Sprint("kept after ", watched)
			}
			if got != c.want {
				t.Errorf("%s: the switch was %s, want %s; its result is %q", c.name, got, c.want, result)
			}
		})
	}
}

func TestSwitchWithoutWatchActsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, start := newSwitchRun(t), time.Now()
		r.Watch = 0
		r.workload = func(context.Context) (*waypointWorkload, error) {
			return newTestWorkload(t, "a/envoy", "a/envoy", readyStatus), nil
		}
		r.status = func(context.Context, bool) (*StatusReport, error) { return &StatusReport{}, nil }
		r.sample = func(context.Context, bool) (trafficdiff.Sample, error) {
			t.Error("the switch took a sample")
			return nil, errNoPermission
		}
		if err := r.readOldState(t.Context()); err != nil || time.Since(start) != 0 {
			t.Errorf("reading the old state took %v and returned %v, want no delay and no error", time.Since(start), err)
		}
	})
}

// TestDenialMovesBackOnlyWhatLeftEnvoy runs each command, the steps that a denial for the
// given destination calls for, and the command again.
func TestDenialMovesBackOnlyWhatLeftEnvoy(t *testing.T) {
	const (
		restored = "The labels were restored"
		partly   = "The labels were restored, except for the traffic that did not come from Envoy"
		// direct is a second Service of the account cart.
		addDirect = "patch Service shop/direct {spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}"
		upgraded  = "annotate Gateway shop/waypoint " + proxyImageAnnotation + "=a/gowaypoint"
		forAll    = "label Gateway shop/waypoint istio.io/waypoint-for=all"
	)
	for _, c := range []struct {
		name, labeled, edit, command, denied string
		age                                  time.Duration
		outcome                              string // empty if the denial undoes nothing
		stay                                 string // the objects that still use the new waypoint
	}{
		{name: "from Envoy", labeled: "namespace", outcome: restored},
		{name: "from a labeled Envoy", labeled: "services", outcome: restored},
		{name: "to a canary", labeled: "namespace", command: "apply own cart 10", outcome: restored},
		{name: "from gowaypoint", labeled: "namespace", edit: upgraded, stay: "cart"},
		{name: "to a first waypoint", labeled: "nothing", stay: "cart"},
		{name: "for a Service that does not move", labeled: "namespace", denied: "web.shop.svc.cluster.local", stay: "cart"},
		{name: "before the move", labeled: "namespace", age: time.Hour, stay: "cart"},
		{name: "beside a first waypoint", labeled: "services", edit: addDirect, outcome: partly, stay: "direct"},
		{name: "at that first waypoint", labeled: "services", edit: addDirect, denied: "direct.shop.svc.cluster.local", stay: "cart direct"},
		{name: "beside the pods' first waypoint", labeled: "namespace", command: "apply own cart 100 all", outcome: partly, stay: "cart-0"},
		{name: "labeled, beside the pods' first waypoint", labeled: "services", command: "apply own cart 10 all", outcome: partly, stay: "cart-0"},
		{name: "at the pods' first waypoint", labeled: "namespace", command: "apply own cart 100 all", denied: "direct-http", stay: "cart cart-0"},
		{name: "for pods from Envoy", labeled: "namespace", edit: forAll, command: "apply own cart 100 all", denied: "direct-http", outcome: restored},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newShop(t, byHand, byHand, c.labeled)
			if c.edit != "" {
				r.write(byHand, "%s", c.edit)
			}
			command := cmp.Or(c.command, "apply own cart 100")
			m := r.sync().move(command)
			moved := r.usersOf("own")

			counters := liftable("web", "cart", proxysetting.KeepEscapedSlashes)
			counters.LiftableDenials[0].Service = cmp.Or(c.denied, cartHost)
			counters.TakenAt = counters.TakenAt.Add(c.age)
			w, outcome := waypointRef{"shop", "own"}, ""
			s := trafficdiff.Sample{{Last: counters}}
			if deniedSinceEnvoy(s, w, time.Now().Add(-time.Minute), m.leftEnvoy...) != nil {
				r.execute(commandPlan{steps: m.toEnvoy.undo})
				outcome = m.toEnvoy.outcome
			}

			if got := r.usersOf("own"); got != c.stay || outcome != c.outcome {
				t.Errorf("%q stay, with the outcome %q; want %q and %q", got, outcome, c.stay, c.outcome)
			}

			r.move(command)
			if got := r.usersOf("own"); got != moved {
				t.Errorf("after a repetition, %q use the waypoint, want %q", got, moved)
			}
		})
	}
}

// usersOf lists the objects of the account cart whose labels name the waypoint.
func (r *repository) usersOf(waypoint string) string {
	var names []string
	for _, key := range []string{"Service shop/cart", "Service shop/direct", "Pod shop/cart-0"} {
		if o := r.live.object(key); o != nil && o.isLabeledFor(waypointRef{"shop", waypoint}) {
			names = append(names, o.Metadata.Name)
		}
	}
	return strings.Join(names, " ")
}

// move runs a command for the waypoint own, and returns the traffic that it has moved.
func (r *repository) move(command string) movedTraffic {
	sn := (&scenario{t: r.t, objects: r.live, version: "1.31.0"}).snapshot("shop")
	p := planIn(sn, command)
	testutil.NoError(r.t, p.err)
	sn.readProxies = func([]replicas.Pod) []*proxyStatus {
		old := cmp.Or(sn.findGateway("waypoint"), sn.findGateway("own"))
		image := cmp.Or(old.Metadata.Annotations[proxyImageAnnotation], "istio/proxyv2")
		return []*proxyStatus{{ready: true, image: image}}
	}
	m := sn.findMovedTraffic(waypointRef{"shop", "own"}, p.steps)
	r.execute(p)
	return m
}

func TestDenialRestoresImageOfEnvoy(t *testing.T) {
	for _, c := range []struct{ old, next, want string }{
		{old: "-", next: "a/ours", want: ""},
		{old: "a/proxyv2", next: "a/ours", want: "a/proxyv2"},
		{old: "a/proxyv2:1", next: "a/proxyv2:2", want: "a/proxyv2:2"},
		{old: "a/ours", next: "a/next", want: "a/next"},
	} {
		r := newShop(t, byHand, byHand, "nothing")
		r.writeGateway(byHand, "own")
		r.sync().mustRun("apply own cart 100 - " + c.old)
		m := r.move("apply own cart 100 - " + c.next)
		r.execute(commandPlan{steps: m.toEnvoy.undo})

		image := r.live.object("Gateway shop/own").Metadata.Annotations[proxyImageAnnotation]
		if image != c.want || r.shareOf("cart", "own") != "100" {
			t.Errorf("from %s to %s: the waypoint runs %q for %s%% of cart, want %q for all of it",
				c.old, c.next, image, r.shareOf("cart", "own"), c.want)
		}
		if isWatched := slices.Contains(m.leftEnvoy, ""); isWatched != (c.want != c.next) {
			t.Errorf("from %s to %s: all of its traffic is watched = %v", c.old, c.next, isWatched)
		}
	}
}

func TestTrafficReturnsOnlyToReadyEnvoy(t *testing.T) {
	for _, c := range []struct {
		name    string
		proxies []*proxyStatus
		want    bool
	}{
		{"Envoy under another name", []*proxyStatus{{ready: true, image: "a/patched", version: "1", isEnvoy: true}}, true},
		{"gowaypoint under Envoy's name", []*proxyStatus{{ready: true, image: "a/proxyv2", version: "1"}}, false},
		{"Envoy cannot be queried", []*proxyStatus{{ready: true, image: "a/proxyv2"}}, true},
		{"gowaypoint cannot be queried", []*proxyStatus{{ready: true, image: "a/ours"}}, false},
		{"Envoy is not ready", []*proxyStatus{{image: "a/proxyv2", version: "1", isEnvoy: true}}, false},
		{"Envoy crashes", []*proxyStatus{{image: "a/proxyv2"}}, false},
		{"no pod runs", nil, false},
	} {
		r := newShop(t, byHand, byHand, "namespace")
		sn := (&scenario{t: t, objects: r.live}).snapshot("shop")
		sn.readProxies = func([]replicas.Pod) []*proxyStatus { return c.proxies }
		if got := new(movedTraffic).addIfEnvoy(sn, waypointRef{"shop", "waypoint"}, cartHost); got != c.want {
			t.Errorf("%s: a denial moves the traffic back = %v, want %v", c.name, got, c.want)
		}
	}
}

// Istio ignores the label of a Service whose namespace the waypoint does not allow.
func TestWaypointThatExcludesNamespaceIsNoWayBack(t *testing.T) {
	for from, want := range map[string]int{"All": 1, "Same": 0} {
		r := newShop(t, byHand, byHand, "nothing")
		r.write(byHand, "label Namespace /infra istio.io/dataplane-mode=ambient")
		r.write(byHand, "patch Gateway infra/shared {spec: {gatewayClassName: istio-waypoint, listeners: "+
			"[{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {from: %s}}}]}}", from)
		r.write(byHand, "label Namespace /shop istio.io/use-waypoint=shared")
		r.write(byHand, "label Namespace /shop istio.io/use-waypoint-namespace=infra")
		sn := (&scenario{t: t, objects: r.sync().live, version: "1.31.0"}).snapshot("shop")
		p := planIn(sn, "apply own cart 100")
		testutil.NoError(t, p.err)
		sn.in("infra").readProxies = func([]replicas.Pod) []*proxyStatus {
			return []*proxyStatus{{ready: true, version: "1", isEnvoy: true}}
		}

		m := sn.findMovedTraffic(waypointRef{"shop", "own"}, p.steps)
		if len(m.toEnvoy.undo) != want {
			t.Errorf("with routes from %s, a denial moves %d Services back, want %d", from, len(m.toEnvoy.undo), want)
		}
	}
}

func TestCanaryThatKeepsShareOffersRollback(t *testing.T) {
	c := newCommitCase(t, byHand, "namespace", getAtGateway)
	start := c.clone()
	c.mustRun("apply own cart 50")
	m := c.move("canary own cart 100")
	c.execute(commandPlan{steps: m.toEnvoy.undo})

	const command = "run: waypoint canary 0% --name own --service-account cart -n shop --yes"
	if share := c.shareOf("cart", "own"); share != "50" || !strings.HasSuffix(m.toEnvoy.outcome, command) {
		t.Fatalf("the canary has %s%% after %q, want 50%% and the advice to %s", share, m.toEnvoy.outcome, command)
	}
	c.mustRun("canary own cart 0")
	c.expectSameDecisions("the advice", start, c.repository)
}

// TestRunWaitsForRareDenial moves cart from Envoy. The new waypoint counts a denial from
// the given read of its counters on, and each round has two reads.
func TestRunWaitsForRareDenial(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, listeners string
		deniedFrom      int
		want            string
	}{
		{name: "in the first round", deniedFrom: 2, want: "would allow: the reason\nEnvoy allows such requests. " +
			settingAdvice(waypointRef{"shop", "waypoint"}) +
			"\nThe labels were restored\nIf the denial is intended, run the command again with --verify 0"},
		{name: "in the last round", listeners: "uri_template", deniedFrom: 16, want: "The labels were restored"},
		{name: "after the last round", listeners: "uri_template", deniedFrom: 17, want: "verified: waypoint shop/waypoint handled 80 "},
		{name: "without a stricter rule", deniedFrom: 3, want: "verified: waypoint shop/waypoint handled 10 "},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			denial := encodeJSON(liftable("web", "cart", proxysetting.KeepEscapedSlashes).LiftableDenials)
			cluster := fakeCluster{
				objects:    []string{objectJSON(gatewayAPI, "Gateway", "old", `"gatewayClassName":"istio-waypoint"`)},
				cartLabels: "istio.io/use-waypoint: old",
				top:        traffic("#0", "0", "endpoint_error") + `,"denials at #":` + denial,
			}
			fake, log := cluster.kubectl(t)
			k := kubectltest.Script(t, fmt.Sprintf(`out=$(%s "$@") && printf %%s "$out" | sed 's/"denials at %d"/"liftable_denials"/'`,
				fake.CommandLine(), c.deniedFrom))
			sn, err := ReadNamespace(t.Context(), k, installation.Options{Namespace: "shop"})
			testutil.NoError(t, err)
			sn.readProxies = func([]replicas.Pod) []*proxyStatus {
				policies := &loadedPolicies{listeners: []byte(c.listeners)}
				return []*proxyStatus{{ready: true, version: "1", isEnvoy: true, policies: policies}}
			}

			steps := []KubectlStep{labelStep(&sn.Services[0], jsonObject{useWaypointLabel: "waypoint"})}
			verdict, err := sn.Run(t.Context(), k, "waypoint", steps, 1, io.Discard, io.Discard)
			if got := fmt.Sprint(verdict, err); !strings.Contains(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
			calls := string(testutil.Must(os.ReadFile(log)))
			if isRestored := strings.Contains(calls, `"istio.io/use-waypoint":"old"`); isRestored != (err != nil) {
				t.Errorf("the label was restored = %v after the error %v; calls:\n%s", isRestored, err, calls)
			}
		})
	}
}

func TestStatusWarnsAboutRecentDenial(t *testing.T) {
	for age, want := range map[time.Duration]int{time.Second: 1, time.Minute: 1, time.Minute + time.Second: 0} {
		counters := liftable("web", "cart", proxysetting.KeepEscapedSlashes)
		counters.TakenAt = counters.TakenAt.Add(age)
		r := &StatusReport{Namespace: "shop", Gateway: "own", OK: true}
		r.checkLiftableDenials([]*proxyStatus{{topSnapshot: &counters}, {topSnapshot: &counters}, {isEnvoy: true}})
		if len(r.Checks) != want || !r.OK {
			t.Errorf("after %v: got %+v and OK = %v, want %d warnings", age, r.Checks, r.OK, want)
		}
	}
}

func TestManyDenialsDoNotHideOtherSetting(t *testing.T) {
	var s trafficdiff.Sample
	for i := range 20 {
		s = append(s, trafficdiff.Interval{Last: liftable(fmt.Sprint("job", i), "cart", proxysetting.KeepEscapedSlashes)})
	}
	s = append(s, trafficdiff.Interval{Last: liftable("nginx", "web", proxysetting.TrustedGateways)})
	lines := liftableDenials(s, trafficdiff.RecentTime, "")
	if len(lines) != 6 || !strings.Contains(lines[5], proxysetting.TrustedGateways) {
		t.Errorf("got %q, want five lines for one setting and one for the other", lines)
	}
}
