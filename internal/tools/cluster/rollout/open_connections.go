package rollout

import (
	"fmt"
	"slices"
	"strings"
)

// hasWaypoint reports whether ztunnel sends the connections to o, a Service or a pod,
// through a waypoint.
func (sn *Snapshot) hasWaypoint(o *kubeObject) bool {
	w := sn.effectiveWaypoint(o)
	g, missing := sn.gateway(w)
	if w == noWaypoint || missing {
		return false
	}
	if g == nil {
		return true // It could not be read.
	}
	allowsNamespace := w.namespace == sn.namespaceName() || g.allows(&sn.Namespace)
	return allowsNamespace && g.takes(o.trafficType())
}

// OpenConnectionAdvice says what to restart if steps make the named waypoint the first
// one of a Service or a pod. ztunnel chooses a waypoint only when a connection opens, so
// open connections keep bypassing it. The result is "" if there can be none.
func (sn *Snapshot) OpenConnectionAdvice(waypoint string, steps []KubectlStep) string {
	w := waypointRef{sn.namespaceName(), waypoint}
	next := sn.withObjects(sn.objectsAfter(steps))
	restarted := map[string]bool{}
	for _, step := range steps {
		for _, p := range step.podPatches {
			restarted[p.name] = step.target.replacesPods()
		}
	}
	usesWaypoint := map[string]bool{}
	for _, o := range slices.Concat(next.Services, next.Pods) {
		usesWaypoint[o.key()] = next.effectiveWaypoint(&o) == w && next.hasWaypoint(&o)
	}
	var destinations, commands []string
	for _, o := range slices.Concat(sn.Services, sn.Pods) {
		if !usesWaypoint[o.key()] || sn.hasWaypoint(&o) || o.isHeadless() {
			continue
		}
		for _, p := range sn.podsOf(&o) {
			if !p.isLive() || restarted[p.Metadata.Name] {
				continue
			}
			addOnce(&destinations, "%s", o.destination())
			if isReplaceable := len(p.Metadata.Owners) > 0 && !p.isJobPod(); isReplaceable {
				addOnce(&commands, "%s", sn.restartCommand(p))
			}
		}
	}
	if len(destinations) == 0 {
		return ""
	}
	advice := fmt.Sprintf("connections to %s that were open before the change bypass the waypoint and its policies until you restart the clients",
		strings.Join(destinations, ", "))
	if len(commands) > 0 {
		advice += ", or run: " + strings.Join(commands, " && ")
	}
	return advice
}

// restartCommand returns the command that makes the owner of the pod p replace it.
func (sn *Snapshot) restartCommand(p *kubeObject) string {
	owner, _, err := sn.findPodTemplate(p)
	if err == nil && strings.HasPrefix(owner.APIVersion, "apps/") && owner.replacesPods() {
		return sn.kubectl.CommandLine(append([]string{"rollout", "restart"}, owner.kubectlArgs()...)...)
	}
	return sn.kubectl.CommandLine(p.command("delete")...)
}
