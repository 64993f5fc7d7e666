package proxypath

import "github.com/gowaypoint/gowaypoint/internal/shared/istioname"

// This file says how the user can settle a [Doubt]. Each fact has one remedy, which depends
// on what the input already has.

// Means describes how the user of a command can supply facts.
type Means struct {
	// Fields has an instruction for each fact that is part of a request: [Host],
	// [ClientAddress], [DestinationAddress] and [Port]. That for [ClientRole] says how to
	// supply the client's identity. A command without --cluster also needs one for [Release].
	Fields map[Fact]string
	// CanReadCluster is true if the command has the flag --cluster.
	CanReadCluster bool
}

// Remedies returns a line for each fact that d lacks, such as "the host is not known: pass
// --host HOST".
func (d *Doubt) Remedies(m Means) (lines []string) {
	if g := d.Guess; g != nil {
		return []string{"the " + g.Service.Kind + "'s waypoint is not known: pass --waypoint " + g.Name()}
	}
	for _, fact := range d.Facts {
		lines = append(lines, string(fact)+" is not known: "+d.remedy(fact, m))
	}
	return lines
}

func (d *Doubt) remedy(fact Fact, m Means) string {
	isAddressOfPods := fact == WaypointAddress || fact == PodAddress
	switch {
	case d.steps[fact] != "":
		return d.steps[fact]
	case fact == Release && m.CanReadCluster:
		return StepToNameRelease
	case isAddressOfPods && d.hasCluster:
		return "wait until its pods are running"
	case isAddressOfPods && m.CanReadCluster:
		return "pass --cluster"
	case fact == WaypointAddress:
		return "admit the waypoint by its identity instead"
	case fact == PodAddress:
		return "add the Pods with their status.podIP to the input"
	case fact == TargetPort:
		return "add a Deployment or Pod that declares that port to the input"
	}
	return m.Fields[fact]
}

// StepToNameRelease is the remedy for [Release]. It has no example, because a user who
// copied one would get a definite result for the wrong release.
const StepToNameRelease = "pass --istio 1.MINOR.PATCH or --cluster"

// showProxyOfDump is the remedy for [WaypointProxy] if the input is Envoy configuration.
const showProxyOfDump = "use the proxy's whole config dump, which has a bootstrap section"

// stepToShowProxy returns the remedy for [WaypointProxy] if the input lacks the waypoint p.
func stepToShowProxy(p *Proxy) string {
	if p.Target.Gateway.Name == "" {
		return "add the Service, its Namespace and the Gateway of its waypoint to the input"
	}
	return "add the waypoint's Gateway to the input"
}

// stepToShowRole returns the remedy for [ClientRole], or "" if the identity is missing.
func stepToShowRole(identity string) string {
	if identity == "" {
		return ""
	}
	return "add the workload or Gateway of " + istioname.TrimScheme(identity) + " to the input"
}
