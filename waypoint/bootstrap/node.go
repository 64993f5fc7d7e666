package bootstrap

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/structpb"
	meshv1 "istio.io/api/mesh/v1alpha1"
)

// IstioVersion is what the node advertises as ISTIO_VERSION unless the environment overrides it. istiod
// gates what it generates by it: 1.28 and 1.29 bring Zipkin options and formatter span tags, 1.29.2 the
// `istio.hashable_string` filter state, 1.30 the option not to propagate trace context. 1.32 passes all
// of these gates and is the newest line that this program is tested with, so a gate that a later istiod
// adds keeps off what we have not seen.
const IstioVersion = "1.32.0"

// Labels that decide what istiod sends.
const (
	gatewayNameLabel            = "gateway.networking.k8s.io/gateway-name"
	managedLabel                = "gateway.istio.io/managed"
	managedByMeshController     = "istio.io-mesh-controller"
	managedByEastWestController = "istio.io-eastwest-controller"
	localityLabel               = "topology.istio.io/locality"
	legacyLocalityLabel         = "istio-locality"
)

// AllowNoGatewayName is the environment variable that turns [ErrNoGatewayName] into a report.
const EnvAllowNoGatewayName = "WAYPOINT_ALLOW_NO_GATEWAY_NAME"

// ErrNoGatewayName is returned when the pod's labels lack the Gateway's name. istiod attaches policies
// that have targetRefs by that label alone; without it, it drops them all without a word and the waypoint
// would let through what they forbid. Envoy starts and does so. The label is looked for where istiod may
// find it in our node: the pod's labels and ISTIO_METAJSON_LABELS. A waypoint that is really meant to run
// without (selector policies only) sets WAYPOINT_ALLOW_NO_GATEWAY_NAME=true.
var ErrNoGatewayName = errors.New("the pod has no label " + gatewayNameLabel +
	", so istiod would skip every policy that targets this Gateway; set the label to the Gateway's name, or set " +
	EnvAllowNoGatewayName + "=true to start anyway")

// checkLabels enforces ErrNoGatewayName and reports the labels that change what istiod generates.
func checkLabels(labels map[string]string, env envReader) error {
	if labels[gatewayNameLabel] == "" {
		if !env.getBool(EnvAllowNoGatewayName, false) {
			return ErrNoGatewayName
		}
		env.reports.add(true, "label "+gatewayNameLabel, "", "is missing: policies with targetRefs are NOT enforced")
	}
	switch v := labels[managedLabel]; v {
	case managedByMeshController:
	case managedByEastWestController:
		env.reports.add(true, "label "+managedLabel, v,
			"east-west gateways are not supported; inner CONNECT requests are rejected")
	default:
		env.reports.add(false, "label "+managedLabel, v,
			"istiod treats this gateway as unmanaged and sends it no multi-network resources; the expected value is "+
				managedByMeshController)
	}
	return nil
}

