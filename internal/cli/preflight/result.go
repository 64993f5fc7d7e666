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

// Result is what would become of the services of a waypoint.
type Result struct {
	// Services are all that the waypoint serves, by host name. What concerns every service stands under the name "".
	Services []Service `json:"services"`
	// Remarks tell what is done in another way without harm.
	Remarks []Remark `json:"remarks,omitempty"`
}

// Remark is something that is done in another way, in a number of parts of the configuration.
type Remark struct {
	Text      string `json:"text"`
	PartCount int    `json:"parts"`
	// Part is one of them.
	ExamplePart string `json:"part"`
}

// Service is one of them. Without findings it would be served as now.
type Service struct {
	Host     string    `json:"host"`
	Findings []Finding `json:"findings,omitempty"`
}

// Finding is a setting that would not work as in Envoy.
type Finding struct {
	// Refused: requests that the setting concerns would be refused. Otherwise they pass, and somebody could notice a difference.
	FailsClosed bool `json:"refused"`
	// What says what it is, and Why what would come of it.
	Setting string `json:"what"`
	Effect  string `json:"why"`
	// Asked is who asks for it: objects by name, or the kind of object that it must be.
	ConfiguredBy []string `json:"asked,omitempty"`
}

// Check compiles the configuration as a waypoint would that has these extensions.
func Check(d *Dump, extensions []extend.Extension) (*Result, error) {
	report, findings, err := waypoint.DryRun(waypoint.Config{
		Node: d.Node, Compressors: brotli.Libraries(), Extensions: extensions,
	}, d.Resources)
	if err != nil {
		return nil, err
	}
	services := map[string][]Finding{}
	for _, names := range []config.ResourceSet{d.Resources.Clusters, d.chainNames()} {
		for name := range names {
			if h := serviceHost(name); h != "" {
				services[h] = nil
			}
		}
	}
	add := func(name string, f Finding) {
		h := serviceHost(name)
		if !slices.ContainsFunc(services[h], func(g Finding) bool {
			return g.Setting == f.Setting && g.Effect == f.Effect && slices.Equal(g.ConfiguredBy, f.ConfiguredBy)
		}) {
			services[h] = append(services[h], f)
		}
	}
	failsClosed := map[resourcePart]bool{}
	for _, f := range findings {
		if f.Class > xdsfields.Inert {
			p := resourcePart{f.TypeURL, f.Name, f.Part}
			failsClosed[p] = failsClosed[p] || f.Class == xdsfields.FailClosed
			add(cmp.Or(f.Part, f.Name), Finding{
				FailsClosed: f.Class == xdsfields.FailClosed, Setting: f.Path, Effect: f.Reason,
				ConfiguredBy: configuringObjects(f.Path, d.sourceObjects[p]),
			})
		}
	}
	for _, r := range report.Unapplied {
		chain := ""
		if _, name, ok := strings.Cut(r.Resource, ", filter chain "); ok {
			chain = name
		}
		if p := (resourcePart{r.TypeURL, r.Name, chain}); !failsClosed[p] { // its fields have not told already
			add(cmp.Or(chain, r.Name), Finding{
				FailsClosed: true, Setting: r.Resource, Effect: r.Reason, ConfiguredBy: d.sourceObjects[p],
			})
		}
	}
	r := &Result{}
	for _, n := range report.Notes {
		if i := slices.IndexFunc(r.Remarks, func(m Remark) bool { return m.Text == n.Text }); i >= 0 {
			r.Remarks[i].PartCount++
			continue
		}
		r.Remarks = append(r.Remarks, Remark{n.Text, 1, n.Resource})
	}
	for _, text := range d.unknownFieldErrors {
		add("", Finding{Setting: "Envoy is newer than this gowaypoint version", Effect: text})
	}
	for _, h := range slices.Sorted(maps.Keys(services)) {
		slices.SortStableFunc(services[h], func(a, b Finding) int {
			return boolToInt(b.FailsClosed) - boolToInt(a.FailsClosed)
		})
		r.Services = append(r.Services, Service{h, services[h]})
	}
	return r, nil
}

func boolToInt(failsClosed bool) int {
	if failsClosed {
		return 1
	}
	return 0
}

// chains are the names of all filter chains, as the keys of a set.
func (d *Dump) chainNames() config.ResourceSet {
	out := config.ResourceSet{}
	for p := range d.sourceObjects {
		if p.chain != "" {
			out[p.chain] = config.Resource{}
		}
	}
	return out
}

// ofService is how istiod names clusters and filter chains: DIRECTION|PORT|SUBSET|HOST.
var serviceNamePattern = regexp.MustCompile(`^[a-z-]+\|\d+\|[^|]*\|([^|]+)$`)

// host is the service that a cluster or chain is of; "" if it is of all.
func serviceHost(name string) string {
	if m := serviceNamePattern.FindStringSubmatch(name); m != nil {
		return m[1]
	}
	return ""
}

// kinds tell which kind of object asks for a field, by the beginning of the message's name. The first that fits counts.
var objectKindsByMessage = []struct{ message, kind string }{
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

// asked says who asks for a field: of the objects that istiod names beside it those of the right kind, else the kind.
func configuringObjects(path string, named []string) []string {
	for _, k := range objectKindsByMessage {
		if !strings.HasPrefix(path, k.message) {
			continue
		}
		var out []string
		for _, o := range named {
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
