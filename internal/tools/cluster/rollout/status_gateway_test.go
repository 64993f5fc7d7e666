package rollout

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestStatusReportsPoliciesOfEastWestGateway(t *testing.T) {
	sn := parseState(t, `{"kind":"Gateway","metadata":{"name":"ew","labels":{"topology.istio.io/network":"east"}},"status":{"addresses":[{"value":"10.0.0.1"}]}}
		{"kind":"AuthorizationPolicy","metadata":{"name":"on-gateway"},"spec":{"targetRefs":[{"kind":"Gateway","name":"ew"}]}}
		{"kind":"AuthorizationPolicy","metadata":{"name":"elsewhere"},"spec":{"targetRefs":[{"kind":"Gateway","name":"other"}]}}`)
	r := &StatusReport{}
	r.checkEastWestGateway(sn, &sn.gateways[0], nil)
	if got, want := formatFailuresAndWarnings(t, r), "policies=warning"; got != want {
		t.Errorf("failures and warnings = %q, want %q", got, want)
	}
	if text := fmt.Sprint(r.Checks); !strings.Contains(text, "on-gateway") || strings.Contains(text, "elsewhere") {
		t.Errorf("checks = %s, want only the policy on-gateway", text)
	}
}

func TestStatusOfEastWestGateway(t *testing.T) {
	const (
		gateway = `{"kind":"Gateway","metadata":{"labels":{"topology.istio.io/network":"east"}},"status":{"addresses":[{"value":"10.0.0.1"}]}}`
		relayed = `"inbound-vip|80|tcp|b.shop.svc.cluster.local" "inbound-vip|80|tcp|a.shop.svc.cluster.local" "inbound-vip|81|tcp|b.shop.svc.cluster.local"`
	)
	healthy := proxyStatus{pod: "p", clusters: []byte(relayed)}
	for _, c := range []struct {
		name, without string
		proxy         proxyStatus
		want, text    string
	}{
		{name: "healthy", proxy: healthy, text: "network east at 10.0.0.1"},
		{name: "Services are counted once", proxy: healthy, text: "relays to: 2"},
		{name: "no network", without: "east", proxy: healthy, want: "network=failed", text: "has no label"},
		{name: "no address", without: `{"value":"10.0.0.1"}`, proxy: healthy, want: "network=failed", text: "has no address"},
		{name: "no global Service", want: "services=warning", text: "relays to no Service"},
		{name: "no clusters", proxy: proxyStatus{clustersErr: errors.New("down")}, want: "services=warning", text: "not checked"},
		{name: "unreadable replica, which has its own check", proxy: proxyStatus{err: errors.New("down")}},
	} {
		sn, r := parseState(t, strings.Replace(gateway, c.without, "", 1)), &StatusReport{}
		r.checkEastWestGateway(sn, &sn.gateways[0], []*proxyStatus{&c.proxy})
		if got := formatFailuresAndWarnings(t, r); got != c.want {
			t.Errorf("%s: failures and warnings = %q, want %q", c.name, got, c.want)
		}
		if !strings.Contains(fmt.Sprint(r.Checks), c.text) {
			t.Errorf("%s: the checks %v lack %q", c.name, r.Checks, c.text)
		}
	}
}
