package config

import (
	"cmp"
	"fmt"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	dynamicv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/clusters/dynamic_forward_proxy/v3"
	snidynamicv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/sni_dynamic_forward_proxy/v3"
)

// compileDynamicDNS compiles the custom cluster type that istiod generates for
// a ServiceEntry with resolution DYNAMIC_DNS.
// [clusterSettings.configureDynamicDNSDialing] adds the transport socket later.
func (cs *clusterSettings) compileDynamicDNS(d *anyDecoder, ct *clusterv3.Cluster_CustomClusterType) error {
	e, err := d.unpack(ct.GetTypedConfig())
	if err != nil {
		return fmt.Errorf("cluster_type %q: %w", ct.GetName(), err)
	}
	m, ok := e.Message.(*dynamicv3.ClusterConfig)
	if !ok {
		return fmt.Errorf("cluster_type %q is not supported", ct.GetName())
	}
	if m.GetSubClustersConfig() != nil {
		return fmt.Errorf("cluster_type %q: sub_clusters_config is not supported", ct.GetName())
	}
	cache := m.GetDnsCacheConfig()
	cs.clusterTemplate.DynamicDNS = &compiled.DynamicDNS{ // with Envoy's defaults
		Family:             cache.GetDnsLookupFamily(),
		Refresh:            xdsvalue.DurationOr(cache.GetDnsRefreshRate(), time.Minute),
		MinRefresh:         xdsvalue.DurationOr(cache.GetDnsMinRefreshRate(), 5*time.Second),
		Timeout:            xdsvalue.DurationOr(cache.GetDnsQueryTimeout(), 5*time.Second),
		HostTTL:            xdsvalue.DurationOr(cache.GetHostTtl(), 5*time.Minute),
		MaxNames:           int(xdsvalue.ValueOr(cache.GetMaxHosts(), 1024)),
		MaxPendingRequests: int(xdsvalue.ValueOr(cache.GetDnsCacheCircuitBreaker().GetMaxPendingRequests(), 1024)),
	}
	return nil
}

// configureDynamicDNSDialing sets the connection layers, such as TLS, that a
// dynamic DNS cluster adds on top of TCP. It also sets the cluster's default
// port. As in Envoy, that port is 443 if the connection uses TLS, and 80
// otherwise.
func (cs *clusterSettings) configureDynamicDNSDialing() {
	d := cs.clusterTemplate.DynamicDNS
	d.Hops = cs.defaultSocket.layers
	d.DefaultPort = 80
	for i := range d.Hops {
		if d.Hops[i].TLS != nil {
			d.DefaultPort = 443
		}
	}
}

// compileSNIForwardProxy compiles the sni_dynamic_forward_proxy filter, which
// uses the server name in the client's TLS ClientHello as the endpoint. In
// gowaypoint the cluster resolves the name, so the filter only sets the port
// and causes the ClientHello to be read.
func (c *chainCompiler) compileSNIForwardProxy(m *snidynamicv3.FilterConfig) error {
	if m.GetPortValue() > 65535 {
		return fmt.Errorf("invalid port_value %d", m.GetPortValue())
	}
	c.chainBeingBuilt.runtimeChain.ReadsServerName = true
	c.sniProxyPort = cmp.Or(uint16(m.GetPortValue()), 443) // Envoy's default for TLS
	return nil
}
