package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	orcav3 "github.com/cncf/xds/go/xds/data/orca/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
)

// TestParseTextLoadReport verifies the TEXT format of ORCA load reports. Any
// error makes the whole report invalid.
func TestParseTextLoadReport(t *testing.T) {
	for _, c := range []struct {
		text string
		want string // "field=value"; empty if invalid
	}{
		{"cpu_utilization=0.5", "cpu_utilization=0.5"},
		{" cpu_utilization : 0.5 , , eps=3,", "eps=3"},
		{"application_utilization=0.7,mem_utilization=0.2,rps_fractional=9", "application_utilization=0.7"},
		{"mem_utilization=0.2", "mem_utilization=0.2"},
		{"rps_fractional=9", "rps_fractional=9"},
		{"named_metrics.queue=7,named_metrics.other=1", "named_metrics.queue=7"},
		{"named_metrics.queue=7,named_metrics.other=9", "named_metrics.*=9"},
		{"utilization.disk=0.9", "utilization.disk=0.9"},
		{"cpu_utilization", ""}, {"cpu_utilization=much", ""}, {"cpu_utilization=NaN", ""}, {"cpu_utilization=Inf", ""},
		{"cpu_utilization=0.5,cpu_utilization=0.6", ""}, {"weather=1", ""}, {"named_metrics.=1", ""},
		{"cpu_utilization=0.5,weather=1", ""},
	} {
		r := &orcav3.OrcaLoadReport{}
		err := parseTextLoadReport(r, c.text)
		if (err != nil) != (c.want == "") {
			t.Errorf("parseTextLoadReport(%q) = %v, want an error = %v", c.text, err, c.want == "")
		}
		field, value, ok := strings.Cut(c.want, "=")
		if ok && fmt.Sprint(findLargestORCAMetric(r, []string{"none", field})) != value {
			t.Errorf("report %q: metric %s = %v, want %v",
				c.text, field, findLargestORCAMetric(r, []string{field}), value)
		}
	}
	r := &orcav3.OrcaLoadReport{RequestCost: map[string]float64{"a": 2, "b": 3}}
	for names, want := range map[string]float64{
		"request_cost.a": 2, "request_cost.*": 3, "request_cost.a request_cost.b": 3, "request_cost.c": 0,
		"request_cost": 0,
	} {
		if got := findLargestORCAMetric(r, strings.Fields(names)); got != want {
			t.Errorf("findLargestORCAMetric(%s) = %v, want %v", names, got, want)
		}
	}
}

// A dualStackResolver returns IPv4 addresses, IPv6 addresses or both, depending
// on the name and the requested network.
type dualStackResolver struct{ lastNetwork string }

func (r *dualStackResolver) Lookup(_ context.Context, network, host string) ([]netip.Addr, time.Duration, error) {
	r.lastNetwork = network
	v4, v6 := netip.MustParseAddr("::ffff:192.0.2.1"), netip.MustParseAddr("2001:db8::1")
	switch {
	case host == "none":
		return nil, 0, errors.New("no such name")
	case host == "old", network == "ip4":
		return []netip.Addr{v4, v4}, time.Minute, nil
	case host == "new", network == "ip6":
		return []netip.Addr{v6}, time.Minute, nil
	}
	return []netip.Addr{v6, v4}, time.Minute, nil
}