// newNode builds the xDS node: ID `waypoint~<ip>~<pod>.<namespace>~<domain>` and the metadata by which
// istiod recognises the waypoint (pkg/bootstrap/config.go in Istio).
func (b *Bootstrap) newNode(env envReader, version string) (*corev3.Node, error) {
	name, namespace := env.vars["POD_NAME"], env.vars["POD_NAMESPACE"]
	for key, v := range map[string]string{"POD_NAME": name, "POD_NAMESPACE": namespace, "--domain": b.Flags.Domain} {
		if v == "" || strings.Contains(v, "~") {
			return nil, fmt.Errorf("invalid %s %q: it is required for the node ID that identifies this pod to istiod",
				key, v)
		}
	}
	meta := map[string]any{}
	for k, v := range b.ProxyConfig.GetProxyMetadata() {
		if name, ok := strings.CutPrefix(k, "ISTIO_META_"); ok {
			meta[name] = v
		}
	}
	for k, v := range env.withPrefix("ISTIO_META_") {
		meta[k] = v
	}
	// Each ISTIO_METAJSON_* holds an object whose members join the metadata; its own name is ignored.
	// LABELS is special: Istio adds its members to the metadata as well, where a label could pose as a key.
	for _, k := range slices.Sorted(maps.Keys(env.withPrefix("ISTIO_METAJSON_"))) {
		text := env.vars["ISTIO_METAJSON_"+k]
		var members map[string]any
		if err := json.Unmarshal([]byte(text), &members); err != nil {
			env.reports.add(true, "env ISTIO_METAJSON_"+k, text, "is not a JSON object and is ignored")
			continue
		}
		if k == "LABELS" {
			meta["STATIC_LABELS"] = members
			continue
		}
		maps.Copy(meta, members)
	}
	set := func(key, value string) {
		if value != "" {
			meta[key] = value
		}
	}
	if _, ok := meta["ISTIO_VERSION"]; !ok {
		set("ISTIO_VERSION", env.getString("ISTIO_VERSION", IstioVersion))
	}
	set("NAME", name)
	set("NAMESPACE", namespace)
	set("SERVICE_ACCOUNT", env.vars["SERVICE_ACCOUNT"])
	set("OUTLIER_LOG_PATH", b.Flags.OutlierLogPath)
	ips := make([]string, len(b.IPs))
	for i, ip := range b.IPs {
		ips[i] = ip.String()
	}
	meta["INSTANCE_IPS"] = strings.Join(ips, ",")
	meta["ENVOY_STATUS_PORT"] = b.Ports.Health
	meta["ENVOY_PROMETHEUS_PORT"] = b.Ports.Prometheus
	meta["METADATA_DISCOVERY"] = "true" // forced for waypoints, as a string: istiod's StringBool
	meta["EXIT_ON_ZERO_ACTIVE_CONNECTIONS"] = fmt.Sprint(b.Drain.ExitOnZero)
	meta["PILOT_SAN"] = []any{b.Discovery.ServerName}
	if len(b.Labels) > 0 {
		meta["LABELS"] = b.Labels
	}
	if len(b.Annotations) > 0 {
		meta["ANNOTATIONS"] = b.Annotations
	}
	// Its presence is what makes istiod list this proxy in proxy-status.
	pc, err := protojson.Marshal(b.ProxyConfig)
	if err != nil {
		return nil, fmt.Errorf("encoding ProxyConfig for the node: %w", err)
	}
	meta["PROXY_CONFIG"] = json.RawMessage(pc)

	js, err := json.Marshal(meta)
	if err != nil {
		return nil, fmt.Errorf("encoding the node metadata: %w", err)
	}
	st := &structpb.Struct{}
	if err := protojson.Unmarshal(js, st); err != nil {
		return nil, fmt.Errorf("encoding the node metadata: %w", err)
	}
	text := func(key string) string { s, _ := meta[key].(string); return s }
	return &corev3.Node{
		Id:                   "waypoint~" + ips[0] + "~" + name + "." + namespace + "~" + b.Flags.Domain,
		Cluster:              nodeClusterName(b.ProxyConfig, b.Labels, text("WORKLOAD_NAME"), namespace),
		Metadata:             st,
		Locality:             localityFromLabels(b.Labels),
		UserAgentName:        "gowaypoint",
		UserAgentVersionType: parseBuildVersion(version),
	}, nil
}

// serviceCluster follows Istio's rules for node.cluster, which istiod uses as OpenTelemetry's service.name.
func nodeClusterName(pc *meshv1.ProxyConfig, labels map[string]string, workload, namespace string) string {
	name := ""
	switch c := pc.GetClusterName().(type) {
	case *meshv1.ProxyConfig_ServiceCluster:
		name = c.ServiceCluster
	case *meshv1.ProxyConfig_TracingServiceName_:
		canonical := cmp.Or(labels["service.istio.io/canonical-name"], labels["app.kubernetes.io/name"], labels["app"],
			workload, defaultServiceCluster)
		switch c.TracingServiceName {
		case meshv1.ProxyConfig_CANONICAL_NAME_ONLY:
			name = canonical
		case meshv1.ProxyConfig_CANONICAL_NAME_AND_NAMESPACE:
			return canonical + "." + namespace
		}
	}
	if name != "" && name != defaultServiceCluster {
		return name
	}
	return cmp.Or(labels["app"], workload, defaultServiceCluster) + "." + namespace
}

// locality reads the label topology.istio.io/locality (or istio-locality), whose parts are separated by
// "/" or, because labels may not hold that, by ".". istiod prefers the Kubernetes node's labels.
func localityFromLabels(labels map[string]string) *corev3.Locality {
	text := cmp.Or(labels[localityLabel], labels[legacyLocalityLabel])
	if text == "" {
		return nil
	}
	if !strings.Contains(text, "/") {
		text = strings.ReplaceAll(text, ".", "/")
	}
	parts := append(strings.SplitN(text, "/", 3), "", "")
	return &corev3.Locality{Region: parts[0], Zone: parts[1], SubZone: parts[2]}
}

// buildVersion is what istioctl version shows as the proxy's; nil when version is not major.minor.patch.
func parseBuildVersion(version string) *corev3.Node_UserAgentBuildVersion {
	var major, minor, patch uint32
	if n, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil || n != 3 {
		return nil
	}
	return &corev3.Node_UserAgentBuildVersion{UserAgentBuildVersion: &corev3.BuildVersion{
		Version: &typev3.SemanticVersion{MajorNumber: major, MinorNumber: minor, Patch: patch},
	}}
}
