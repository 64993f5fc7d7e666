package bootstrap

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	meshv1 "istio.io/api/mesh/v1alpha1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
)

func describeCollector(t *testing.T, c *compiled.Cluster) string {
	n := c.DNS.Names[0]
	out := fmt.Sprintf("%s at %s:%d", c.Name, n.Host, n.Port)
	if k := c.TCPKeepalive; k != nil {
		out += fmt.Sprint(" keepalive=", k.Idle)
	}
	for _, hop := range n.Template.Hops {
		store := identity.NewStore(identity.StoreOptions{RootDir: t.TempDir()})
		_, err := store.ClientTLS(hop.TLS.Context)
		store.Close()
		testutil.NoError(t, err)
		common := hop.TLS.Context.GetCommonTlsContext()
		out += fmt.Sprintf(" sni=%s alpn=%v", hop.TLS.Context.GetSni(), common.GetAlpnProtocols())
		for _, s := range common.GetTlsCertificateSdsSecretConfigs() {
			out += " " + s.GetName()
		}
		if v := common.GetCombinedValidationContext(); v != nil {
			out += fmt.Sprintf(" %s names=%d", v.GetValidationContextSdsSecretConfig().GetName(),
				len(v.GetDefaultValidationContext().GetMatchSubjectAltNames()))
		}
	}
	return out
}

func TestReadCollectors(t *testing.T) {
	for config, want := range map[string]string{
		`tracing: {sampling: 10}`:                           "",
		`tracing: {zipkin: {address: "zipkin.obs:9411"}}`:   "zipkin at zipkin.obs:9411; tracer",
		`tracing: {zipkin: {address: "$(HOST_IP):9411"}}`:   "zipkin at 192.0.2.1:9411; tracer",
		`tracing: {zipkin: {address: "http://zipkin/api"}}`: "report on ProxyConfig.tracing.zipkin.address",
		`tracing: {datadog: {address: "agent:8126"}}`:       "report on ProxyConfig.tracing.datadog",
		`tracing: {zipkin: {address: "z:443"}, tlsSettings: {mode: SIMPLE, sni: z}}`: "zipkin at z:443 sni=z alpn=[]; " +
			"tracer; report on ProxyConfig.tracing.tlsSettings.caCertificates",
		`tracing: {zipkin: {address: "z:443"}, tlsSettings: {mode: SIMPLE, subjectAltNames: [z]}}`: "zipkin at z:443 " +
			"sni= alpn=[] file-root:system names=1; tracer",
		`envoyAccessLogService: {address: "oap:11800", tlsSettings: {mode: DISABLE}, tcpKeepalive: {time: 10s}}`: "" +
			"envoy_accesslog_service at oap:11800 keepalive=10s",
		`envoyAccessLogService: {address: "oap:1", tlsSettings: {mode: ISTIO_MUTUAL}}`: "envoy_accesslog_service at oap:1 " +
			"sni=envoy_accesslog_service alpn=[istio h2] default ROOTCA names=0",
		`envoyAccessLogService: {address: "oap:1", tlsSettings: {mode: MUTUAL, clientCertificate: /c, privateKey: /k, caCertificates: /r}}`: "" +
			"envoy_accesslog_service at oap:1 sni= alpn=[h2] file-cert:/c~/k file-root:/r names=0",
	} {
		pc := &meshv1.ProxyConfig{}
		testutil.NoError(t, mergeProxyConfig(pc, "test", []byte(config), &settingReportList{}))
		collectors, reports := ReadCollectors(pc, map[string]string{"HOST_IP": "192.0.2.1"})
		var parts []string
		for _, c := range collectors.Clusters {
			parts = append(parts, describeCollector(t, c))
		}
		if collectors.Tracer != nil {
			parts = append(parts, "tracer")
		}
		for _, r := range reports {
			parts = append(parts, "report on "+r.Setting)
		}
		if got := strings.Join(parts, "; "); got != want {
			t.Errorf("reading %s: got %q, want %q", config, got, want)
		}
	}
}

// A headlessResolver resolves every name to two dual-stack pods.
type headlessResolver struct{}

func (headlessResolver) Lookup(context.Context, string, string) (addrs []netip.Addr, _ time.Duration, _ error) {
	for _, a := range []string{"192.0.2.1", "2001:db8::1", "192.0.2.2", "2001:db8::2"} {
		addrs = append(addrs, netip.MustParseAddr(a))
	}
	return addrs, 0, nil
}

func TestExportsAreSpreadOverCollectorPods(t *testing.T) {
	pc := &meshv1.ProxyConfig{}
	config := `{tracing: {zipkin: {address: "pods:80"}}, envoyAccessLogService: {address: "pods:80"}}`
	testutil.NoError(t, mergeProxyConfig(pc, "test", []byte(config), &settingReportList{}))
	for podIP, want := range map[string]map[string]int{
		"192.0.2.9":   {"192.0.2.1:80": 5, "192.0.2.2:80": 5},
		"2001:db8::9": {"[2001:db8::1]:80": 5, "[2001:db8::2]:80": 5},
	} {
		synctest.Test(t, func(t *testing.T) {
			collectors, _ := ReadCollectors(pc, map[string]string{"INSTANCE_IP": podIP})
			m := cluster.NewManager(cluster.Options{Resolver: headlessResolver{}, Static: collectors.Clusters})
			defer m.Close()
			m.Update(&compiled.Config{})
			synctest.Wait()
			for _, name := range []string{zipkinCluster, accessLogCluster} {
				got := map[string]int{}
				for range 10 {
					host := testutil.Must(m.Get(name).PickHost(&cluster.PickContext{}))
					got[host.Endpoint().Address.String()]++
				}
				if !maps.Equal(got, want) {
					t.Errorf("from %s, exports to %s went to %v, want %v", podIP, name, got, want)
				}
			}
		})
	}
}
