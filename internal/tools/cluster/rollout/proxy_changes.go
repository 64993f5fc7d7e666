package rollout

import (
	"cmp"

	"github.com/gowaypoint/gowaypoint/authz/x/model/waypointpod"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// The comparison of a plan covers the policies alone. This file notes that traffic moves
// between Envoy and gowaypoint, which decide some odd requests differently. That is never
// unsafe, because a return to Envoy is the way out of trouble with gowaypoint.

const proxyDifferencesURL = guidesURL + "unexpected-403.md"

// noteProxyChange records that the Gateway next runs another proxy than old, whose
// traffic it gets.
func (c *comparison) noteProxyChange(old, next *kubeObject) {
	was, is := c.cluster.proxyOf(old), c.cluster.proxyOf(next)
	if was == is || was == "" || is == "" {
		return
	}

	effect := "denies some paths, hosts and forwarded addresses that Envoy allows"
	if is == query.Envoy {
		effect = "allows some paths, hosts and forwarded addresses that gowaypoint denies"
	}
	addOnce(&c.ProxyChanges, "traffic moves from %s to %s at waypoint %s/%s, which %s: see %s",
		was, is, next.namespace(), next.Metadata.Name, effect, proxyDifferencesURL)
}

// proxyOf returns the proxy that the Gateway g runs, or "" if that is not known.
func (sn *Snapshot) proxyOf(g *kubeObject) query.Implementation {
	n := cmp.Or(sn.in(g.namespace()), sn)
	if n.requestsEnvoy(g) {
		return query.Envoy
	}

	image, _ := n.readDefaultImage()
	image = cmp.Or(image, g.Metadata.Annotations[proxyImageAnnotation])
	if g.isManualGateway() {
		w, err := n.workload(g.Metadata.Name)
		if err != nil || len(w.pods) == 0 {
			return ""
		}
		image = w.pods[0].Proxy().Image
	}
	if waypointpod.RunsEnvoy(image) {
		return query.Envoy
	}
	return query.Gowaypoint
}
