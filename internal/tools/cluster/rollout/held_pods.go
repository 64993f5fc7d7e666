package rollout

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// This file protects the pods that hold an earlier configuration, because the
// current one has a mistake. New pods and other waypoints would fail those
// requests. Undoing the change would not help: the old pods are gone, and a pod
// forgets a Service that has left.

// A holdCheck finds the holds that a plan would end.
type holdCheck struct {
	*Effects
	cluster *Snapshot
}

// newHoldCheck returns a check that adds its findings to e.
func (sn *Snapshot) newHoldCheck(e *Effects) *holdCheck {
	return &holdCheck{Effects: e, cluster: sn}
}

// checkRestarts reports the configuration that is lost when steps restart a
// waypoint. If isRollback is true, the steps may replace pods that fail already.
func (c *holdCheck) checkRestarts(steps []KubectlStep, isRollback bool) {
	for _, r := range findRestarts(steps) {
		c.checkRestart(r, isRollback)
	}
}

// checkRollout checks the steps of apply, canary or delete, which make the given
// moves. Unlike switch, these commands do not run preflight on an Envoy.
func (c *holdCheck) checkRollout(steps []KubectlStep, moves []move) {
	c.checkRestarts(steps, false)
	for _, r := range findRestarts(steps) {
		c.checkEnvoy(r.waypoint)
	}
	for _, m := range moves {
		if m.from != noWaypoint {
			c.checkMove(m)
			c.checkEnvoy(m.from)
		}
		// The primary waypoint never lost the Service, so a canary can be rolled back.
		if m.to != noWaypoint && m.to != c.primaryWaypoint(m.destination) {
			c.checkEnvoy(m.to)
		}
	}
}

// primaryWaypoint returns the waypoint that the label of the Service or
// ServiceEntry d names today, regardless of any canary.
func (c *holdCheck) primaryWaypoint(d istio.Object) waypointRef {
	o := c.cluster.findDestination(d)
	if o == nil {
		return noWaypoint
	}
	return c.cluster.in(d.Namespace).effectiveWaypoint(o)
}

// checkEnvoy reports the waypoint w if it runs an Envoy that has rejected its
// listener. That listener has all Services, so one mistake holds every one of them.
func (c *holdCheck) checkEnvoy(w waypointRef) {
	for _, p := range c.readyProxies(w) {
		if p.rejectionErr != nil {
			addOnce(&c.NotChecked, "whether Envoy in pod %s has rejected its configuration: %s", p.pod, oneLine(p.rejectionErr))
		} else if p.hasRejectedListener {
			addOnce(&c.Unsafe, "waypoint %s runs Envoy, which has rejected its latest configuration and holds an earlier one. "+
				"It cannot add a Service or take one back, and new pods would lack that configuration", w)
			addOnce(&c.Fixes, "Correct the mistake that this command names: %s",
				c.cluster.kubectl.WaypointCommandLine("preflight", w.name, "-n", w.namespace))
		}
	}
}

func (c *holdCheck) checkRestart(r *restart, isRollback bool) {
	isEnded := func(p *proxyStatus, _ *problems.Problem) bool {
		// Undoing a rollout that is stuck keeps the pods from before it.
		staysInPlace := r.newImage != nil && p.image == *r.newImage
		return !staysInPlace
	}
	if c.addHolds(r.waypoint, isRollback, isEnded) {
		addOnce(&c.Unsafe, "this change would replace the pods of waypoint %s, and only they have the earlier configuration", r.waypoint)
	}
}

func (c *holdCheck) checkMove(m move) {
	isEnded := func(_ *proxyStatus, hold *problems.Problem) bool {
		return len(hold.Services) == 0 || slices.ContainsFunc(hold.Services, func(host string) bool {
			return c.cluster.hasHost(m.destination, host)
		})
	}
	if c.addHolds(m.from, false, isEnded) {
		addOnce(&c.Unsafe, "this change would move %s away from waypoint %s, and moving it back would not restore the earlier configuration",
			m.destination, m.from)
	}
}

// addHolds reports the holds of the waypoint w for which isEnded returns true. It
// reports whether ending them is unsafe.
func (c *holdCheck) addHolds(w waypointRef, isRollback bool, isEnded func(*proxyStatus, *problems.Problem) bool) bool {
	var unsafe, lost mistakeList
	proxies := c.readyProxies(w)
	for _, p := range proxies {
		list := &unsafe
		if p.rejectsAllClients() || (isRollback && p.failsClosed()) {
			list = &lost
		}
		for _, problem := range p.problems() {
			if problem.Kind == problems.ConfigStale && isEnded(p, &problem) {
				list.add(p.pod, &problem)
			}
		}
	}
	for _, m := range lost {
		addOnce(&c.Lost, "the earlier configuration that waypoint %s holds because of %s", w, m.summary)
	}
	for _, m := range unsafe {
		c.addMistake(m, len(proxies))
	}
	return len(unsafe) > 0
}

// addMistake reports m, unless another waypoint or Service has led to it already.
func (c *holdCheck) addMistake(m *mistakeReport, replicas int) {
	if !slices.ContainsFunc(c.Unsafe, func(text string) bool { return strings.HasPrefix(text, m.summary) }) {
		c.Unsafe = append(c.Unsafe, m.message(replicas))
	}
	addOnce(&c.Fixes, "%s", m.action)
}

// readyProxies returns the ready replicas of w, and reports what it cannot read.
func (c *holdCheck) readyProxies(w waypointRef) []*proxyStatus {
	proxies, err := c.cluster.readProxiesOf(w)
	if err != nil {
		addOnce(&c.NotChecked, "whether waypoint %s holds an earlier configuration: %s", w, oneLine(err))
	}
	proxies = slices.DeleteFunc(proxies, func(p *proxyStatus) bool { return !p.ready })
	for _, p := range proxies {
		if p.err != nil {
			addOnce(&c.NotChecked, "whether pod %s holds an earlier configuration: %s", p.pod, oneLine(p.err))
		}
	}
	return proxies
}

// readProxiesOf queries the replicas of the waypoint w, which may be in any namespace.
func (sn *Snapshot) readProxiesOf(w waypointRef) ([]*proxyStatus, error) {
	n := sn.in(w.namespace)
	if n == nil {
		return nil, errors.New("its namespace was not read")
	}
	workload, err := n.workload(w.name)
	if err = cmp.Or(n.unread[podKind], err); err != nil {
		return nil, err
	}
	return n.readProxies(workload.pods), nil
}

// hasHost reports whether requests to host, an element of
// [problems.Problem.Services], are addressed to d.
func (sn *Snapshot) hasHost(d istio.Object, host string) bool {
	switch d.Kind {
	case "Service":
		return strings.HasPrefix(host, d.Name+"."+d.Namespace+".svc.")
	case "ServiceEntry":
		entry := sn.findDestination(d)
		return entry == nil || slices.Contains(listAt(entry.spec, "hosts"), any(host))
	}
	return host == problems.PodIPs
}
