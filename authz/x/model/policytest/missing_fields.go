package policytest

import (
	"errors"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// caseFields says how a case supplies the facts of its request.
var caseFields = proxypath.Means{Fields: map[proxypath.Fact]string{
	proxypath.Host:               "set host in the case or in defaults",
	proxypath.ClientAddress:      "set sourceIp in the case or in defaults",
	proxypath.DestinationAddress: "set destinationIp in the case or in defaults",
	proxypath.Port:               "set port in the case or in defaults",
	proxypath.ClientRole:         "set source in the case or in defaults",
	proxypath.Release:            `add "istio: 1.MINOR.PATCH" to the file of cases, or pass --istio to "waypoint authz test"`,
}}

// ExplainDoubt returns the error for a case whose decision is in doubt. It has a further
// line for each missing fact.
func ExplainDoubt(d *proxypath.Doubt) error {
	return errors.New(d.Reason() + "\n" + strings.Join(d.Remedies(caseFields), "\n"))
}
