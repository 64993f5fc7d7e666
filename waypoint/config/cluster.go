package config

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
)

// defaultClusterConnectTimeout is Envoy's default connect_timeout. A waypoint's
// built-in clusters do not set one.
const defaultClusterConnectTimeout = 5 * time.Second

// A compiledCluster is a compiled Cluster together with its endpoints.
type compiledCluster struct {
	serializedCluster []byte
	droppedSettings   []Note // see [Resource]
	settings          *clusterSettings
	// cluster is the cluster built from base and inputs. It is nil until the
	// endpoints have been compiled.
	cluster      *compiled.Cluster
	dependencies resourceDependencies
	edsStats     *fieldStats // nil if there is no EDS assignment
	// endpointCache holds the compiled endpoints of a large assignment for
	// reuse.
	endpointCache map[serializedConfigHash]compiledEndpoint
}

// A clusterSettings is the compiled form of an xDS Cluster resource without its
// endpoints. It is recompiled only when the Cluster resource changes, and is
// immutable.
type clusterSettings struct {
	// clusterTemplate is copied for each assignment, and its endpoints,
	// internal listener, DNS names and original destination are then filled in.
	clusterTemplate   compiled.Cluster
	discoveryType     clusterv3.Cluster_DiscoveryType // STATIC if cluster_type is set
	edsName           string                          // empty if the endpoints are inline
	inlineAssignment  *endpointv3.ClusterLoadAssignment
	defaultSocket     *transportSocket
	socketMatches     []transportSocketMatch
	originalDstConfig *clusterv3.Cluster_OriginalDstLbConfig
	secrets           []SecretRef
	xdsFieldStats     []*fieldStats
	reportNotes       []string
	// fallback is non-nil if this is an older version, kept because the newest
	// one cannot be applied.
	fallback *pendingClusterUpdate
	// securityFailed is true if the settings that secure upstream connections
	// could not be compiled.
	securityFailed bool
}

// compileCluster returns the named cluster with its endpoints. It reuses the
// previous result if the inputs are unchanged.
func (co *compilation) compileCluster(name string) *compiled.Cluster {
	c := co.updateCachedClusterSettings(name, co.resources.Clusters[name])
	dropped := co.resources.Clusters[name].droppedSettings
	if c.cluster != nil && slices.Equal(c.droppedSettings, dropped) && co.depsUnchanged(&c.dependencies) {
		return c.cluster
	}
	c.droppedSettings = dropped
	from := &depRecorder{compilation: co}
	var cla *endpointv3.ClusterLoadAssignment
	var large *lazyLoadAssignment
	var usage *fieldStats
	var err error
	if c.settings.edsName != "" {
		r, ok := from.lookupResource(TypeEndpoint, c.settings.edsName)
		if ok && len(r.Serialized) >= largeAssignmentBytes {
			large, err = r.decodeLoadAssignmentLazily()
			cla = &endpointv3.ClusterLoadAssignment{Policy: large.GetPolicy()}
		} else if ok {
			if cla, err = decodeResource(r, &endpointv3.ClusterLoadAssignment{}); err == nil {
				usage = co.fieldCounter.countFields(newAnyDecoder(), cla)
			}
		}
	}
	out := c.settings.buildCluster(cla, from)
	if large != nil && err == nil {
		usage, err = co.compileEndpointsIncrementally(c, out, large, from)
	}
	if err == nil && usage != nil {
		err = checkUnsafeFields(usage)
	}
	if err != nil {
		out.ConfigErr = errors.Join(out.ConfigErr, fmt.Errorf("endpoints: %w", err))
	}
	c.cluster = out
	c.dependencies = from.dependenciesSoFar
	c.edsStats = usage
	delete(co.clustersWithIssues, name)
	if c.hasProblems() {
		co.clustersWithIssues[name] = true
	}
	delete(co.internalClusters, name)
	if out.InternalListener != nil {
		co.internalClusters[name] = out
	}
	return out
}

