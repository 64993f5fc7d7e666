package authzcmd

import (
	"strings"
	"testing"
)

// ztunnelLog returns ztunnel access log lines for three connections from client
// to the cart's pods.
func ztunnelLog(client string) string {
	return strings.Repeat("2026-05-04T09:59:05.028709Z\tinfo\taccess\tconnection "+
		"complete\tsrc.addr=10.244.1.12:60059 src.identity=\"spiffe://"+client+
		`" dst.addr=10.244.1.10:15008 dst.hbone_addr=10.244.1.10:8080 dst.service="cart.shop.svc.cluster.local" direction="inbound"`+"\n", 3)
}

// TestReplayAndSuggestWithPodProxyLogs runs "authz replay" and "authz suggest"
// on access logs from ztunnels and sidecars instead of the waypoint.
//
// Those logs show the waypoint as the client and the pod's port as the
// destination. ztunnel logs also lack HTTP attributes. The commands must not
// mistake such entries for requests that the waypoint's policies deny.
func TestReplayAndSuggestWithPodProxyLogs(t *testing.T) {
	const (
		replay   = "replay -f m.yaml log"
		readers  = ", rules: [{from: [{source: {namespaces: [web]}}], to: [{operation: {methods: [GET]}}]}]"
		inbound  = `{"method":"GET","path":"/a","upstream_cluster":"inbound|8080||","downstream_local_address":"10.244.1.10:8080","requested_server_name":"outbound_.80_._.cart.shop.svc.cluster.local"}`
		outbound = `{"method":"GET","path":"/a","upstream_cluster":"outbound|80||cart.shop.svc.cluster.local"`
		waypoint = "cluster.local/ns/shop/sa/waypoint"
	)
	log := func(text string, objects ...string) map[string]string {
		return mergeFiles(filesFromManifests(objects...), map[string]string{"log": text})
	}
	withWaypoint := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "")
	runCommandCases(t, []commandCase{
		{
			"from the waypoint", log(ztunnelLog(waypoint), withWaypoint, policyYAML("p", cartTargetRef+readers)),
			replay, exitOK, "3 allowed",
		},
		{
			"… whom the pods refuse", log(ztunnelLog(waypoint), withWaypoint, policyYAML("p", cartSelector+readers)),
			replay, exitDenied, "3 denied",
		},
		{
			"before there is a waypoint", log(ztunnelLog(frontPrincipal), withWaypoint,
				policyYAML("p", cartTargetRef+readers)), replay, exitDenied, "the decision depends on the method",
		},
		{
			"the Service's port", log(ztunnelLog(frontPrincipal), withWaypoint,
				policyYAML("p", cartTargetRef+", rules: [{to: [{operation: {ports: ['80']}}]}]")), replay,
			exitOK, "3 allowed",
		},
		{
			"HTTP at a ztunnel", log(ztunnelLog(frontPrincipal), shopNamespaceYAML(ambientLabel),
				serviceYAML("cart", ""), policyYAML("p", cartSelector+readers)), replay, exitDenied, "3 denied",
		},
		{
			"the pods' port", log(inbound, shopNamespaceYAML(sidecarInjectionLabel), cartDeploymentYAML(""),
				policyYAML("p", cartSelector+", rules: [{to: [{operation: {ports: ['8080']}}]}]")), replay,
			exitOK, "1 allowed",
		},
		{
			"a client's sidecar has an identity", log(outbound+`,"principal":null}`,
				shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""),
				policyYAML("p", cartSelector+readers)), replay, exitDenied,
			"the decision depends on the client identity",
		},
		{"what a sidecar sends is for pods", log(outbound + "}"), "suggest log", exitOK, "!targetRefs:"},
		{
			"the waypoint is let in at the pods", log(ztunnelLog(waypoint), withWaypoint), "suggest -f m.yaml log",
			exitOK, "matchLabels:",
		},
		{
			"the selector of the Service", log(inbound, objectYAML("v1", "Service", "cart", "", "selector: {name: c}")),
			"suggest -f m.yaml log", exitOK, "name: c\n",
		},
	})
}
