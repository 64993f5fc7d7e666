// Package istioname parses and formats the names that Istio gives to Envoy
// clusters and to workload identities.
package istioname

import (
	"strconv"
	"strings"
)

// These are the directions of a [Cluster].
const (
	Inbound    = "inbound"     // a port of a sidecar's own pod
	InboundVIP = "inbound-vip" // a Service that a waypoint serves
	Outbound   = "outbound"    // a Service that the proxy calls
)

// A Cluster is the name of an Envoy cluster, such as
// "outbound|80|v2|cart.shop.svc.cluster.local" or
// "inbound-vip|80|http/v2|cart.shop.svc.cluster.local". A waypoint's filter
// chains have the same names as its clusters.
type Cluster struct {
	Direction string
	Port      uint16 // 0 if the name has none
	Protocol  string // only for InboundVIP
	Subset    string
	Host      string
}

// ParseCluster parses a cluster name. If istiod would not generate name,
// ParseCluster returns the zero Cluster and false.
func ParseCluster(name string) (Cluster, bool) {
	parts := strings.Split(name, "|")
	if len(parts) != 4 {
		return Cluster{}, false
	}
	port, err := strconv.ParseUint(parts[1], 10, 16)
	if err != nil && parts[1] != "" {
		return Cluster{}, false
	}
	c := Cluster{Direction: parts[0], Port: uint16(port), Subset: parts[2], Host: parts[3]}
	if c.Direction == InboundVIP {
		c.Protocol, c.Subset, _ = strings.Cut(parts[2], "/")
	}
	return c, true
}

// String returns the name as istiod writes it.
func (c Cluster) String() string {
	third := c.Protocol + c.Subset
	if c.Protocol != "" && c.Subset != "" {
		third = c.Protocol + "/" + c.Subset
	}
	return c.Direction + "|" + strconv.Itoa(int(c.Port)) + "|" + third + "|" + c.Host
}

// ClusterHost returns the host at the end of a cluster name, or "" if name has
// another form. Unlike [ParseCluster], it does not allocate.
func ClusterHost(name string) string {
	if i := strings.LastIndexByte(name, '|'); i >= 0 {
		return name[i+1:]
	}
	return ""
}
