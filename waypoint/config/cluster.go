package config

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
)

// defaultConnectTimeout is Envoy's; the fixed clusters of a waypoint come without one.
const defaultConnectTimeout = 5 * time.Second

// compiledCluster is a Cluster with its endpoints.
type compiledCluster struct {
	raw  []byte
	base *clusterBase
	// out is what the base and these inputs came to; nil until somebody asks.
	out     *compiled.Cluster
	inputs  inputs
	counted *tally // the census of the endpoints; nil: there are none
	// endpoints are what a large assignment consists of.
	endpoints map[digest]madeEndpoint
}

// clusterBase is what a Cluster says apart from its endpoints. It is compiled when the Cluster changes, and is immutable.
type clusterBase struct {
	out      compiled.Cluster                // a template: Endpoints, Internal, DNS and OriginalDst are filled in per assignment
	kind     clusterv3.Cluster_DiscoveryType // STATIC for one with a cluster_type
	edsName  string                          // "" if the endpoints are in the Cluster
	inline   *endpointv3.ClusterLoadAssignment
	socket   *transport
	matches  []socketMatch
	orig     *clusterv3.Cluster_OriginalDstLbConfig
	secrets  []Secret
	findings []*tally
	notes    []string
	held     *heldCluster // the newest version cannot be in force, and this is an older one
	// unprotected: what protects the way to the endpoints could not be read.
	unprotected bool
}

// cluster compiles a Cluster and its endpoints.
func (g *graph) cluster(name string) *compiled.Cluster {
	c := g.base(name, g.res.Clusters[name])
	if c.out != nil && g.current(&c.inputs) {
		return c.out
	}
	from := &reader{graph: g}
	var cla *endpointv3.ClusterLoadAssignment
	var large *assignment
	var counted *tally
	var err error
	if c.base.edsName != "" {
		if r, ok := from.resource(TypeEndpoint, c.base.edsName); ok && len(r.Raw) >= largeAssignment {
			large, err = r.takeAssignment()
			cla = &endpointv3.ClusterLoadAssignment{Policy: large.GetPolicy()}
		} else if ok {
			if cla, err = decode(r, &endpointv3.ClusterLoadAssignment{}); err == nil {
				counted = g.census.take(newDecoder(), cla)
			}
		}
	}
	out := c.base.build(cla, from)
	if large != nil && err == nil {
		counted, err = g.largeEndpoints(c, out, large, from)
	}
	if err == nil && counted != nil {
		err = refusedBy(counted)
	}
	if err != nil {
		out.Refused = errors.Join(out.Refused, fmt.Errorf("endpoints: %w", err))
	}
	c.out, c.inputs, c.counted = out, from.inputs, counted
	if delete(g.faulty, name); c.faulty() {
		g.faulty[name] = true
	}
	if delete(g.inside, name); out.Internal != nil {
		g.inside[name] = out
	}
	return out
}

// base compiles what a Cluster says apart from its endpoints.
func (g *graph) base(name string, r Resource) *compiledCluster {
	raw, old := r.Raw, g.clusters[name]
	if old == nil {
		return g.keepBase(name, raw, g.compileBase(name, raw))
	}
	if same(old.raw, raw) && !g.secretsCame(old.base) {
		old.raw = raw
		return old
	}
	return g.keepBase(name, raw, g.holdCluster(old.base, g.compileBase(name, raw)))
}

// compileBase compiles what many clusters have in common once for all of them.
func (g *graph) compileBase(name string, raw []byte) *clusterBase {
	refuse := func(err error) *clusterBase {
		err = fmt.Errorf("not a valid Cluster: %w", err)
		return &clusterBase{out: compiled.Cluster{Name: name, Refused: err}, socket: &transport{refused: err}, unprotected: true}
	}
	own, rest, err := g.common.cut(raw, ownFields)
	if err != nil {
		return refuse(err)
	}
	like := g.common.clusters[string(rest)]
	if like == nil {
		m := &clusterv3.Cluster{}
		if err := proto.Unmarshal(rest, m); err != nil {
			return refuse(err)
		}
		d := newDecoder()
		like = d.base(m)
		like.findings = []*tally{g.census.take(d, m)}
		like.out.Refused = errors.Join(like.out.Refused, refusedBy(like.findings...))
		g.common.clusters[string(rest)] = like
	}
	m := &clusterv3.Cluster{}
	if err := proto.Unmarshal(own, m); err != nil {
		return refuse(err)
	}
	b := like.own(m)
	b.out.Name = name
	b.findings = append(slices.Clip(like.findings), g.census.take(newDecoder(), m))
	b.out.Refused = errors.Join(b.out.Refused, refusedBy(b.findings[1:]...))
	return b
}

// ownFields are what a cluster has of its own where many are alike: the services of a waypoint that have no DestinationRule.
var ownFields = numbersOf(&clusterv3.Cluster{}, "name", "alt_stat_name", "eds_cluster_config", "load_assignment", "metadata")

