package metrics

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

const (
	unknownValue   = "unknown"
	latestRevision = "latest"
)

// peerLabels are the labels of every standard metric: who called whom. Order and fallbacks are those of Istio's stats
// filter with reporter SERVER_GATEWAY.
func peerLabels(r *telemetry.Record, hostFallback bool) []labelPair {
	var none telemetry.Peer
	src, dst := r.Source, r.Destination
	if src == nil {
		src = &none
	}
	if dst == nil {
		dst = &none
	}
	host, name, namespace := destinationService(r, hostFallback)
	return []labelPair{
		{"reporter", "waypoint"},
		{"source_workload", orDefault(src.Workload, unknownValue)},
		{"source_canonical_service", orDefault(src.CanonicalService, unknownValue)},
		{"source_canonical_revision", orDefault(src.CanonicalRevision, latestRevision)},
		// The namespace in the certificate is proven, the one of workload discovery is looked up by address.
		{
			"source_workload_namespace",
			orDefault(orDefault(spiffeNamespace(r.PeerPrincipal), src.Namespace), unknownValue),
		},
		{"source_principal", orDefault(r.PeerPrincipal, unknownValue)},
		{"source_app", orDefault(src.App, unknownValue)},
		{"source_version", orDefault(src.Version, unknownValue)},
		{"source_cluster", orDefault(src.Cluster, unknownValue)},
		{"destination_workload", orDefault(dst.Workload, unknownValue)},
		{"destination_workload_namespace", orDefault(dst.Namespace, unknownValue)},
		{"destination_principal", orDefault(dst.Identity, unknownValue)},
		{"destination_app", orDefault(dst.App, unknownValue)},
		{"destination_version", orDefault(dst.Version, unknownValue)},
		{"destination_service", orDefault(host, unknownValue)},
		{"destination_canonical_service", orDefault(dst.CanonicalService, unknownValue)},
		{"destination_canonical_revision", orDefault(dst.CanonicalRevision, unknownValue)}, // not "latest": as Istio has it
		{"destination_service_name", orDefault(name, unknownValue)},
		{"destination_service_namespace", orDefault(namespace, unknownValue)},
		{"destination_cluster", orDefault(dst.Cluster, unknownValue)},
	}
}

// httpLabels are what HTTP metrics have besides.
func httpLabels(r *telemetry.Record) []labelPair {
	protocol, status := "http", ""
	if r.GRPC {
		protocol, status = "grpc", grpcStatusLabel(r)
	}
	return []labelPair{
		{"request_protocol", protocol},
		{"response_code", strconv.Itoa(r.ResponseCode)},
		{"grpc_response_status", status},
		{"response_flags", r.Flags.String()},
		{"connection_security_policy", securityPolicyLabel(r)},
	}
}

// standard are the names of all labels above.
var standardLabelNames = func() map[string]bool {
	names := map[string]bool{}
	for _, l := range append(peerLabels(&telemetry.Record{}, false), httpLabels(&telemetry.Record{})...) {
		names[l.name] = true
	}
	return names
}()

// lastGRPC is the last code that gRPC defines: UNAUTHENTICATED.
const maxGRPCCode = 16

// grpcStatus is the answer's grpc-status. As in Envoy an answer without one has the code that its HTTP status maps to, one that gRPC
// does not define is -1, and only a request without any answer has none.
func grpcStatusLabel(r *telemetry.Record) string {
	code, ok := r.GRPCStatus.Code()
	switch {
	case r.GRPCStatus == telemetry.MalformedGRPC || code > maxGRPCCode:
		return "-1"
	case ok:
		return strconv.Itoa(code)
	case r.ResponseCode == 0:
		return ""
	}
	return strconv.Itoa(telemetry.HTTPToGRPC(r.ResponseCode))
}

// tcpLabels are what TCP metrics have besides.
func tcpLabels(r *telemetry.Record) []labelPair {
	return []labelPair{
		{"request_protocol", "tcp"},
		{"response_flags", r.Flags.String()},
		{"connection_security_policy", securityPolicyLabel(r)},
	}
}

func securityPolicyLabel(r *telemetry.Record) string {
	if r.PeerPrincipal != "" && r.LocalPrincipal != "" {
		return "mutual_tls"
	}
	return "none"
}

// destinationService names the destination: what the control plane said of the cluster, the name of a cluster that stands
// for no service, or (only if allowed) the Host header.
func destinationService(r *telemetry.Record, hostFallback bool) (host, name, namespace string) {
	if hostFallback && r.Authority != "" {
		host, name = r.Authority, r.Authority
	}
	switch {
	case isSpecialCluster(r.UpstreamCluster):
		name = r.UpstreamCluster
	case r.RouteName == "block_all":
		name = "BlackHoleCluster"
	case r.RouteName == "allow_any":
		name = "PassthroughCluster"
	case r.Service != nil:
		if r.Service.Host != "" {
			host = r.Service.Host
		}
		namespace = r.Service.Namespace
		if name = r.Service.Name; name == "" {
			name, _, _ = strings.Cut(host, ".")
		}
	}
	return host, name, namespace
}

func isSpecialCluster(name string) bool {
	switch name {
	case "BlackHoleCluster", "PassthroughCluster", "InboundPassthroughCluster", "InboundPassthroughClusterIpv4",
		"InboundPassthroughClusterIpv6":
		return true
	}
	return false
}

// spiffeNamespace is X of spiffe://trust.domain/ns/X/sa/Y.
func spiffeNamespace(principal string) string {
	_, rest, ok := strings.Cut(principal, "/ns/")
	if !ok {
		return ""
	}
	ns, _, _ := strings.Cut(rest, "/")
	return ns
}

func orDefault(s, fallback string) string {
	if s != "" {
		return s
	}
	return fallback
}
