package rbac_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

func TestDenialRecordsSettingThatLiftsIt(t *testing.T) {
	const (
		project = `{"url_path":{"path":{"safe_regex":{"regex":"/projects/[^/]+"}}}}`
		other   = `{"url_path":{"path":{"exact":"/other"}}}`
		office  = `{"remote_ip":{"address_prefix":"192.0.2.0","prefix_len":24}}`
		service = "inbound-vip|80|http|cart.shop.svc.cluster.local"
		name    = "/projects/team%2Fshop"
	)
	officeOnly := singlePolicyJSON("DENY", "p", matchAnyJSON, `{"not_id":`+office+`}`)
	allow := func(permission string) string { return singlePolicyJSON("ALLOW", "p", permission, matchAnyJSON) }
	for _, c := range []struct {
		about       string
		rules       []string // of each filter
		chain, path string
		want        string
	}{
		{"a name", []string{allow(project)}, service, name, proxysetting.KeepEscapedSlashes},
		{"a gateway", []string{officeOnly, allow(project)}, service, "/projects/7", proxysetting.TrustedGateways},
		{
			"both", []string{officeOnly, allow(project)}, service, name,
			proxysetting.TrustedGateways + "," + proxysetting.KeepEscapedSlashes,
		},
		{"a later denial", []string{officeOnly, allow(other)}, service, name, ""},
		{"a probe", []string{allow(project)}, service, "/projects/..%2Fadmin", ""},
		{"a pod's address", []string{allow(project)}, "direct-http", name, ""},
	} {
		var filters []filter.HTTPFilter
		for _, rules := range c.rules {
			filters = append(filters, buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+rules+`}`))
		}
		x := filtertest.New("GET", c.path)
		x.Callbacks = &filtertest.FakeCallbacks{Later: filters[1:]}
		x.Record.FilterChain = c.chain
		x.ForwardedClient = netip.MustParseAddr("192.0.2.7")
		if filters[0].Request(x) == filter.Continue {
			t.Fatalf("%s: the request is allowed, want a denial", c.about)
		}
		d := x.Record.Authz
		if d.LiftedBy != c.want {
			t.Errorf("%s: LiftedBy = %q, want %q", c.about, d.LiftedBy, c.want)
		}
		for _, setting := range []string{proxysetting.TrustedGateways, proxysetting.KeepEscapedSlashes} {
			if strings.Contains(d.Detail, setting) != strings.Contains(c.want, setting) {
				t.Errorf("%s: the reason is %q, want exactly the settings %q", c.about, d.Detail, c.want)
			}
		}
	}
}