// updateCachedClusterSettings brings the compiler's cache entry for the named
// cluster up to date and returns the entry. It recompiles the cluster's
// settings, but not its endpoints, in two cases: the xDS resource r has
// changed, or a wait for the cluster's TLS secrets has ended.
func (co *compilation) updateCachedClusterSettings(name string, r Resource) *compiledCluster {
	raw, old := r.Serialized, co.clusters[name]
	if old == nil {
		return co.storeCluster(name, raw, co.compileClusterSettings(name, raw))
	}
	if equalBytes(old.serializedCluster, raw) && !co.secretWaitOver(old.settings) {
		old.serializedCluster = raw
		return old
	}
	return co.storeCluster(name, raw,
		co.newestOrLastGoodCluster(old.settings, co.compileClusterSettings(name, raw)))
}

// compileClusterSettings compiles the serialized xDS Cluster raw, except for
// its endpoints. Many clusters differ only in a few fields such as the name
// (see [uniqueClusterFields]). The settings that such clusters have in common
// are compiled only once.
func (co *compilation) compileClusterSettings(name string, raw []byte) *clusterSettings {
	failed := func(err error) *clusterSettings {
		err = fmt.Errorf("not a valid Cluster: %w", err)
		return &clusterSettings{
			clusterTemplate: compiled.Cluster{Name: name, ConfigErr: err},
			defaultSocket:   &transportSocket{configErr: err},
			securityFailed:  true,
		}
	}
	own, rest, err := co.commonSettingsCache.partition(raw, uniqueClusterFields)
	if err != nil {
		return failed(err)
	}
	shared := co.commonSettingsCache.clusterSettingsByConfig[string(rest)]
	if shared == nil {
		m := &clusterv3.Cluster{}
		if err := proto.Unmarshal(rest, m); err != nil {
			return failed(err)
		}
		d := newAnyDecoder()
		shared = d.compileCommonClusterFields(m)
		shared.xdsFieldStats = []*fieldStats{co.fieldCounter.countFields(d, m)}
		shared.clusterTemplate.ConfigErr = errors.Join(shared.clusterTemplate.ConfigErr,
			checkUnsafeFields(shared.xdsFieldStats...))
		co.commonSettingsCache.clusterSettingsByConfig[string(rest)] = shared
	}
	m := &clusterv3.Cluster{}
	if err := proto.Unmarshal(own, m); err != nil {
		return failed(err)
	}
	cs := shared.cloneWithNameAndEndpoints(m)
	cs.clusterTemplate.Name = name
	cs.xdsFieldStats = append(slices.Clip(shared.xdsFieldStats), co.fieldCounter.countFields(newAnyDecoder(), m))
	cs.clusterTemplate.ConfigErr = errors.Join(cs.clusterTemplate.ConfigErr,
		checkUnsafeFields(cs.xdsFieldStats[1:]...))
	return cs
}

// uniqueClusterFields lists the protobuf field numbers of the xDS Cluster
// fields that differ from cluster to cluster, such as the name. The remaining
// fields are often identical, for example for all Services without a
// DestinationRule. The compiler compiles identical remaining fields only once.
var uniqueClusterFields = protoFieldNumbers(&clusterv3.Cluster{}, "name", "alt_stat_name", "eds_cluster_config",
	"load_assignment", "metadata")

