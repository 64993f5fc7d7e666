package authzcmd

import (
	"strings"
	"testing"
)

// These tests cover traffic from a waypoint that the input does not give its destination.

// routedMeshYAML returns a mesh in which only the Service front has a waypoint, and a route
// sends its requests to cart.
func routedMeshYAML() string {
	return shopNamespaceYAML(ambientLabel) + gatewayYAML("waypoint", "istio-waypoint", "") + serviceYAML("cart", "") +
		cartDeploymentYAML("") + withLabel(serviceYAML("front", ""), "istio.io/use-waypoint: waypoint") +
		httpRouteYAML("r", "kind: Service, group: '', name: front", "{backendRefs: [{name: cart, port: 80}]}")
}

func TestSuggestRecognizesOutboundClusterOfWaypoint(t *testing.T) {
	line := func(fields string) string {
		return strings.Replace(clusterLogLine("outbound|80||cart.shop.svc.cluster.local", 200), "{", "{"+fields, 1)
	}
	const address = `"downstream_local_address":"10.96.0.10:80",`
	suggest := func(log string) map[string]string { return map[string]string{"m.yaml": routedMeshYAML(), "log": log} }
	const command = "suggest -f m.yaml log"
	fromGateway := line(`"authority":"www.example.com",` + address)
	runCommandCases(t, []commandCase{
		{"host and address", suggest(line(`"authority":"front.shop",` + address)), command, exitOK, "name: front-as-seen"},
		{"only the host", suggest(line(`"authority":"front.shop:80",`)), command, exitOK, "name: front-as-seen"},
		{"gateway", suggest(fromGateway + podCallLine(frontPrincipal)), command, exitOK, "name: cart-as-seen"},
	})
	const denied = `policy shop/cart-as-seen would deny the waypoint "shop/waypoint"`
	runMissingWaypointCases(t, "suggest", []missingWaypointCase{
		{"no host", routedMeshYAML(), line(address), "", exitError, denied},
		{"only a gateway's log", routedMeshYAML(), fromGateway, "", exitError, denied},
	})
}

func TestSuggestAdmitsReportedWaypoints(t *testing.T) {
	const (
		open  = "# Service/shop/cart gets no policy for its callers, and stays open to every client"
		moved = "cluster.local/ns/shop/sa/cart-waypoint"
	)
	gateway, cart := gatewayYAML("waypoint", "istio-waypoint", ""), serviceYAML("cart", "")+cartDeploymentYAML("")
	labeled := shopNamespaceYAML(useWaypointLabels) + gateway + cart
	unlabeled := shopNamespaceYAML(ambientLabel) + gateway + cart
	movedCall := strings.Replace(waypointCallLine, "shop/waypoint", "shop/cart-waypoint", 1)
	fromWaypoint := podCallLine(shopWaypointPrincipal)
	files := func(mesh, log string) map[string]string { return map[string]string{"m.yaml": mesh, "log": log} }
	const suggest = "suggest log -f m.yaml"
	runCommandCases(t, []commandCase{
		{"chart after a move", files(gateway+cart, movedCall+podCallLine(moved)), suggest, exitOK, moved},
		{"ztunnel reports the new waypoint", files(labeled, movedCall+podCallLine(moved)), suggest, exitOK, "name: cart-pods-as-seen"},
		{
			"other trust domain", files(labeled, movedCall+podCallLine("corp/ns/shop/sa/cart-waypoint")),
			suggest + " --trust-domain corp", exitOK, "name: cart-pods-as-seen",
		},
		{"no move", files(labeled, waypointCallLine+fromWaypoint), suggest, exitOK, "name: cart-pods-as-seen"},

		{"ztunnel reports only the waypoint", files(unlabeled, fromWaypoint), suggest, exitOK, open},
		{"without the Namespace", files(cart, podCallLine(moved)), suggest, exitOK, open},
		{"without manifests", files("", fromWaypoint), "suggest log", exitOK, open},
		{"the waypoint has a policy", files(cart+allowRulesYAML("p", cartTargetRef, frontRule), fromWaypoint), suggest, exitOK, "!" + open},
		{"backend of a route", files(routedMeshYAML(), fromWaypoint), suggest, exitOK, "!" + open},
		{"ordinary client", files(unlabeled, podCallLine(frontPrincipal)), suggest, exitOK, "!" + open},
	})
}

func TestReplayNamesRoutes(t *testing.T) {
	const note = "calls that HTTPRoute shop/r sends to another Service are evaluated there, without the policies of the Service that was called"
	policy := allowRulesYAML("p", strings.Replace(cartTargetRef, "cart", "front", 1), getRule)
	direct := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") + serviceYAML("cart", "") + serviceYAML("front", "") + policy
	toItself := httpRouteYAML("r", "kind: Service, group: '', name: cart", "{backendRefs: [{name: cart, port: 80}]}")
	grpc := strings.Replace(routedMeshYAML(), "kind: HTTPRoute", "kind: GRPCRoute", 1)
	files := func(mesh, log string) map[string]string { return map[string]string{"m.yaml": mesh, "log": log} }
	const replay = "replay -f m.yaml log -o json"
	runCommandCases(t, []commandCase{
		{"route", files(routedMeshYAML()+policy, waypointCallLine), replay, exitOK, note},
		{"route that is not evaluated", files(grpc+policy, waypointCallLine), replay, exitOK, "GRPCRoute shop/r"},
		{"no route", files(direct, waypointCallLine), replay, exitOK, "!Route"},
		{"route to the same Service", files(direct+toItself, waypointCallLine), replay, exitOK, "!Route"},
		{"access log", files(routedMeshYAML()+policy, waypointLogLine("front")), replay, exitOK, "!Route"},
	})
}
