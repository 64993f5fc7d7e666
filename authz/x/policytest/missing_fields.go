package policytest

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// factSteps says how a user can supply each fact.
var factSteps = map[proxypath.Fact]string{
	proxypath.Host:               "set host in the case or in defaults",
	proxypath.ClientAddress:      "set sourceIp in the case or in defaults",
	proxypath.DestinationAddress: "set destinationIp in the case or in defaults",
	proxypath.Port:               "set port in the case or in defaults",
	proxypath.WaypointAddress:    "a case cannot set that address, so admit the waypoint by its identity",
	proxypath.PodAddress:         "add the Pods with their status.podIP to the input, or remove destination.ip from the pods' policies",
	proxypath.TargetPort:         "add a Deployment or Pod that declares that port to the input, or use the number in the Service",
}

// evaluate evaluates the request of a case. It returns an error if the decision depends
// on a host, port or address that q lacks.
func (r *policyTestRunner) evaluate(options proxypath.Options, q query.Query) (*proxypath.AuthzResultsByPath, error) {
	result, err := r.evaluator.Evaluate(options, &q)
	if err != nil {
		return nil, err
	}
	facts := r.evaluator.FindMissingFacts(result, &q, nil)
	if len(facts) == 0 {
		return result, nil
	}
	decide := func(trial query.Query) (string, error) { return r.evaluator.Outcome(options, &trial) }
	deciding, examples, err := facts.Try(q, decide)
	if err != nil {
		return nil, err
	}
	if deciding != nil {
		var names, steps []string
		for _, i := range deciding {
			names = append(names, string(facts[i].Fact))
			steps = append(steps, factSteps[facts[i].Fact])
		}
		return nil, fmt.Errorf("the decision depends on %s; %s", strings.Join(names, " and "), strings.Join(steps, "; "))
	}
	// Any value will do, but a missing one may not: hosts: ["*"] does not match it.
	q = facts.Apply(q, examples[0])
	settled, err := r.evaluator.Evaluate(options, &q)
	if err != nil {
		return nil, err
	}
	asGiven, _ := result.PolicyDecision()
	if decision, _ := settled.PolicyDecision(); decision != asGiven || q.PodIP.IsValid() {
		return settled, nil
	}
	return result, nil
}
