package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// accountsAnnotation lists the service accounts of a Gateway, separated by
// commas. The Gateway does not record its percentage, because istiod replaces
// its pods whenever an annotation changes.
const accountsAnnotation = "gowaypoint.io/service-accounts"

// accountsOf returns the service accounts that the waypoint w is meant for. A
// Gateway that records none is recognized by its default name.
func (sn *Snapshot) accountsOf(w waypointRef) []string {
	if !sn.hasGateway(w) {
		return nil
	}
	if list := sn.findGateway(w.name).Metadata.Annotations[accountsAnnotation]; list != "" {
		return strings.Fields(strings.ReplaceAll(list, ",", " "))
	}
	return slices.DeleteFunc(sn.serviceAccounts(), func(account string) bool { return WaypointName(account) != w.name })
}

// isKnownAccountWaypoint reports whether more than its name shows that w is the
// waypoint of a service account: the Gateway records one, or a command has moved
// a Service to it. Otherwise, it may have been made by hand for a single Service.
func (sn *Snapshot) isKnownAccountWaypoint(w waypointRef) bool {
	if len(sn.accountsOf(w)) == 0 {
		return false
	}
	return sn.findGateway(w.name).Metadata.Annotations[accountsAnnotation] != "" ||
		slices.ContainsFunc(sn.Services, func(s kubeObject) bool { return s.isLabeledFor(w) && s.isMarkedAsMoved() })
}

// isForOtherAccount reports whether w is the waypoint of service accounts, of
// which the Service or pod o has none.
func (sn *Snapshot) isForOtherAccount(w waypointRef, o *kubeObject) bool {
	accounts := sn.accountsOf(w)
	return len(accounts) > 0 && !sn.runsAs(o, accounts...)
}

// podsOf returns the application pods behind o, which is a Service or a pod.
func (sn *Snapshot) podsOf(o *kubeObject) (pods []*kubeObject) {
	switch o.Kind {
	case "Pod":
		pods = append(pods, o)
	case "Service":
		for i := range sn.Pods {
			if o.selectsPod(&sn.Pods[i]) {
				pods = append(pods, &sn.Pods[i])
			}
		}
	}
	return slices.DeleteFunc(pods, (*kubeObject).isGatewayPod)
}

// runsAs reports whether a pod behind o has one of the service accounts.
func (sn *Snapshot) runsAs(o *kubeObject, accounts ...string) bool {
	return slices.ContainsFunc(sn.podsOf(o), func(p *kubeObject) bool {
		return slices.Contains(accounts, p.serviceAccount())
	})
}

// templateAccounts returns the service accounts of the workloads without pods
// that the Service s selects.
func (sn *Snapshot) templateAccounts(s *kubeObject) (accounts []string) {
	templates, _ := sn.templatesWithoutPods() // memberNotes reports what is left out
	for _, p := range templates {
		if s.selectsPod(p) {
			accounts = append(accounts, p.serviceAccount())
		}
	}
	return accounts
}

// scaledDownServices returns the Services that select a workload of the service
// account that has no pods.
func (sn *Snapshot) scaledDownServices(account string) (services []*kubeObject) {
	for _, s := range sn.Services {
		if slices.Contains(sn.templateAccounts(&s), account) {
			services = append(services, &s)
		}
	}
	return services
}

// wouldRunAs reports whether the Service s, which has no pods, belongs to account.
// Without a workload to show that, s follows the only account of its waypoint w.
func (sn *Snapshot) wouldRunAs(s *kubeObject, account string, w waypointRef) bool {
	if accounts := sn.templateAccounts(s); len(accounts) > 0 {
		return slices.Contains(accounts, account)
	}
	return slices.Equal(sn.accountsOf(w), []string{account})
}

// sharesPods reports whether the Service s selects a pod behind o.
func (sn *Snapshot) sharesPods(s, o *kubeObject) bool {
	return slices.ContainsFunc(sn.podsOf(o), s.selectsPod)
}

// A membership relates Services and pods to a service account's waypoint.
type membership struct {
	services, pods []*kubeObject // should use the waypoint
	strays         []*kubeObject // those of them that do not
	optedOut       []*kubeObject // belong to the account, but have chosen otherwise
	labeled        []*kubeObject // name the waypoint, whatever their account
	percent        int           // of the rollout; 0 if the account does not use the waypoint
}

// has reports whether the account has a Service or a Pod, even if that has opted out.
func (m *membership) has(kind string) bool {
	all := slices.Concat(m.services, m.pods, m.optedOut)
	return slices.ContainsFunc(all, func(o *kubeObject) bool { return o.Kind == kind })
}

// optOut exempts the strays for which chooses returns true.
func (m *membership) optOut(chooses func(*kubeObject) bool) {
	for _, o := range m.strays {
		if chooses(o) {
			m.optedOut = append(m.optedOut, o)
		}
	}
	isOptedOut := func(o *kubeObject) bool { return slices.Contains(m.optedOut, o) }
	m.services = slices.DeleteFunc(m.services, isOptedOut)
	m.pods = slices.DeleteFunc(m.pods, isOptedOut)
	m.strays = slices.DeleteFunc(m.strays, isOptedOut)
}

