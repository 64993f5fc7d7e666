package preflight

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/compressor/brotli"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"
)

// A Result describes how gowaypoint would serve the services of an Envoy
// waypoint.
type Result struct {
	// Services lists all services of the waypoint, sorted by host name.
	// Findings that apply to every service are in an entry whose Host is "".
	Services []ServiceCompatibility `json:"services"`
	// HarmlessDifferencesFromEnvoy lists the harmless differences.
	HarmlessDifferencesFromEnvoy []HarmlessDifferenceFromEnvoy `json:"remarks,omitempty"`
}

// A HarmlessDifferenceFromEnvoy describes a harmless difference from Envoy, and
// how many parts of the configuration it applies to.
type HarmlessDifferenceFromEnvoy struct {
	Description     string `json:"text"`
	OccurrenceCount int    `json:"parts"`
	// ExampleConfigName names one of the affected parts of the configuration.
	ExampleConfigName string `json:"part"`
}

// A ServiceCompatibility holds the compatibility findings for one service that
// the waypoint serves. If there are no findings, gowaypoint would handle the
// service's traffic as Envoy does.
type ServiceCompatibility struct {
	Host     string                `json:"host"`
	Findings []IncompatibleSetting `json:"findings,omitempty"`
}

// An IncompatibleSetting is a setting that would not work as it does in Envoy.
type IncompatibleSetting struct {
	// FailsClosed is true if the requests that the setting applies to would be
	// rejected. Otherwise they are served, with a noticeable difference.
	FailsClosed bool `json:"refused"`
	// Setting names the field or resource, and Effect describes how gowaypoint
	// would treat it.
	Setting           string `json:"what"`
	ImpactDescription string `json:"why"`
	// SourceKubeObjects names the Kubernetes objects that configure the
	// setting, or only their kind if their names are unknown.
	SourceKubeObjects []string `json:"asked,omitempty"`
}

// Check compiles the configuration in d as a gowaypoint binary with the given
// extensions would, and returns the differences from Envoy.
func Check(d *ConfigDump, extensions []extend.Extension) (*Result, error) {
	report, findings, err := waypoint.DryRun(waypoint.Config{
		Node: d.Node, Compressors: brotli.CompressorsByConfigType(), Extensions: extensions,
	}, d.Resources)
	if err != nil {
		return nil, err
	}
	services := map[string][]IncompatibleSetting{}
	for _, names := range []config.ResourceSet{d.Resources.Clusters, d.chainNames()} {
		for name := range names {
			if h := serviceHost(name); h != "" {
				services[h] = nil
			}
		}
	}
	add := func(name string, f IncompatibleSetting) {
		h := serviceHost(name)
		if !slices.ContainsFunc(services[h], func(g IncompatibleSetting) bool {
			return g.Setting == f.Setting && g.ImpactDescription == f.ImpactDescription &&
				slices.Equal(g.SourceKubeObjects, f.SourceKubeObjects)
		}) {
			services[h] = append(services[h], f)
		}
	}
	failsClosed := map[xdsResourceOrFilterChainID]bool{}
	for _, f := range findings {
		if f.Class > xdsfields.IgnoredWithoutEffect {
			p := xdsResourceOrFilterChainID{f.TypeURL, f.Name, f.FilterChainName}
			failsClosed[p] = failsClosed[p] || f.Class == xdsfields.FailClosed
			add(cmp.Or(f.FilterChainName, f.Name), IncompatibleSetting{
				FailsClosed: f.Class == xdsfields.FailClosed, Setting: f.Path, ImpactDescription: f.Reason,
				SourceKubeObjects: kubeObjectsConfiguringField(f.Path, d.sourceObjectsByXDSResource[p]),
			})
		}
	}
	for _, r := range report.UnappliedResources {
		chain := ""
		if _, name, ok := strings.Cut(r.Resource, ", filter chain "); ok {
			chain = name
		}
		// Not already reported for one of its fields.
		if p := (xdsResourceOrFilterChainID{r.TypeURL, r.Name, chain}); !failsClosed[p] {
			add(cmp.Or(chain, r.Name), IncompatibleSetting{
				FailsClosed: true, Setting: r.Resource, ImpactDescription: r.Reason,
				SourceKubeObjects: d.sourceObjectsByXDSResource[p],
			})
		}
	}
	r := &Result{}
	for _, n := range report.Notes {
		if i := slices.IndexFunc(r.HarmlessDifferencesFromEnvoy,
			func(m HarmlessDifferenceFromEnvoy) bool { return m.Description == n.Text }); i >= 0 {
			r.HarmlessDifferencesFromEnvoy[i].OccurrenceCount++
			continue
		}
		r.HarmlessDifferencesFromEnvoy = append(r.HarmlessDifferencesFromEnvoy,
			HarmlessDifferenceFromEnvoy{n.Text, 1, n.ResourceKindAndName})
	}
	for _, text := range d.unknownFieldErrors {
		add("", IncompatibleSetting{Setting: "Envoy is newer than this gowaypoint version", ImpactDescription: text})
	}
	for _, h := range slices.Sorted(maps.Keys(services)) {
		slices.SortStableFunc(services[h], func(a, b IncompatibleSetting) int {
			return boolToInt(b.FailsClosed) - boolToInt(a.FailsClosed)
		})
		r.Services = append(r.Services, ServiceCompatibility{h, services[h]})
	}
	return r, nil
}

