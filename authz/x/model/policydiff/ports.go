package policydiff

import (
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// servicePorts maps container ports to Service ports. Policies that sidecars or
// ztunnel enforce refer to container ports, but requests are generated with the
// ports that clients dial.
type servicePorts map[string][]string

func newServicePorts(evaluators ...*evaluator) servicePorts {
	s := servicePorts{}
	for _, ev := range evaluators {
		for _, plan := range ev.plans {
			dialed := strconv.Itoa(int(plan.DestinationPort))
			for _, path := range plan.Paths {
				for _, proxy := range path.Proxies {
					seen := strconv.Itoa(int(proxy.Port))
					if proxy.Target.Workload != nil && !slices.Contains(s[seen], dialed) {
						s[seen] = append(s[seen], dialed)
					}
				}
			}
		}
	}
	return s
}

func (s servicePorts) translate(values []string) (out []string) {
	for _, v := range values {
		if dialed := s[v]; dialed != nil {
			out = append(out, dialed...)
		} else {
			out = append(out, v) // no Service port routes to it
		}
	}
	return out
}

func (s servicePorts) translatePolicies(policies []istio.Policy) []istio.Policy {
	out := slices.Clone(policies)
	for i := range out {
		p := &out[i]
		if len(s) == 0 || len(manifest.TargetRefs(p)) > 0 {
			continue
		}
		p.Spec = proto.CloneOf(p.Spec)
		for _, rule := range p.Spec.GetRules() {
			for _, to := range rule.GetTo() {
				if o := to.GetOperation(); o != nil {
					o.Ports, o.NotPorts = s.translate(o.GetPorts()), s.translate(o.GetNotPorts())
				}
			}
			for _, c := range rule.GetWhen() {
				if c.GetKey() == "destination.port" {
					c.Values, c.NotValues = s.translate(c.GetValues()), s.translate(c.GetNotValues())
				}
			}
		}
	}
	return out
}

// RedeclaredPorts returns the ports of destination that one set declares as TCP
// and the other as HTTP. [Compare] does not predict what happens to other
// protocols on an HTTP port: a waypoint rejects them, and a client's sidecar may
// forward them without its identity.
func RedeclaredPorts(destination istio.Object, before, after *manifest.Set) (out []uint16) {
	wasHTTP := map[uint16]bool{}
	for _, p := range before.Ports(destination) {
		if !before.IsSniffed(destination, p.Number) {
			wasHTTP[p.Number] = p.HTTP
		}
	}
	for _, p := range after.Ports(destination) {
		if was, ok := wasHTTP[p.Number]; ok && was != p.HTTP && !after.IsSniffed(destination, p.Number) {
			out = append(out, p.Number)
		}
	}
	return out
}
