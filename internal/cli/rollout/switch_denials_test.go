package rollout

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/proxysetting"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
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
	old                     admin.TopResponse
	gateways, listeners     string
	// The new pods have these counters once they have been watched for delay.
	next  admin.TopResponse
	delay time.Duration

	want string // a part of the result
}

func (c *denialScenario) run(t *testing.T) (result string, watched time.Duration) {
	r := newSwitchRun(t)
	r.before = nil
	r.settings[proxysetting.TrustedGateways] = c.gateways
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
	r.sample = func(context.Context, bool) (sample, error) {
		time.Sleep(r.Watch)
		s := newSample([]routeTraffic{{service: "cart", ok: 1000, denied: 10}})
		switch {
		case switchedAt.IsZero() && c.isUnreadable:
			return nil, errNoPermission
		case switchedAt.IsZero():
			s[0].last = c.old
		case time.Since(switchedAt) >= c.delay:
			s[0].first = c.next // the denial happened between two samples
			s[0].last = c.next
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
	withReason := func(reason string) admin.TopResponse {
		return admin.TopResponse{Denials: []*tap.Request{{Reason: reason}}}
	}
	for _, c := range []denialScenario{
		{
			name: "from Envoy", runsEnvoy: true, next: fromNginx,
			want: "a request from cluster.local/ns/edge/sa/nginx to " + cartHost +
				" was denied, which GOWAYPOINT_TRUSTED_GATEWAYS would allow: the reason\n",
		},
		{name: "advice", runsEnvoy: true, next: toNPM, want: "\nIf the denial is intended, run the command again with --verify 0"},
		{name: "both settings", runsEnvoy: true, next: needsBoth, want: "which " + gateways + " and " + slashes + " would allow"},
		{name: "Envoy ignores the list", runsEnvoy: true, gateways: "a/ns/b/sa/c", next: fromNginx, want: undone},
		{name: "Envoy cannot be read", runsEnvoy: true, isUnreadable: true, next: fromNginx, want: undone},
		{name: "other denials only", runsEnvoy: true, next: none, want: kept},

		{name: "the old pods had none", old: none, next: toNPM, want: undone},
		{name: "the old pods had it too", old: toNPM, next: toNPM, want: kept},
		{name: "from another client", old: liftable("job", "npm", slashes), next: toNPM, want: kept},
		{name: "to another Service", old: liftable("web", "gitlab", slashes), next: toNPM, want: undone},
		{name: "the same caller elsewhere", old: liftable("nginx", "web", gateways), next: fromNginx, want: kept},
		{name: "another caller forged its address", old: liftable("job", "cart", gateways), next: fromNginx, want: undone},
		{name: "one of two settings was missing", old: toNPM, next: needsBoth, want: kept},
		{name: "the old pods cannot be read", isUnreadable: true, next: toNPM, want: "not verified: a request from "},

		// These old pods run a gowaypoint that does not count such denials.
		{name: "without the rules", old: withReason("no ALLOW policy matched"), next: toNPM, want: undone},
		{name: "with a reason for slashes", old: withReason("(to allow the escaped slash, use {**})"), next: toNPM, want: kept},
		{name: "with a reason for callers", old: withReason("the caller a is not a known gateway"), next: fromNginx, want: kept},
		{name: "with unmatched denials", old: admin.TopResponse{Unmatched: []diagnosis.UnmatchedCount{{Denials: 1}}}, next: toNPM, want: kept},
		{name: "with a list that omits the caller", gateways: "a/ns/b/sa/c", next: fromNginx, want: kept},
		{name: "with a list, but an escaped slash", gateways: "a/ns/b/sa/c", next: toNPM, want: undone},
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
	none := admin.TopResponse{LiftableDenials: []diagnosis.LiftableCount{}}
	rare := liftable("web", "npm", proxysetting.KeepEscapedSlashes)
	for _, c := range []denialScenario{
		{name: "one request in 20s", runsEnvoy: true, listeners: template, next: rare, delay: 20 * time.Second, want: "undone after 21s"},
		{name: "template", runsEnvoy: true, listeners: template, want: "kept after 24s"},
		{name: "remoteIpBlocks", listeners: address, want: "kept after 24s"},
		{name: "ipBlocks", runsEnvoy: true, listeners: `{"direct_remote_ip": {}}`, want: "kept after 3s"},
		{name: "the old pods list their gateways", gateways: "none", listeners: address, want: "kept after 3s"},
		{name: "the old pods have the same rules", old: none, listeners: template + address, want: "kept after 3s"},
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
		r.sample = func(context.Context, bool) (sample, error) {
			t.Error("the switch took a sample")
			return nil, errNoPermission
		}
		if err := r.readOldState(t.Context()); err != nil || time.Since(start) != 0 {
			t.Errorf("reading the old state took %v and returned %v, want no delay and no error", time.Since(start), err)
		}
	})
}
