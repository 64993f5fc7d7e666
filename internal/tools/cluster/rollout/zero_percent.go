package rollout

import (
	"slices"
	"strings"
)

// zeroPercentAnnotation lists the service accounts whose share of a waypoint a user
// has set to 0%, separated by commas. The labels alone would look like those of an
// interrupted first "waypoint apply", which a repetition must complete.
//
// It is on the Service that istiod creates for the Gateway. That Service lasts as
// long as the Gateway, has no manifest, and can change without a restart.
const zeroPercentAnnotation = "gowaypoint.io/accounts-at-zero-percent"

// gatewayService returns the Service that istiod has created for the waypoint w of
// this namespace, or nil.
func (sn *Snapshot) gatewayService(w waypointRef) *kubeObject {
	if !sn.hasGateway(w) || sn.findGateway(w.name).isManualGateway() {
		return nil
	}
	for i := range sn.Services {
		if s := &sn.Services[i]; s.isGatewayService() && s.Metadata.Labels[gatewayNameLabel] == w.name {
			return s
		}
	}
	return nil
}

// accountsAtZero returns the value of [zeroPercentAnnotation] for the waypoint w.
func (sn *Snapshot) accountsAtZero(w waypointRef) []string {
	s := sn.gatewayService(w)
	if s == nil {
		return nil
	}
	return strings.Fields(strings.ReplaceAll(s.Metadata.Annotations[zeroPercentAnnotation], ",", " "))
}

// recordZeroPercent adds the step that records whether the account's share is 0%, if
// that changes.
func (p *planner) recordZeroPercent() {
	sn, account := p.cluster, p.options.ServiceAccount
	service := sn.gatewayService(p.waypoint)
	if service == nil && p.deploys { // it exists by the time of this step
		service = &kubeObject{Kind: "Service"}
		service.Metadata.Namespace = p.waypoint.namespace
		service.Metadata.Name = p.waypoint.name
	}
	accounts := sn.accountsAtZero(p.waypoint)
	isZero := p.options.TrafficPercent == 0
	if sn.ByCommits || service == nil || isZero == slices.Contains(accounts, account) {
		return
	}
	if isZero {
		accounts = append(accounts, account)
	} else {
		accounts = slices.DeleteFunc(accounts, func(a string) bool { return a == account })
	}
	p.steps = append(p.steps, zeroPercentStep(service, accounts))
}

// zeroPercentStep returns the step that sets [zeroPercentAnnotation] on service.
func zeroPercentStep(service *kubeObject, accounts []string) KubectlStep {
	annotations := jsonObject{zeroPercentAnnotation: nil}
	if len(accounts) > 0 {
		annotations[zeroPercentAnnotation] = strings.Join(accounts, ",")
	}
	step := annotateStep(service, annotations)
	step.target = nil // the Service has no manifest
	return step
}
