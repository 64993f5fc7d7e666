package namedcallers

import (
	"net/netip"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// An addressTest is a field of a rule that lets some remote addresses pass, and no others.
type addressTest struct {
	field  string
	ranges []netip.Prefix
	// excludes is true if the addresses outside the ranges pass.
	excludes bool
}

// addressTests returns the tests of r that only a gateway can pass on behalf of a client.
func addressTests(r *dnf.ExpandedRule) (tests []addressTest) {
	for _, c := range r.Constraints {
		if c.Attribute.Kind != dnf.RemoteIP || r.Action() == securityv1beta1.AuthorizationPolicy_AUDIT {
			continue
		}
		isAllow := r.Action() == securityv1beta1.AuthorizationPolicy_ALLOW
		if len(c.Values) > 0 {
			ranges := parseRanges(c.Values)
			tests = append(tests, addressTest{field: c.FieldPath, ranges: ranges, excludes: !isAllow})
		}
		if len(c.NotValues) > 0 {
			ranges := parseRanges(c.NotValues)
			tests = append(tests, addressTest{field: c.NotValuesPath, ranges: ranges, excludes: isAllow})
		}
	}
	return tests
}

// parseRanges omits invalid values, which other checks report.
func parseRanges(values []string) (ranges []netip.Prefix) {
	for _, value := range values {
		if addr, err := netip.ParseAddr(value); err == nil {
			ranges = append(ranges, netip.PrefixFrom(addr, addr.BitLen()))
		} else if prefix, err := netip.ParsePrefix(value); err == nil {
			ranges = append(ranges, prefix)
		}
	}
	return ranges
}

// Most clusters take the addresses of their pods from usualPodRanges, and some from
// otherPodRanges.
var (
	usualPodRanges = parseRanges([]string{"10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"})
	otherPodRanges = parseRanges([]string{"100.64.0.0/10", "fc00::/7"})
)

// MayContainPods reports whether p overlaps a range from which clusters take the addresses
// of their pods.
func MayContainPods(p netip.Prefix) bool {
	return slices.ContainsFunc(usualPodRanges, p.Overlaps) || slices.ContainsFunc(otherPodRanges, p.Overlaps)
}

// mayExclude reports whether one of a caller's own addresses fails t. If they are not known,
// it reports whether the address of a pod could.
func (t addressTest) mayExclude(own []netip.Addr) bool {
	switch {
	case len(own) > 0:
		return slices.ContainsFunc(own, func(addr netip.Addr) bool {
			return t.covers(netip.PrefixFrom(addr, addr.BitLen())) == t.excludes
		})
	case t.excludes:
		return slices.ContainsFunc(t.ranges, MayContainPods)
	}
	return slices.ContainsFunc(usualPodRanges, func(pods netip.Prefix) bool { return !t.covers(pods) })
}

func (t addressTest) covers(inner netip.Prefix) bool {
	return slices.ContainsFunc(t.ranges, func(outer netip.Prefix) bool {
		return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
	})
}
