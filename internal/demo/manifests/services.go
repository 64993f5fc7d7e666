package manifests

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// The demo allocates Service and pod addresses from these ranges. They are the
// defaults of a kind (Kubernetes in Docker) cluster, and hosts do not route
// them.
var (
	serviceCIDR        = netip.MustParsePrefix("10.96.0.0/16")
	podCIDR            = netip.MustParsePrefix("10.244.0.0/16")
	extraClientPodCIDR = netip.MustParsePrefix("10.246.0.0/16")
)

type serviceWithSourceManifest struct {
	*Service
	sourceManifest *manifestDocument
}

func (r *meshReader) readService(d *manifestDocument) error {
	spec, err := d.DecodeService()
	if err != nil {
		return err
	}
	switch {
	case spec.Type == "ExternalName":
		r.warnf(d, "skipped because an ExternalName Service points outside the mesh")
		return nil
	case spec.ClusterIP == "None":
		r.warnf(d, "skipped because a headless Service has no cluster IP for a waypoint to serve")
		return nil
	}
	s := &Service{Namespace: d.Namespace, Name: d.Name, Selector: spec.Selector, BuiltIn: d.file.BuiltIn}
	if spec.ClusterIP != "" {
		a, err := netip.ParseAddr(spec.ClusterIP)
		if err != nil {
			return d.Errorf("spec.clusterIP", "%v", err)
		}
		s.VIP = a
	}
	for i, p := range spec.Ports {
		if p.Protocol != "" && p.Protocol != "TCP" {
			r.warnf(d, "port %d is skipped because %s traffic bypasses waypoints", p.Port, p.Protocol)
			continue
		}
		if p.Port == 0 {
			return d.Errorf(fmt.Sprintf("spec.ports[%d].port", i), "missing")
		}
		s.Ports = append(s.Ports, Port{p.Name, p.Port, portProtocol(p), p.TargetPort, p.TargetPortName})
	}
	r.services = append(r.services, serviceWithSourceManifest{s, d})
	return nil
}

// portProtocol returns the protocol of p by Istio's rules: it uses appProtocol,
// or else the part of the port's name before the first dash. An unrecognized
// protocol is detected from the traffic, except on the well-known ports of
// server-first protocols, which are TCP.
func portProtocol(p manifest.ServicePortInfo) Protocol {
	name := p.AppProtocol
	switch name {
	case "kubernetes.io/h2c":
		return HTTP2
	case "kubernetes.io/ws":
		return HTTP
	case "kubernetes.io/wss":
		return TCP
	case "":
		name, _, _ = strings.Cut(p.Name, "-")
		if p.Name == "grpc-web" || strings.HasPrefix(p.Name, "grpc-web-") {
			name = "grpc-web"
		}
	}
	switch strings.ToLower(name) {
	case "http":
		return HTTP
	case "http2", "grpc", "grpc-web":
		return HTTP2
	case "tcp", "mongo", "redis", "mysql":
		return TCP
	case "https", "tls":
		return TLS
	}
	if slices.Contains([]uint16{25, 53, 3306, 27017}, p.Port) {
		return TCP
	}
	return AutoDetectProtocol
}

// resolveServices assigns a cluster IP to each Service that has none, and
// determines which Services use the waypoint.
func (r *meshReader) resolveServices() error {
	slices.SortFunc(r.services, func(a, b serviceWithSourceManifest) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
	})
	taken := map[netip.Addr]bool{}
	for _, s := range r.services {
		if s.VIP.IsValid() && taken[s.VIP] {
			return s.sourceManifest.Errorf("spec.clusterIP", "%s is already used by another Service", s.VIP)
		}
		taken[s.VIP] = true
	}
	for _, s := range r.services {
		if !s.VIP.IsValid() {
			s.VIP = allocateIP(serviceCIDR, s.Namespace+"/"+s.Name, taken)
		}
	}
	return r.enrollServices()
}

// allocateIP returns an address in the given prefix and adds it to the set
// taken. The address is derived from a hash of name. If that address is in use,
// the next free one is chosen.
func allocateIP(from netip.Prefix, name string, taken map[netip.Addr]bool) netip.Addr {
	h := fnv.New32a()
	_, _ = h.Write([]byte(name)) // writing to a hash cannot fail
	base := from.Addr().As4()
	for n := h.Sum32(); ; n++ {
		b := base
		binary.BigEndian.PutUint16(b[2:], uint16(n%0xfffd)+2)
		if a := netip.AddrFrom4(b); !taken[a] {
			taken[a] = true
			return a
		}
	}
}
