package migrate

import (
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
)

// ruleSourceWithoutL7Fields returns the part of a source that ztunnel can
// evaluate.
func ruleSourceWithoutL7Fields(s *securityv1beta1.Source) *securityv1beta1.Source {
	s = proto.CloneOf(s)
	if s != nil {
		s.RequestPrincipals = nil
		s.NotRequestPrincipals = nil
		s.RemoteIpBlocks = nil
		s.NotRemoteIpBlocks = nil
	}
	return s
}

// l4Operation returns the part of an operation that ztunnel can evaluate.
func l4Operation(o *securityv1beta1.Operation) *securityv1beta1.Operation {
	return &securityv1beta1.Operation{Ports: o.GetPorts(), NotPorts: o.GetNotPorts()}
}

func sourceNeedsHTTP(f *securityv1beta1.Rule_From) bool {
	return proto.Size(ruleSourceWithoutL7Fields(f.GetSource())) != proto.Size(f.GetSource())
}

func operationNeedsHTTP(t *securityv1beta1.Rule_To) bool {
	return proto.Size(l4Operation(t.GetOperation())) != proto.Size(t.GetOperation())
}

func whenConditionRequiresL7(c *securityv1beta1.Condition) bool {
	return !slices.Contains([]string{
		"source.ip", "source.namespace", "source.principal", "destination.ip", "destination.port",
	}, c.GetKey())
}

func ruleNeedsHTTP(r *securityv1beta1.Rule) bool {
	return slices.ContainsFunc(r.GetFrom(), sourceNeedsHTTP) || slices.ContainsFunc(r.GetTo(), operationNeedsHTTP) ||
		slices.ContainsFunc(r.GetWhen(), whenConditionRequiresL7)
}

// stripL7Conditions removes from the DENY rule r the HTTP conditions, which
// ztunnel cannot evaluate. The remaining rule is broader: it matches every
// connection that could carry a request that the original rule denies.
func stripL7Conditions(r *securityv1beta1.Rule) {
	for _, f := range r.From {
		f.Source = ruleSourceWithoutL7Fields(f.GetSource())
	}
	for _, t := range r.To {
		t.Operation = l4Operation(t.GetOperation())
	}
	r.When = slices.DeleteFunc(r.When, whenConditionRequiresL7)
	dropMatchAll(r)
}

// dropMatchAll removes the "from" list of r if any of its sources is empty, and
// the "to" list if any of its operations is empty. An empty entry is meant to
// match everything, but Istio rejects it. Omitting the list has the intended
// meaning and is valid.
func dropMatchAll(r *securityv1beta1.Rule) {
	if slices.ContainsFunc(r.From, func(f *securityv1beta1.Rule_From) bool { return proto.Size(f.GetSource()) == 0 }) {
		r.From = nil
	}
	if slices.ContainsFunc(r.To, func(t *securityv1beta1.Rule_To) bool { return proto.Size(t.GetOperation()) == 0 }) {
		r.To = nil
	}
}

func policyTestsDestinationPort(spec *securityv1beta1.AuthorizationPolicy) bool {
	return slices.ContainsFunc(spec.GetRules(), func(r *securityv1beta1.Rule) bool {
		return slices.ContainsFunc(r.GetTo(), func(t *securityv1beta1.Rule_To) bool {
			return proto.Size(l4Operation(t.GetOperation())) > 0
		}) ||
			slices.ContainsFunc(r.GetWhen(), func(c *securityv1beta1.Condition) bool {
				return c.GetKey() == "destination.port"
			})
	})
}

// A portMap maps each pod port to the Service ports that route to it.
type portMap map[uint64][]string

// mapPorts returns the mapping from pod ports to the ports of the Service s. It
// returns nil if a target port is unknown or differs between workloads.
func (p *migrationPlanner) mapPorts(s *backedService) portMap {
	ports := portMap{}
	for _, port := range s.Ports {
		target := p.originalMesh.PodPort(s.Object, port.Number, s.workloads[0])
		for _, w := range s.workloads {
			if target == 0 || p.originalMesh.PodPort(s.Object, port.Number, w) != target {
				return nil
			}
		}
		ports[uint64(target)] = append(ports[uint64(target)], strconv.Itoa(int(port.Number)))
	}
	return ports
}

// translateRulePorts replaces the pod ports of r with Service ports. It returns
// false if the rule can no longer match, because the Service does not expose
// its ports.
func (m portMap) translateRulePorts(r *securityv1beta1.Rule) bool {
	canMatch, hadTo := true, len(r.To) > 0
	r.To = slices.DeleteFunc(r.To, func(t *securityv1beta1.Rule_To) bool {
		o := t.GetOperation()
		return o != nil && !m.rewritePorts(&o.Ports, &o.NotPorts)
	})
	r.When = slices.DeleteFunc(r.When, func(c *securityv1beta1.Condition) bool {
		if c.GetKey() != "destination.port" {
			return false
		}
		canMatch = m.rewritePorts(&c.Values, &c.NotValues) && canMatch
		return len(c.Values)+len(c.NotValues) == 0
	})
	canMatch = canMatch && hadTo == (len(r.To) > 0)
	dropMatchAll(r)
	return canMatch
}

// rewritePorts replaces the pod ports in a rule's ports and notPorts lists with
// the corresponding Service ports. Pod ports that the Service does not expose
// are dropped. It returns false if ports was not empty and all of its entries
// were dropped.
func (m portMap) rewritePorts(ports, notPorts *[]string) bool {
	hadPorts := len(*ports) > 0
	for _, list := range []*[]string{ports, notPorts} {
		var translated []string
		for _, text := range *list {
			port, _ := strconv.ParseUint(text, 10, 16) // The policy has been validated.
			translated = append(translated, m[port]...)
		}
		*list = translated
	}
	return hadPorts == (len(*ports) > 0)
}
