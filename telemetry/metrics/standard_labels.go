package metrics

import (
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

const (
	unknownLabelValue        = "unknown"
	defaultCanonicalRevision = "latest"
)

// peerLabels returns the source and destination labels that every standard
// metric has. Their order and default values match Istio's stats filter with
// the reporter SERVER_GATEWAY.
func peerLabels(r *telemetry.Record, hostFallback bool) []labelPair {
	var none telemetry.Peer
	src, dst := r.Source, r.Destination
	if src == nil {
		src = &none
	}
	if dst == nil {
		dst = &none
	}
	host, name, namespace := destinationServiceLabels(r, hostFallback)
	return []labelPair{
		{"reporter", "waypoint"},
		{"source_workload", orDefault(src.Workload, unknownLabelValue)},
		{"source_canonical_service", orDefault(src.CanonicalService, unknownLabelValue)},
		{"source_canonical_revision", orDefault(src.CanonicalRevision, defaultCanonicalRevision)},
		// Prefer the namespace in the certificate, which is authenticated. The
		// one from workload discovery is only looked up by address.
		{
			"source_workload_namespace",
			orDefault(orDefault(spiffeNamespace(r.PeerPrincipal), src.Namespace), unknownLabelValue),
		},
		{"source_principal", orDefault(r.PeerPrincipal, unknownLabelValue)},
		{"source_app", orDefault(src.App, unknownLabelValue)},
		{"source_version", orDefault(src.Version, unknownLabelValue)},
		{"source_cluster", orDefault(src.Cluster, unknownLabelValue)},
		{"destination_workload", orDefault(dst.Workload, unknownLabelValue)},
		{"destination_workload_namespace", orDefault(dst.Namespace, unknownLabelValue)},
		{"destination_principal", orDefault(dst.Identity, unknownLabelValue)},
		{"destination_app", orDefault(dst.App, unknownLabelValue)},
		{"destination_version", orDefault(dst.Version, unknownLabelValue)},
		{"destination_service", orDefault(host, unknownLabelValue)},
		{"destination_canonical_service", orDefault(dst.CanonicalService, unknownLabelValue)},
		// Istio does not default to "latest" here.
		{"destination_canonical_revision", orDefault(dst.CanonicalRevision, unknownLabelValue)},
		{"destination_service_name", orDefault(name, unknownLabelValue)},
		{"destination_service_namespace", orDefault(namespace, unknownLabelValue)},
		{"destination_cluster", orDefault(dst.Cluster, unknownLabelValue)},
	}
}

// httpLabels returns the labels that HTTP metrics have in addition to the peer
// labels.
func httpLabels(r *telemetry.Record) []labelPair {
	protocol, status := "http", ""
	if r.GRPC {
		protocol = "grpc"
		status = grpcStatusLabel(r)
	}
	return []labelPair{
		{"request_protocol", protocol},
		{"response_code", strconv.Itoa(r.ResponseCode)},
		{"grpc_response_status", status},
		{"response_flags", r.Flags.String()},
		{"connection_security_policy", securityPolicyLabel(r)},
	}
}

// standardLabelNames is the set of the names of Istio's standard labels, as
// returned by peerLabels and httpLabels.
var standardLabelNames = func() map[string]bool {
	names := map[string]bool{}
	for _, l := range append(peerLabels(&telemetry.Record{}, false), httpLabels(&telemetry.Record{})...) {
		names[l.name] = true
	}
	return names
}()

// maxGRPCCode is the highest status code that gRPC defines, UNAUTHENTICATED.
const maxGRPCCode = 16

// grpcStatusLabel returns the value of the grpc_response_status label for r. As
// in Envoy, a response without a grpc-status gets the code that its HTTP status
// maps to, and a malformed or undefined status is "-1". The value is empty only
// if there was no response.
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

// tcpLabels returns the labels that TCP metrics have in addition to the peer
// labels.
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

// destinationServiceLabels returns the values of the destination_service,
// destination_service_name and destination_service_namespace labels. They are
// taken from the service in the cluster's metadata, or from the name of a
// special cluster such as PassthroughCluster. If hostFallback is true, the Host
// header provides the default host and name.
func destinationServiceLabels(r *telemetry.Record, hostFallback bool) (host, name, namespace string) {
	if hostFallback && r.Authority != "" {
		host = r.Authority
		name = r.Authority
	}
	switch {
	case isFallbackCluster(r.UpstreamCluster):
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
		name = r.Service.Name
		if name == "" {
			name, _, _ = strings.Cut(host, ".")
		}
	}
	return host, name, namespace
}

func isFallbackCluster(name string) bool {
	switch name {
	case "BlackHoleCluster", "PassthroughCluster", "InboundPassthroughCluster", "InboundPassthroughClusterIpv4",
		"InboundPassthroughClusterIpv6":
		return true
	}
	return false
}

// spiffeNamespace returns the namespace X of a principal of the form
// spiffe://trust.domain/ns/X/sa/Y, or "" if the principal has none.
func spiffeNamespace(principal string) string {
	p, _ := istioname.ParsePrincipal(principal)
	return p.Namespace
}

func orDefault(s, fallback string) string {
	if s != "" {
		return s
	}
	return fallback
}