// membersOf decides what should use the waypoint w: the pods of the service
// account, and the Services that select them. Once the account uses w, a label
// for another waypoint opts out. Until then, it is where the rollout starts from.
// The label "none" always opts out.
func (sn *Snapshot) membersOf(w waypointRef, account string) (m membership) {
	isForAccount := slices.Contains(sn.accountsOf(w), account)
	for _, o := range slices.Concat(sn.Services, sn.Pods) {
		if o.isLabeledFor(w) {
			m.labeled = append(m.labeled, &o)
		}
		isLabeledService := o.Kind == "Service" && o.isLabeledFor(w)
		isScaledDown := isLabeledService && len(sn.podsOf(&o)) == 0 && sn.wouldRunAs(&o, account, w)
		if !isScaledDown && !sn.runsAs(&o, account) {
			continue
		}
		if o.Kind == "Service" {
			m.services = append(m.services, &o)
		} else {
			m.pods = append(m.pods, &o)
		}
		percent, uses := sn.shareOf(&o, w)
		isSmallestShare := m.percent == 0 || percent < m.percent
		if percent > 0 && isSmallestShare {
			m.percent = min(percent, 100) // a weight can be any number
		}
		if !uses {
			m.strays = append(m.strays, &o)
		}
	}
	m.optOut((*kubeObject).refusesWaypoints)
	if isForAccount && m.percent > 0 {
		m.optOut(func(o *kubeObject) bool {
			return sn.findGateway(w.name).takes(o.trafficType()) && sn.choosesWaypoint(o)
		})
	}
	m.strays = slices.DeleteFunc(m.strays, func(o *kubeObject) bool { return !o.isLive() })
	return m
}

// straysOf returns the strays of all accounts of the waypoint w.
func (sn *Snapshot) straysOf(w waypointRef) (strays []*kubeObject) {
	for _, account := range sn.accountsOf(w) {
		strays = append(strays, sn.membersOf(w, account).strays...)
	}
	return strays
}

// choosesWaypoint reports whether o has a waypoint label that is no leftover: one
// that a manifest has restored after a move, or that names a deleted waypoint or
// that of another account.
func (sn *Snapshot) choosesWaypoint(o *kubeObject) bool {
	own, named := o.labeledWaypoint()
	_, missing := sn.gateway(own)
	isRestored := o.Metadata.Labels[useWaypointLabel] == o.Metadata.Annotations[previousWaypointAnnotation]
	return o.refusesWaypoints() || (named && !missing && !isRestored && !sn.isForOtherAccount(own, o))
}

func (o *kubeObject) refusesWaypoints() bool { return o.Metadata.Labels[useWaypointLabel] == "none" }

// optedOutError returns an error if nothing is left of the traffic that a command
// was to move, because of the label "none".
func (p *planner) optedOutError(m *membership) error {
	i := slices.IndexFunc(m.optedOut, (*kubeObject).refusesWaypoints)
	if i < 0 || len(p.services)+len(p.pods) > 0 || m.percent > 0 || p.options.TrafficPercent == 0 {
		return nil
	}
	o := m.optedOut[i]
	return fmt.Errorf("nothing can move, because %s has the label %s=none: to give it a waypoint, remove the label from %s and from its manifest",
		o.destination(), useWaypointLabel, annotatedPart(o.destination()))
}

func (sn *Snapshot) unknownAccountError(account string) error {
	return fmt.Errorf("no pod in namespace %s uses service account %s; service accounts in use: %s",
		sn.namespaceName(), account, cmp.Or(strings.Join(sn.serviceAccounts(), ", "), "none"))
}

// memberNotes describes what a move of m leaves out or takes along.
func (sn *Snapshot) memberNotes(m *membership, o *DedicatedWaypointOptions) (notes []string) {
	for _, s := range m.services {
		for _, p := range sn.podsOf(s) {
			if p.serviceAccount() != o.ServiceAccount {
				addOnce(&notes, "Service %s also selects pods of service account %s; its traffic to those pods will use the waypoint too",
					s.Metadata.Name, p.serviceAccount())
			}
		}
		if s.isHeadless() && o.TrafficType == "service" {
			addOnce(&notes, "left out: Service %s is headless, so its traffic moves only with --for all", s.Metadata.Name)
		}
	}
	for _, s := range m.labeled {
		isOtherService := s.Kind == "Service" && !slices.Contains(m.services, s)
		if isOtherService && len(sn.podsOf(s)) == 0 && len(sn.templateAccounts(s)) == 0 {
			addOnce(&notes, "left out: Service %s has no pods, and no workload shows its service account", s.Metadata.Name)
		}
	}
	if o.TrafficPercent == 0 {
		return notes
	}
	for _, other := range m.optedOut {
		addOnce(&notes, "left out: %s has the label %s=%s", other.destination(), useWaypointLabel, other.Metadata.Labels[useWaypointLabel])
	}
	templates, unread := sn.templatesWithoutPods()
	for _, p := range templates {
		if p.serviceAccount() == o.ServiceAccount {
			addOnce(&notes, "left out: %s %s has no pods; run the command again when it has some", p.Metadata.Owners[0].Kind, p.Metadata.Name)
		}
	}
	return append(notes, unread...)
}
