package failures

import "fmt"

// A Hop is a step on the way to a pod in another network.
type Hop string

// The values of [Failure.Hop].
const (
	HopGateway       Hop = "gateway"        // connecting to the east-west gateway
	HopGatewayTunnel Hop = "gateway_tunnel" // asking it for a tunnel to the Service
	HopBehindGateway Hop = "behind_gateway" // reaching a pod's ztunnel through that tunnel
	HopPod           Hop = "pod"            // asking that ztunnel for the application
)

// A locatedEndpoint formats the endpoint of a failure together with its cluster.
type locatedEndpoint struct{ failure *Failure }

func (f *Failure) endpoint() locatedEndpoint { return locatedEndpoint{f} }

func (e locatedEndpoint) String() string {
	f := e.failure
	switch {
	case !f.ViaGateway:
		return f.Endpoint.String() + f.inCluster()
	case f.Endpoint.Kind == "":
		return fmt.Sprintf("a pod%s (behind east-west gateway %s)", f.inCluster(), f.Endpoint.Address)
	}
	return fmt.Sprintf("%s (behind east-west gateway %s)", e.shortName(), f.Endpoint.Address)
}

func (e locatedEndpoint) shortName() string {
	f := e.failure
	if f.ViaGateway && f.Endpoint.Kind == "" {
		return "the Service's pods" + f.inCluster()
	}
	return f.Endpoint.shortName() + f.inCluster()
}

// inCluster returns a phrase such as " in cluster west", or "" for an endpoint
// in the proxy's cluster.
func (f *Failure) inCluster() string {
	switch {
	case f.Cluster != "":
		return " in cluster " + f.Cluster
	case f.ViaGateway:
		return " in another network"
	}
	return ""
}

func (f *Failure) gateway() string {
	return "east-west gateway " + f.Endpoint.Address.String() + f.inCluster()
}

// explainRemoteConnectFailure explains why no tunnel to a pod in another
// network could be opened. The waypoint knows neither that pod's address nor
// its targetPort.
func (f *Failure) explainRemoteConnectFailure() (reason, hint string) {
	detail := f.formatTimeout() + ": " + f.detailOr("no response")
	service := f.Service.nameWithoutPort() + f.inCluster()
	switch {
	case f.Hop == HopGateway:
		return "failed to connect to " + f.gateway() + detail,
			"Check that the gateway has ready pods, that its address is reachable from this cluster, and that both clusters have the same root certificate."
	case f.Hop == HopGatewayTunnel:
		return fmt.Sprintf("%s did not open a tunnel to %s%s", f.gateway(), f.Service, detail),
			fmt.Sprintf("Check that %s has this port and the label istio.io/global=true. Also check the gateway's log and policies.", service)
	case f.Hop == HopBehindGateway:
		return fmt.Sprintf("%s accepted the tunnel, but no connection to a pod of %s behind it was established%s",
				f.gateway(), f.Service, detail),
			fmt.Sprintf("Check that %s has ready pods in the mesh, and that no policy on those pods or on the gateway blocks the connection (port 15008). "+
				"The gateway's log has the reason.", service)
	case f.Cause == PortClosed || f.Cause == EndpointDown:
		return fmt.Sprintf("%s does not accept connections on the targetPort of %s", f.endpoint(), f.Service),
			fmt.Sprintf("Check that the targetPort in %s is the container's port, and that the application is running there.", service)
	case f.Cause == EndpointDenied:
		return fmt.Sprintf("the ztunnel of %s denied the waypoint's connection", f.endpoint()),
			fmt.Sprintf("Check the AuthorizationPolicies whose selector matches the pods of %s. They must allow the identity of this cluster's waypoint.",
				service)
	}
	return fmt.Sprintf("failed to connect to %s of %s%s", f.endpoint(), f.Service, detail), f.reachabilityHint()
}
