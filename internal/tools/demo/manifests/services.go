package manifests

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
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
	r.warnIstioSettings(d)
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
		declared := func(protocol string) bool {
			return strings.HasPrefix(strings.ToLower(cmp.Or(p.AppProtocol, p.Name))+"-", protocol+"-")
		}
		s.Ports = append(s.Ports, Port{
			Name:             p.Name,
			Number:           p.Port,
			Protocol:         mesh.PortProtocol(p.Port, p.Name, p.AppProtocol),
			TLS:              declared("https") || declared("tls"),
			GRPCWeb:          declared("grpc-web"),
			targetPortNumber: p.TargetPort,
			targetPortName:   p.TargetPortName,
		})
	}
	r.services = append(r.services, serviceWithSourceManifest{s, d})
	return nil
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