// compileCommonClusterFields compiles the fields of c that are often identical
// across clusters, such as timeouts and load balancing. It skips per-cluster
// fields such as the name (see [uniqueClusterFields]). After any error, the
// whole cluster fails closed, and requests to it get a 503.
func (d *anyDecoder) compileCommonClusterFields(c *clusterv3.Cluster) *clusterSettings {
	cs := &clusterSettings{originalDstConfig: c.GetOriginalDstLbConfig()}
	out := &cs.clusterTemplate
	errs := []error{cs.setType(d, c)}
	out.ConnectTimeout = xdsvalue.DurationOr(c.GetConnectTimeout(), defaultClusterConnectTimeout)
	out.TCPKeepalive = compileTCPKeepalive(c.GetUpstreamConnectionOptions().GetTcpKeepalive())

	out.LB, cs.reportNotes = d.compileLBConfig(c)
	out.CircuitBreakers = compileCircuitBreakers(c.GetCircuitBreakers())
	out.Outlier = compileOutlierDetection(c.GetOutlierDetection())

	notes, err := d.compileUpstreamHTTP(c, out)
	errs = append(errs, err)
	cs.reportNotes = append(cs.reportNotes, notes...)
	cs.securityFailed = err != nil || c.GetTransportSocketMatcher() != nil

	cs.defaultSocket = d.compileSocket(c.GetTransportSocket())
	if len(c.GetTransportSocketMatches()) == 0 && cs.defaultSocket.configErr == nil {
		cs.defaultSocket.configErr = cs.defaultSocket.handshakeErr // every endpoint uses this socket
	}
	cs.reportNotes = append(cs.reportNotes, cs.defaultSocket.warnings...)
	errs = append(errs, cs.defaultSocket.configErr)
	cs.securityFailed = cs.securityFailed || cs.defaultSocket.configErr != nil
	for _, m := range c.GetTransportSocketMatches() {
		t := d.compileSocket(m.GetTransportSocket())
		cs.reportNotes = append(cs.reportNotes, t.warnings...)
		errs = append(errs, t.configErr)
		cs.securityFailed = cs.securityFailed || t.configErr != nil
		match := map[string]string{}
		for k, v := range m.GetMatch().GetFields() {
			match[k] = v.GetStringValue()
		}
		cs.socketMatches = append(cs.socketMatches, transportSocketMatch{m.GetName(), match, t})
	}
	if out.DynamicDNS != nil {
		cs.configureDynamicDNSDialing()
	}
	if c.GetTransportSocketMatcher() != nil {
		errs = append(errs, errors.New("transport_socket_matcher is not supported"))
	}
	for _, f := range c.GetFilters() {
		if f.GetConfigDiscovery() != nil {
			errs = append(errs, fmt.Errorf("filters %q: config_discovery is not supported on a cluster", f.GetName()))
			continue
		}
		e, err := d.unpack(f.GetTypedConfig())
		if err != nil {
			errs = append(errs, fmt.Errorf("filters %q: %w", f.GetName(), err))
		} else if _, ok := safelyIgnoredExtensions[e.TypeName]; !ok {
			errs = append(errs, fmt.Errorf("filters %q: %s is not supported", f.GetName(), e.TypeName))
		}
	}
	cs.secrets = cs.defaultSocket.secrets
	out.SendsProxyHeader = cs.defaultSocket.sendsProxyProtocolHeader()
	for _, m := range cs.socketMatches {
		cs.secrets = append(cs.secrets, m.secrets...)
		out.SendsProxyHeader = out.SendsProxyHeader || m.sendsProxyProtocolHeader()
	}
	out.ConfigErr = errors.Join(errs...)
	return cs
}

func compileTCPKeepalive(k *corev3.TcpKeepalive) *net.KeepAliveConfig {
	if k == nil {
		return nil
	}
	return xdsvalue.TCPKeepalive(k.GetKeepaliveTime(), k.GetKeepaliveInterval(), k.GetKeepaliveProbes())
}

// cloneWithNameAndEndpoints returns a copy of cs with the name, metadata and
// endpoint source of the cluster c filled in. The receiver cs holds only the
// settings that many clusters have in common. See [uniqueClusterFields] for the
// fields that come from c.
func (cs *clusterSettings) cloneWithNameAndEndpoints(c *clusterv3.Cluster) *clusterSettings {
	clone := *cs
	clone.clusterTemplate.Name = c.GetName()
	clone.clusterTemplate.AltStatName = c.GetAltStatName()
	clone.clusterTemplate.Metadata = c.GetMetadata()
	if clone.discoveryType == clusterv3.Cluster_EDS {
		clone.edsName = c.GetEdsClusterConfig().GetServiceName()
		if clone.edsName == "" {
			clone.edsName = c.GetName()
		}
	} else {
		clone.inlineAssignment = c.GetLoadAssignment()
	}
	clone.setServiceNameForTelemetry(c.GetMetadata())
	if d := clone.clusterTemplate.DynamicDNS; d != nil {
		own := *d
		own.HostWildcard = clone.clusterTemplate.Service.Host
		if !strings.HasPrefix(own.HostWildcard, "*") {
			own.HostWildcard = "" // only the routes restrict the names
		}
		clone.clusterTemplate.DynamicDNS = &own
	}
	return &clone
}