func boolToInt(failsClosed bool) int {
	if failsClosed {
		return 1
	}
	return 0
}

// chainNames returns the set of all filter chain names in d.
func (d *ConfigDump) chainNames() config.ResourceSet {
	out := config.ResourceSet{}
	for p := range d.sourceObjectsByXDSResource {
		if p.filterChainName != "" {
			out[p.filterChainName] = config.Resource{}
		}
	}
	return out
}

// serviceNamePattern matches istiod's names for a service's clusters and filter
// chains, DIRECTION|PORT|SUBSET|HOST, and captures the host.
var serviceNamePattern = regexp.MustCompile(`^[a-z-]+\|\d+\|[^|]*\|([^|]+)$`)

// serviceHost returns the host of the service that the named cluster or filter
// chain belongs to. It returns "" if all services share the cluster or chain.
func serviceHost(name string) string {
	if m := serviceNamePattern.FindStringSubmatch(name); m != nil {
		return m[1]
	}
	return ""
}

// kubeKindsByXDSMessage maps a prefix of an xDS message name to the kind of
// Kubernetes object that configures the message's fields. The first matching
// prefix applies.
var kubeKindsByXDSMessage = []struct{ message, kind string }{
	{"envoy.extensions.filters.http.wasm.", "WasmPlugin"},
	{"envoy.extensions.filters.network.wasm.", "WasmPlugin"},
	{"envoy.extensions.wasm.", "WasmPlugin"},
	{"envoy.extensions.filters.http.jwt_authn.", "RequestAuthentication"},
	{"envoy.extensions.filters.http.rbac.", "AuthorizationPolicy"},
	{"envoy.extensions.filters.network.rbac.", "AuthorizationPolicy"},
	{"envoy.config.rbac.", "AuthorizationPolicy"},
	{"envoy.extensions.filters.http.ext_authz.", "MeshConfig.extensionProviders"},
	{"envoy.extensions.filters.network.ext_authz.", "MeshConfig.extensionProviders"},
	{"envoy.config.trace.", "Telemetry"},
	{"envoy.type.tracing.", "Telemetry"},
	{"envoy.config.accesslog.", "Telemetry"},
	{"envoy.extensions.access_loggers.", "Telemetry"},
	{"envoy.config.route.", "VirtualService"},
	{"envoy.config.cluster.", "DestinationRule"},
	{"envoy.extensions.load_balancing_policies.", "DestinationRule"},
	{"envoy.extensions.upstreams.", "DestinationRule"},
	{"envoy.extensions.transport_sockets.", "DestinationRule"},
}

// kubeObjectsConfiguringField returns the Kubernetes objects that probably set
// the xDS field at path, so that the user knows which to edit. The argument
// candidates lists possible objects in the form "Kind namespace/name". The
// result keeps those whose kind configures that field.
//
// If none is left, the result is a generic hint such as "DestinationRule or an
// EnvoyFilter".
func kubeObjectsConfiguringField(path string, candidates []string) []string {
	for _, k := range kubeKindsByXDSMessage {
		if !strings.HasPrefix(path, k.message) {
			continue
		}
		var out []string
		for _, o := range candidates {
			if strings.HasPrefix(o, k.kind+" ") || k.kind == "VirtualService" && strings.HasPrefix(o, "HTTPRoute ") {
				out = append(out, o)
			}
		}
		if len(out) == 0 {
			out = []string{k.kind + " or an EnvoyFilter"}
		}
		return out
	}
	return []string{"an EnvoyFilter"}
}
