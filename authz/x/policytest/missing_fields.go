package policytest

import (
	"cmp"
	"errors"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// factSteps says how a user can supply each fact.
var factSteps = map[proxypath.Fact]string{
	proxypath.Host:               "set host in the case or in defaults",
	proxypath.ClientAddress:      "set sourceIp in the case or in defaults",
	proxypath.DestinationAddress: "set destinationIp in the case or in defaults",
	proxypath.Port:               "set port in the case or in defaults",
	proxypath.WaypointAddress:    "a case cannot set that address, so admit the waypoint by its identity",
	proxypath.PodAddress:         "add the Pods with their status.podIP to the input, or remove destination.ip from the pods' policies",
	proxypath.WaypointProxy:      "add " + proxypath.ShowProxyStep,
	proxypath.ClientRole:         "add the client's workload or Gateway to the input",
	proxypath.TargetPort:         "add a Deployment or Pod that declares that port to the input, or use the number in the Service",
}

// ExplainDoubt returns the error for a case whose decision is in doubt.
func ExplainDoubt(d *proxypath.Doubt) error {
	parts := []string{d.Reason()}
	if d.Guess != nil {
		parts = append(parts, d.Guess.NextStep())
	}
	for _, fact := range d.Facts {
		parts = append(parts, cmp.Or(d.Steps[fact], factSteps[fact]))
	}
	return errors.New(strings.Join(parts, "; "))
}
