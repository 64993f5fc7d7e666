package policydiff

import (
	"slices"
	"strings"
)

// The patterns of fields and members may contain "*", which matches any text.

// irrelevantSettings lists the settings that the report does not name.
var irrelevantSettings = []struct {
	reason string
	// members are the names of members at any depth of a field, such as resources in
	// values.pilot.resources.limits.cpu.
	members []string
	fields  []string
}{
	{
		reason: "telemetry only observes requests",
		members: []string{
			"accessLog*", "enableEnvoyAccessLogService", "enableTracing", "tracing", "enablePrometheusMerge",
			"proxyStatsMatcher", "defaultProviders", "logging", "logLevel", "componentLogLevel", "logAsJson",
		},
		fields: []string{
			"sidecar.istio.io/*LogLevel", "sidecar.istio.io/logLevel", "sidecar.istio.io/stats*", "prometheus.istio.io/*",
			anyProvider + "zipkin*", anyProvider + "datadog*", anyProvider + "skywalking*", anyProvider + "opentelemetry*",
			anyProvider + "prometheus*", anyProvider + "envoy*Als*", anyProvider + "envoy*AccessLog*",
		},
	},
	{
		reason: "a provider's name is part of its other fields, which change with it",
		fields: []string{anyProvider + "name"},
	},
	{
		reason:  "capacity does not affect which requests are allowed",
		members: []string{"resources", "replicas", "replicaCount", "autoscale*", "hpaSpec", "podDisruptionBudget", "concurrency"},
		fields:  []string{"sidecar.istio.io/proxyCPU*", "sidecar.istio.io/proxyMemory*"},
	},
	{
		reason:  "a pod has the same policies on every node",
		members: []string{"affinity", "nodeSelector", "tolerations", "topologySpreadConstraints", "priorityClassName"},
	},
	{
		reason: "timing decides only whether a request fails",
		members: []string{
			"connectTimeout", "tcpKeepalive", "dnsRefreshRate", "drainDuration", "*DrainDuration", "holdApplicationUntilProxyStarts",
		},
	},
	{
		reason:  "the comparison emulates one release of Istio, and finds a change of proxy itself",
		members: []string{"hub", "tag", "image", "imagePull*"},
		fields:  []string{"sidecar.istio.io/proxyImage"},
	},
	{
		reason: "the comparison of the destinations evaluates these in full",
		fields: []string{
			"sidecar.istio.io/inject", "gateway.istio.io/service-account", "traffic.sidecar.istio.io/includeInboundPorts",
			"traffic.sidecar.istio.io/excludeInboundPorts", "traffic.sidecar.istio.io/excludeOutboundPorts",
		},
	},
}

const anyProvider = "meshConfig.extensionProviders[*]."

// userNamedFields may contain names of the user's choice, such as a label named "image".
var userNamedFields = []string{"Ingress/*", "selector.*", "*labels.*", "*Labels.*", "*.envoyExtAuthz*"}

func isIrrelevant(field string) bool {
	if matchesAny(userNamedFields, field) {
		return false
	}
	var members []string
	for part := range strings.SplitSeq(field, ".") {
		// Other characters occur in the keys of annotations and lists, which are not members.
		if member, _, _ := strings.Cut(part, "["); !strings.ContainsAny(member, "/-]") {
			members = append(members, member)
		}
	}
	for _, row := range irrelevantSettings {
		isListed := func(member string) bool { return matchesAny(row.members, member) }
		if matchesAny(row.fields, field) || slices.ContainsFunc(members, isListed) {
			return true
		}
	}
	return false
}

func matchesAny(patterns []string, text string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return matches(pattern, text) })
}

func matches(pattern, text string) bool {
	parts := strings.Split(pattern, "*")
	rest, ok := strings.CutPrefix(text, parts[0])
	if len(parts) == 1 {
		return pattern == text
	}
	for i := 1; ok && i < len(parts)-1; i++ {
		_, rest, ok = strings.Cut(rest, parts[i])
	}
	return ok && strings.HasSuffix(rest, parts[len(parts)-1])
}
