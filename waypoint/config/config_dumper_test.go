package config

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// dumpConfig formats a compiled configuration as readable text, for fixtures
// and comparisons.
func dumpConfig(config *compiled.Config) string {
	d := &configDumper{seenChains: map[*compiled.Chain]bool{}}
	for _, l := range config.Listeners {
		d.writeLine(0, "listener %s %v", l.Name, l.Addresses)
		d.writeError(1, l.ConfigErr)
		if l.TLS != nil {
			d.writeLine(1, "TLS secrets %v", tlsSecretNames(l.TLS.Context))
		}
		if l.Chain != nil {
			d.writeChain(1, l.Chain)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(config.Clusters)) {
		d.writeCluster(config.Clusters[name])
	}
	return d.buf.String()
}

type configDumper struct {
	buf        strings.Builder
	seenChains map[*compiled.Chain]bool
}

func (d *configDumper) writeLine(depth int, format string, args ...any) {
	d.buf.WriteString(strings.Repeat("  ", depth))
	fmt.Fprintf(&d.buf, format, args...)
	d.buf.WriteByte('\n')
}

func (d *configDumper) writeError(depth int, err error) {
	if err != nil {
		d.writeLine(depth, "REFUSED %s", strings.ReplaceAll(err.Error(), "\n", "; "))
	}
}

func (d *configDumper) writeChain(depth int, c *compiled.Chain) {
	d.writeLine(depth, "chain %q", c.Name)
	d.writeError(depth+1, c.ConfigErr)
	for _, n := range c.NetworkFilters {
		d.writeLine(depth+1, "network %s", n.Name())
	}
	if h := c.HTTP; h != nil {
		d.writeLine(depth+1, "http server=%s normalize=%v upgrades=%v", h.ServerName, h.NormalizePath, h.Upgrades)
		for _, f := range h.Filters {
			d.writeLine(depth+2, "filter %s", f.Name())
		}
		if h.Routes != nil {
			d.writeLine(depth+2, "routes %s", h.Routes.Name)
		}
	}
	if t := c.TCP; t != nil {
		d.writeLine(depth+1, "tcp %v idle=%v", t.Clusters, t.IdleTimeout)
	}
}

func (d *configDumper) writeCluster(c *compiled.Cluster) {
	d.writeLine(0, "cluster %s", c.Name)
	d.writeError(1, c.ConfigErr)
	if !c.Warm {
		d.writeLine(1, "not warm")
	}
	d.writeLine(1, "connect=%v protocol=%v lb=%v panic=%v%%", c.ConnectTimeout,
		[]string{"http/1.1", "http/2", "downstream"}[c.Protocol], c.LB.Policy, c.LB.PanicThreshold)
	if c.LB.LoadReports != nil {
		d.writeLine(1, "load reports %+v", *c.LB.LoadReports)
	}
	if o := c.Outlier; o != nil && (o.ErrorStatuses != nil || o.FailurePercentage != nil) {
		d.writeLine(1, "ejects by errors %v, percentage %+v", o.ErrorStatuses, o.FailurePercentage)
	}
	for _, ep := range c.Endpoints {
		d.writeLine(1, "endpoint %s priority=%d weight=%d health=%d workload=%q", ep.DisplayName, ep.Priority,
			ep.Weight, ep.Health, ep.Workload)
		d.writeError(2, ep.ConfigErr)
		d.printUpstreamDialSteps(2, ep.Hops)
	}
	if c.DNS != nil {
		for _, n := range c.DNS.Names {
			d.writeLine(1, "resolve %s port %d every %v", n.Host, n.Port, c.DNS.RefreshRate)
			d.printUpstreamDialSteps(2, n.Template.Hops)
		}
	}
	if o := c.OriginalDst; o != nil {
		dst := netip.MustParseAddrPort("10.9.8.7:80")
		d.writeLine(1, "original destination, say %s: %s", dst, o.DisplayName(dst))
		d.printUpstreamDialSteps(2, o.Hops(dst))
	}
	if c.InternalListener != nil {
		d.writeInternalListener(1, c.InternalListener)
	}
}

func (d *configDumper) printUpstreamDialSteps(depth int, hops []compiled.Hop) {
	for _, h := range hops {
		switch {
		case h.Dial != "":
			d.writeLine(depth, "dial %s", h.Dial)
		case h.TLS != nil:
			d.writeLine(depth, "TLS secrets %v", tlsSecretNames(h.TLS.Context))
		case h.Connect != nil:
			d.writeLine(depth, "CONNECT %s over %s idle=%v max=%d", h.Connect.Authority, h.Connect.Cluster,
				h.IdleTimeout, h.MaxRequests)
			for _, f := range h.Connect.Headers {
				d.writeLine(depth+1, "%s: %s", f.Name, f.Value)
			}
		default:
			d.writeLine(depth, "PROXY v%d", h.ProxyProtocol)
		}
	}
}

func (d *configDumper) writeInternalListener(depth int, x *compiled.InternalListener) {
	d.writeLine(depth, "dispatch %s original-dst=%v http-inspector=%v but %v, wait %v", x.Name, x.RestoresOriginalDst,
		x.HTTPInspector, x.HTTPInspectorDisabled, x.InspectTimeout)
	d.writeError(depth+1, x.ConfigErr)
	for _, a := range slices.Sorted(maps.Keys(x.Authorities)) {
		d.writeLine(depth+1, "authority %s", a)
		d.writePorts(depth+2, x.Authorities[a])
	}
	all := map[string]*compiled.PortMatch{}
	x.Addresses.ForEach(func(p netip.Prefix, m *compiled.PortMatch) { all[p.String()] = m })
	for _, p := range slices.Sorted(maps.Keys(all)) {
		d.writeLine(depth+1, "range %s", p)
		d.writePorts(depth+2, all[p])
	}
	if x.DefaultMatch != nil {
		d.writeLine(depth+1, "else")
		d.writePorts(depth+2, x.DefaultMatch)
	}
}

func (d *configDumper) writePorts(depth int, m *compiled.PortMatch) {
	for _, p := range slices.Sorted(maps.Keys(m.Ports)) {
		d.writeChainsByProtocol(depth, fmt.Sprintf("port %d", p), m.Ports[p])
	}
	if m.AnyPort != nil {
		d.writeChainsByProtocol(depth, "any port", m.AnyPort)
	}
}

func (d *configDumper) writeChainsByProtocol(depth int, prefix string, m *compiled.ProtocolMatch) {
	one := func(label string, c *compiled.Chain) {
		if c == nil {
			return
		}
		if d.seenChains[c] {
			d.writeLine(depth, "%s -> chain %q as above", label, c.Name)
			return
		}
		d.seenChains[c] = true
		d.writeLine(depth, "%s ->", label)
		d.writeChain(depth+1, c)
	}
	one(prefix, m.Chain)
	one(prefix+" http/1.0", m.HTTP10)
	one(prefix+" http/1.1", m.HTTP11)
	one(prefix+" h2c", m.H2C)
	one(prefix+" otherwise", m.Default)
	for _, source := range slices.Sorted(maps.Keys(m.BySource)) {
		d.writeChainsByProtocol(depth, prefix+" from "+source, m.BySource[source])
	}
}

// tlsSecretNames returns the names of the secrets that a TLS context refers to.
func tlsSecretNames(context interface {
	GetCommonTlsContext() *tlsv3.CommonTlsContext
}) (names []string) {
	for _, s := range referencedSecrets(context.GetCommonTlsContext()) {
		names = append(names, s.Name)
	}
	return names
}