// TestDNSLookupFamily verifies which addresses each dns_lookup_family selects.
// The non-preferred family is used only if the preferred one has no addresses.
func TestDNSLookupFamily(t *testing.T) {
	const v4, v6 = "192.0.2.1", "2001:db8::1"
	for _, c := range []struct {
		family     clusterv3.Cluster_DnsLookupFamily
		host, want string
		network    string
	}{
		{clusterv3.Cluster_AUTO, "both", v6, "ip"}, {clusterv3.Cluster_AUTO, "old", v4, "ip"},
		{clusterv3.Cluster_AUTO, "new", v6, "ip"},
		{clusterv3.Cluster_V4_PREFERRED, "both", v4, "ip"}, {clusterv3.Cluster_V4_PREFERRED, "old", v4, "ip"},
		{clusterv3.Cluster_V4_PREFERRED, "new", v6, "ip"},
		{clusterv3.Cluster_V4_ONLY, "both", v4, "ip4"}, {clusterv3.Cluster_V6_ONLY, "both", v6, "ip6"},
		{clusterv3.Cluster_ALL, "both", v4 + " " + v6, "ip"},
	} {
		r := &dualStackResolver{}
		addrs, ttl, err := lookupAddrs(t.Context(), r, c.family, c.host, time.Second)
		var got []string
		for _, a := range addrs {
			got = append(got, a.String())
		}
		slices.Sort(got)
		if err != nil {
			t.Errorf("lookupAddrs(family %d, %s): %v", c.family, c.host, err)
			continue
		}
		if got := strings.Join(got, " "); got != c.want {
			t.Errorf("lookupAddrs(family %d, %s): addresses = %q, want %q", c.family, c.host, got, c.want)
		}
		if r.lastNetwork != c.network {
			t.Errorf("lookupAddrs(family %d, %s): network = %q, want %q", c.family, c.host, r.lastNetwork, c.network)
		}
		if ttl != time.Minute {
			t.Errorf("lookupAddrs(family %d, %s): TTL = %v, want 1m", c.family, c.host, ttl)
		}
	}
	addrs, _, err := lookupAddrs(t.Context(), &dualStackResolver{}, clusterv3.Cluster_AUTO, "none", time.Second)
	if err == nil || addrs != nil {
		t.Errorf(`lookupAddrs("none") = %v, %v, want only an error`, addrs, err)
	}
}

// TestDNSRefreshDelay verifies that the delay before the next lookup follows
// the TTL or the configured refresh rate, plus jitter.
func TestDNSRefreshDelay(t *testing.T) {
	for _, c := range []struct {
		dns         compiled.DNS
		ttl         time.Duration
		least, most time.Duration
	}{
		{compiled.DNS{}, time.Minute, defaultDNSRefreshRate, defaultDNSRefreshRate},
		{compiled.DNS{RefreshRate: time.Minute}, time.Second, time.Minute, time.Minute},
		{compiled.DNS{RefreshRate: time.Minute, RespectTTL: true}, time.Second, time.Second, time.Second},
		{compiled.DNS{RefreshRate: time.Minute, RespectTTL: true}, 0, time.Minute, time.Minute},
		{compiled.DNS{RefreshRate: time.Minute, Jitter: time.Second}, 0, time.Minute, time.Minute + time.Second},
	} {
		r := &dnsRefresher{cfg: &c.dns}
		seen := map[time.Duration]bool{}
		for range 100 {
			p := r.refreshDelay(c.ttl)
			if seen[p] = true; p < c.least || p > c.most {
				t.Errorf("%+v: refreshDelay() = %v, want between %v and %v", c.dns, p, c.least, c.most)
			}
		}
		if (len(seen) > 1) != (c.dns.Jitter > 0) {
			t.Errorf("%+v: got %d distinct delays, want several only with jitter", c.dns, len(seen))
		}
	}
}

// TestSplitAuthority verifies how an authority is split. An IPv6 address
// without brackets has no port.
func TestSplitAuthority(t *testing.T) {
	for authority, want := range map[string][2]string{
		"Shop.Example": {"shop.example", ""}, "shop.example:80": {"shop.example", "80"},
		"shop.example:": {"shop.example", ""}, ":80": {"", "80"}, "": {"", ""},
		"[::1]:80": {"::1", "80"}, "[::1]": {"::1", ""}, "::1": {"::1", ""}, "[::1": {"[::1", ""},
	} {
		if host, port := splitAuthority(authority); host != want[0] || port != want[1] {
			t.Errorf("splitAuthority(%q) = %q, %q, want %q", authority, host, port, want)
		}
	}
}

// TestConnectFailureReasonWording verifies that a direct "connection refused"
// uses Envoy's wording, which alerts match on, and that a multi-hop failure
// names the hop.
func TestConnectFailureReasonWording(t *testing.T) {
	for want, err := range map[string]error{
		"delayed connect error: Connection refused": &ConnectError{
			Step:           "dial 10.0.0.1:80",
			Err:            syscall.ECONNREFUSED,
			dialedDirectly: true,
		},
		"dial 10.0.0.1:15008: connection refused": &ConnectError{
			Step: "dial 10.0.0.1:15008",
			Err:  syscall.ECONNREFUSED,
		},
		"TLS: no certificate": &ConnectError{
			Step:           "TLS",
			Err:            errors.New("no certificate"),
			dialedDirectly: true,
		},
		"overflow": errors.New("overflow"),
	} {
		if got := TransportFailureReason(err); got != want {
			t.Errorf("TransportFailureReason() = %q, want %q", got, want)
		}
	}
}