// base compiles a Cluster without the fields that are its own. What cannot be compiled refuses the cluster as a whole: requests to
// it get a 503.
func (d *decoder) base(c *clusterv3.Cluster) *clusterBase {
	b := &clusterBase{orig: c.GetOriginalDstLbConfig()}
	out := &b.out
	errs := []error{b.setType(d, c)}
	out.ConnectTimeout = xdsvalue.Duration(c.GetConnectTimeout(), defaultConnectTimeout)

	out.LB, b.notes = d.loadBalancing(c)
	out.Limits = circuitBreakers(c.GetCircuitBreakers())
	out.Outlier = outlierDetection(c.GetOutlierDetection())

	notes, err := d.upstreamHTTP(c, out)
	errs = append(errs, err)
	b.notes = append(b.notes, notes...)
	b.unprotected = err != nil || c.GetTransportSocketMatcher() != nil

	b.socket = d.transport(c.GetTransportSocket())
	errs = append(errs, b.socket.refused)
	b.unprotected = b.unprotected || b.socket.refused != nil
	for _, m := range c.GetTransportSocketMatches() {
		t := d.transport(m.GetTransportSocket())
		errs = append(errs, t.refused)
		b.unprotected = b.unprotected || t.refused != nil
		match := map[string]string{}
		for k, v := range m.GetMatch().GetFields() {
			match[k] = v.GetStringValue()
		}
		b.matches = append(b.matches, socketMatch{m.GetName(), match, t})
	}
	if out.Dynamic != nil {
		b.dynamicHops()
	}
	if c.GetTransportSocketMatcher() != nil {
		errs = append(errs, errors.New("transport_socket_matcher is not supported"))
	}
	for _, f := range c.GetFilters() {
		if f.GetConfigDiscovery() != nil {
			errs = append(errs, fmt.Errorf("filters %q: config_discovery is not supported on a cluster", f.GetName()))
			continue
		}
		e, err := d.any(f.GetTypedConfig())
		if err != nil {
			errs = append(errs, fmt.Errorf("filters %q: %w", f.GetName(), err))
		} else if _, ok := inertExtensions[e.Type]; !ok {
			errs = append(errs, fmt.Errorf("filters %q: %s is not supported", f.GetName(), e.Type))
		}
	}
	b.secrets, out.TellsClient = b.socket.secrets, b.socket.tellsClient()
	for _, m := range b.matches {
		b.secrets = append(b.secrets, m.secrets...)
		out.TellsClient = out.TellsClient || m.tellsClient()
	}
	out.Refused = errors.Join(errs...)
	return b
}

// own returns a cluster like b with the fields of c that are its own.
func (b *clusterBase) own(c *clusterv3.Cluster) *clusterBase {
	of := *b
	of.out.Name, of.out.AltStatName, of.out.Metadata = c.GetName(), c.GetAltStatName(), c.GetMetadata()
	if of.kind == clusterv3.Cluster_EDS {
		of.edsName = c.GetEdsClusterConfig().GetServiceName()
		if of.edsName == "" {
			of.edsName = c.GetName()
		}
	} else {
		of.inline = c.GetLoadAssignment()
	}
	of.service(c.GetMetadata())
	if d := of.out.Dynamic; d != nil {
		own := *d
		if own.Under = of.out.Service.Host; !strings.HasPrefix(own.Under, "*") {
			own.Under = "" // whoever sends a name is bound by the routes alone
		}
		of.out.Dynamic = &own
	}
	return &of
}

func (b *clusterBase) setType(d *decoder, c *clusterv3.Cluster) error {
	if ct := c.GetClusterType(); ct != nil {
		return b.dynamic(d, ct)
	}
	switch b.kind = c.GetType(); b.kind {
	case clusterv3.Cluster_STATIC, clusterv3.Cluster_EDS, clusterv3.Cluster_ORIGINAL_DST:
	case clusterv3.Cluster_STRICT_DNS, clusterv3.Cluster_LOGICAL_DNS:
		b.out.DNS = &compiled.DNS{
			RefreshRate: xdsvalue.Duration(c.GetDnsRefreshRate(), 5*time.Second), // Envoy's default
			Jitter:      c.GetDnsJitter().AsDuration(),
			RespectTTL:  c.GetRespectDnsTtl(),
			KeepsLast:   c.GetType() == clusterv3.Cluster_LOGICAL_DNS,
			Family:      c.GetDnsLookupFamily(),
		}
	default:
		return fmt.Errorf("type %v is not supported", c.GetType())
	}
	return nil
}

// service reads what istiod says of the service behind the cluster, for telemetry.
func (b *clusterBase) service(m *corev3.Metadata) {
	istio := m.GetFilterMetadata()["istio"].GetFields()
	if list := istio["services"].GetListValue().GetValues(); len(list) > 0 {
		s := list[0].GetStructValue().GetFields()
		b.out.Service = telemetry.Service{
			Host: s["host"].GetStringValue(), Name: s["name"].GetStringValue(), Namespace: s["namespace"].GetStringValue(),
		}
	}
}

// build makes the program's cluster of the base and its assignment; nil means that none has come.
func (b *clusterBase) build(cla *endpointv3.ClusterLoadAssignment, from *reader) *compiled.Cluster {
	c := b.out
	c.Warm = true
	if b.edsName != "" {
		c.Warm = cla != nil
	} else {
		cla = b.inline
	}
	if c.Dynamic != nil {
		return &c
	}
	if b.kind == clusterv3.Cluster_ORIGINAL_DST {
		c.OriginalDst = b.originalDst()
		return &c
	}
	if cla == nil {
		return &c
	}
	if c.DNS != nil {
		dns := *c.DNS
		c.DNS = &dns
	}
	b.endpoints(&c, cla, from)
	c.Drop = dropped(cla.GetPolicy().GetDropOverloads())
	return &c
}

// originalDst is for ORIGINAL_DST clusters: the tunnel's own destination is dialled, without HBONE.
func (b *clusterBase) originalDst() *compiled.OriginalDst {
	port := uint16(b.orig.GetUpstreamPortOverride().GetValue())
	layers := b.socket.hops
	return &compiled.OriginalDst{
		Hops:    func(dst netip.AddrPort) []compiled.Hop { return append(dial(withPort(dst, port)), layers...) },
		Display: func(dst netip.AddrPort) string { return withPort(dst, port).String() },
	}
}
