package authzcmd

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// applyUnknownPort changes a DENY in out to DEPENDS if the Service is not in the
// input, and the request may be allowed on some port. An ALLOW needs no such check,
// because an unknown port matches every DENY rule and no ALLOW rule.
func (ch *checker) applyUnknownPort(
	c *cobra.Command, out *checkResult, a *proxypath.AuthzResultsByPath, options proxypath.Options,
) error {
	set, to := ch.manifests, a.Destination
	// Policies alone are evaluated for the request as given, unless they leave it
	// open which of them apply.
	asGiven := set.HasOnlyPolicies(to.Namespace) && (len(a.Paths) == 1 || set.IsTargeted(to))
	if out.Decision != "DENY" || a.DestinationPort != 0 || to.Kind != "Service" || set.Defines(to) || asGiven {
		return nil
	}
	for _, port := range portsToTry(set, a.Paths) {
		options.Port = port
		trial, err := ch.retry(c)(options)
		if err != nil {
			return err
		}
		decision, _ := trial.OverallDecision()
		if decision == proxypath.Deny {
			continue
		}
		out.markUncertain("the port is one that the policies deny",
			"the decision depends on the port, and "+manifest.ObjectName(to)+" is not in the input")
		step := fmt.Sprintf("to get a definite result, pass the port with --port, such as --port %d", port)
		if decision == proxypath.DependsOnProxyPath {
			step = trial.NextStep(set, options, ch.retry(c)) +
				fmt.Sprintf("; also pass the port, such as --port %d", port)
		}
		out.Notes = []string{step} // The others describe the denial.
		return nil
	}
	return nil
}

// portsToTry returns the ports that the policies on paths name, and one that they
// do not. It returns nil if they name none.
func portsToTry(set *manifest.Set, paths []proxypath.ProxySequence) (ports []uint16) {
	var names []string
	for _, w := range paths {
		for i := range w.Proxies {
			for _, p := range set.PoliciesFor(&w.Proxies[i].Target.Target) {
				for _, rule := range p.Spec.GetRules() {
					for _, to := range rule.GetTo() {
						names = append(names, to.GetOperation().GetPorts()...)
						names = append(names, to.GetOperation().GetNotPorts()...)
					}
					for _, when := range rule.GetWhen() {
						if when.GetKey() == "destination.port" {
							names = append(names, slices.Concat(when.GetValues(), when.GetNotValues())...)
						}
					}
				}
			}
		}
	}
	for _, name := range names {
		if port, err := strconv.ParseUint(name, 10, 16); err == nil && port != 0 {
			ports = append(ports, uint16(port))
		}
	}
	if ports == nil {
		return nil
	}
	slices.Sort(ports)
	other := uint16(80)
	for other != 0 && slices.Contains(ports, other) {
		other++
	}
	return append(slices.Compact(ports), other)
}
