package proxypath

// Kinds that affect requests from outside the namespaces on their path.
var (
	// meshWideKinds apply to all namespaces if they are in the root namespace.
	meshWideKinds = []string{
		"AuthorizationPolicy", "PeerAuthentication", "RequestAuthentication", "EnvoyFilter", "WasmPlugin",
		"TrafficExtension", "ConfigMap",
	}
	// clientKinds determine which proxy a client has.
	clientKinds = []string{"Namespace", "Workload", "Gateway"}
	// clientProxyKinds configure the Envoy of a client, from its own namespace or
	// from the root namespace.
	clientProxyKinds = []string{
		"Sidecar", "DestinationRule", "VirtualService", "HTTPRoute", "GRPCRoute", "EnvoyFilter", "WasmPlugin",
		"TrafficExtension",
	}
)

// addUnreadable records the objects that could not be read and that could affect
// a request through proxies.
func (f *pathFinder) addUnreadable(proxies []Proxy) {
	set := f.manifests
	f.addUnknowns(0, set.Unreadable(f.foundPaths.Destination.Namespace))
	f.addUnknowns(0, set.Unreadable(f.backend.Namespace))
	for i := range proxies {
		f.addUnknowns(i, set.Unreadable(proxies[i].GatewayOrWorkload.Namespace))
	}
	f.addUnknowns(0, set.Unreadable(set.RootNamespace(), meshWideKinds...))
	client := f.client.unreadableNamespace
	hasEnvoy := f.client.hasSidecar || f.client.isGateway
	if client != "" {
		f.addUnknowns(0, set.Unreadable(client, clientKinds...))
	}
	if client != "" && hasEnvoy {
		f.addUnknowns(0, set.Unreadable(client, clientProxyKinds...))
	}
	if hasEnvoy {
		f.addUnknowns(0, set.Unreadable(set.RootNamespace(), clientProxyKinds...))
	}
}
