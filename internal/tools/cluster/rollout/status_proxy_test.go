package rollout

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

func TestChecksOfReplica(t *testing.T) {
	type responses = map[string]string // by a part of the path; "" is an error
	const starting = "starting: "
	healthy := responses{
		"server_info": `{"version":"0/0.1.0/Clean/RELEASE/go1.27","node":{"metadata":{"PROXY_CONFIG":{"terminationDrainDuration":"5s"}}}}`,
		"top":         `{"control":{"connected":true}}`,
		"certs":       `{"certificates":[{"cert_chain":[{"expiration_time":"2999-01-01T00:00:00Z"}]}]}`,
		"prometheus":  "istio_requests_total{a=\"b\"} 3\nistio_tcp_connections_opened_total{} 1",
		"listeners":   `{"configs":[{"rules":{"ns[shop]-policy[a]-rule[0]":{}}}]}`,
		"clusters":    `"inbound-vip|80|http|` + cartHost + `"`,
	}
	outputs := golden.NewCases(t, "healthy")
	for name, changes := range map[string]responses{
		"healthy":               nil,
		"no admin port":         {"server_info": ""},
		"no certificates":       {"certs": ""},
		"no clusters":           {"clusters": ""},
		"invalid listeners":     {"listeners": "?"},
		"one request":           {"prometheus": "istio_requests_total{} 1"},
		"short version":         {"server_info": `{"version":"1.36.0"}`},
		"version with revision": {"server_info": `{"version":"abc/1.36.0"}`},
		"long drain":            {"server_info": strings.Replace(healthy["server_info"], "5s", "31s", 1)},
		"istiod is away":        {"top": `{"control":{"error":"refused"}}`},
		"two problems":          {"top": `{"control":{"connected":true},"problems":[{"kind":"config_behind"},{"kind":"config_not_exactly"}]}`},
		"shadow rule":           {"listeners": `[{"shadowRules":{"ns[shop]-policy[a]-rule[0]":{}}}]`},
		"CUSTOM rule":           {"listeners": `[{"shadow_rules":{"istio-ext-authz-ns[shop]-policy[a]-rule[0]":{}}}]`},
		"bad provider":          {"listeners": `[{"rules":{"ns[shop]-policy[a]-rule[0]-deny-due-to-bad-CUSTOM-action":{}}}]`},
		"the earliest of several certificates": {"certs": `{"certificates":[{},{"cert_chain":[{"expiration_time":"2999-01-01T00:00:00Z"}]},` +
			`{"cert_chain":[{"expiration_time":"2001-01-01T00:00:00Z"}]},{"cert_chain":[{"expiration_time":"2998-01-01T00:00:00Z"}]}]}`},
		starting + "no admin port": {"server_info": ""},
		starting + "no connection": {"top": `{"waiting":"no listener"}`, "certs": "{}"},
	} {
		all := maps.Clone(healthy)
		maps.Copy(all, changes)
		p := &proxyStatus{pod: "w-0", ready: !strings.HasPrefix(name, starting), gracePeriod: new(30)}
		p.err = p.read(func(path string) ([]byte, error) {
			for part, body := range all {
				if strings.Contains(path, part) && body != "" {
					return []byte(body), nil
				}
			}
			return nil, errors.New("down")
		})
		r := &StatusReport{Namespace: "shop", Gateway: "waypoint", kubectl: kubectl.DefaultCommand}
		r.checkProxies([]*proxyStatus{p})
		r.checkGracePeriod([]*proxyStatus{p, p})
		policy := strings.TrimSuffix(policyJSON("a", onCart+","+onlyGET), "}") +
			`,"status":{"conditions":[{"type":"WaypointAccepted","message":"bound"}]}}`
		r.checkPolicies(twoWaypoints(t, []string{policy}, halfCanary), []*proxyStatus{p})
		outputs.Add(name, formatReport(r))
	}
}

func TestStatusTellsIdleFromFailingServices(t *testing.T) {
	const cause = failures.EndpointError
	for _, c := range []struct {
		name                  string
		traffic               routeTraffic
		checks, failing, idle int
	}{
		{"failing", routeTraffic{failed: 1}, 1, 1, 0},
		{"fixed", routeTraffic{earlier: 1, ok: 1}, 1, 0, 0},
		{"only denials", routeTraffic{earlier: 1, denied: 1}, 1, 1, 0},
		{"idle", routeTraffic{earlier: 1, age: time.Minute}, 1, 1, 1},
		{"idle for long", routeTraffic{earlier: 1, age: time.Minute + 1}, 0, 0, 0},
	} {
		c.traffic.service = "cart"
		c.traffic.cause = cause
		s := newSample([]routeTraffic{c.traffic, {service: "web", ok: 5}})
		r := &StatusReport{}
		r.checkFailures([]*proxyStatus{{topSnapshot: &s[0].Last, traffic: s}})
		got := fmt.Sprint(len(r.Checks), len(r.FailingServices), len(r.IdleServices))
		if want := fmt.Sprint(c.checks, c.failing, c.idle); got != want {
			t.Errorf("%s: got %s checks, failing and idle Services, want %s:\n%s", c.name, got, want, formatReport(r))
		}
	}
}

func TestRejectingReplicaFailsUnlessAnotherWorks(t *testing.T) {
	const (
		rejects      = `,"problems":[{"kind":"clients_refused","all_clients":true}]`
		rootReplaced = `,"root_replaced":true`
		requests     = "istio_requests_total{} 3\n"
		connected    = "waypoint_hbone_connections_active 1\n"
		idle         = "waypoint_hbone_connections_active 0\n"
	)
	replica := func(top, metrics string) *proxyStatus {
		p := &proxyStatus{ready: true}
		p.err = p.readAdminEndpoints(func(path string) ([]byte, error) {
			switch {
			case path == "server_info":
				return []byte(`{"version":"0/0.1.0/Clean/RELEASE/go1.27"}`), nil
			case path == "certs":
				return []byte(`{"certificates":[{"cert_chain":[{"expiration_time":"2999-01-01T00:00:00Z"}]}]}`), nil
			case strings.HasPrefix(path, "stats/"):
				return []byte(metrics), nil
			}
			return []byte(`{"control":{"connected":true}` + top + `}`), nil
		})
		return p
	}
	for name, c := range map[string]struct {
		first, second *proxyStatus
		want          bool
	}{
		"both reject":                   {replica(rejects, requests+idle), replica(rejects, requests+connected), true},
		"the other works":               {replica(rejects, requests+idle), replica("", requests+connected), false},
		"the other has become idle":     {replica(rejects, requests+idle), replica("", requests+idle), true},
		"the other has had no requests": {replica(rejects, requests+idle), replica("", connected), true},
		"both are idle":                 {replica("", requests+idle), replica("", requests+idle), false},
		"replaced root":                 {replica(rejects+rootReplaced, idle), replica(rootReplaced, requests+connected), true},
	} {
		var r StatusReport
		r.checkProxies([]*proxyStatus{c.first, c.second})
		if got := slices.ContainsFunc(r.Checks, func(c StatusCheck) bool { return c.Result == Failed }); got != c.want {
			t.Errorf("%s: failed = %t, want %t; checks: %+v", name, got, c.want, r.Checks)
		}
	}
}