func (cs *clusterSettings) setType(d *anyDecoder, c *clusterv3.Cluster) error {
	if ct := c.GetClusterType(); ct != nil {
		return cs.compileDynamicDNS(d, ct)
	}
	cs.discoveryType = c.GetType()
	switch cs.discoveryType {
	case clusterv3.Cluster_STATIC, clusterv3.Cluster_EDS, clusterv3.Cluster_ORIGINAL_DST:
	case clusterv3.Cluster_STRICT_DNS, clusterv3.Cluster_LOGICAL_DNS:
		cs.clusterTemplate.DNS = &compiled.DNS{
			// Envoy's default.
			RefreshRate: xdsvalue.DurationOr(c.GetDnsRefreshRate(), 5*time.Second),
			Jitter:      c.GetDnsJitter().AsDuration(),
			RespectTTL:  c.GetRespectDnsTtl(),
			Logical:     c.GetType() == clusterv3.Cluster_LOGICAL_DNS,
			Family:      c.GetDnsLookupFamily(),
		}
	default:
		return fmt.Errorf("type %v is not supported", c.GetType())
	}
	return nil
}

// setServiceNameForTelemetry records, for telemetry, the Service that istiod
// names in the cluster metadata m.
func (cs *clusterSettings) setServiceNameForTelemetry(m *corev3.Metadata) {
	istio := m.GetFilterMetadata()["istio"].GetFields()
	if list := istio["services"].GetListValue().GetValues(); len(list) > 0 {
		s := list[0].GetStructValue().GetFields()
		cs.clusterTemplate.Service = telemetry.Service{
			Host:      s["host"].GetStringValue(),
			Name:      s["name"].GetStringValue(),
			Namespace: s["namespace"].GetStringValue(),
		}
	}
}

// buildCluster combines the cluster settings cs with the endpoints in cla and
// returns the complete cluster. cla is nil if no EDS assignment has arrived.
func (cs *clusterSettings) buildCluster(cla *endpointv3.ClusterLoadAssignment, from *depRecorder) *compiled.Cluster {
	c := cs.clusterTemplate
	c.Warm = true
	if cs.edsName != "" {
		c.Warm = cla != nil
	} else {
		cla = cs.inlineAssignment
	}
	if c.DynamicDNS != nil {
		return &c
	}
	if cs.discoveryType == clusterv3.Cluster_ORIGINAL_DST {
		c.OriginalDst = cs.buildOriginalDst()
		return &c
	}
	if cla == nil {
		return &c
	}
	if c.DNS != nil {
		dns := *c.DNS
		c.DNS = &dns
	}
	cs.compileEndpoints(&c, cla, from)
	c.DropFraction = dropFraction(cla.GetPolicy().GetDropOverloads())
	return &c
}

// buildOriginalDst returns the dialing settings of an ORIGINAL_DST cluster,
// which dials the tunnel's own destination without HBONE.
func (cs *clusterSettings) buildOriginalDst() *compiled.OriginalDst {
	port := uint16(cs.originalDstConfig.GetUpstreamPortOverride().GetValue())
	layers := cs.defaultSocket.layers
	return &compiled.OriginalDst{
		Hops: func(dst netip.AddrPort) []compiled.Hop {
			return append(plainTCPConnectionLayers(withPort(dst, port)), layers...)
		},
		DisplayName: func(dst netip.AddrPort) string { return withPort(dst, port).String() },
	}
}
