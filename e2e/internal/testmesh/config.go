package testmesh

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

//go:embed testdata/waypoint.json
var waypointTemplate string

// HBONEPort is the one port of HBONE: the proxies dial it on the pod's address whatever the endpoint's port is.
const HBONEPort = 15008

// ServicePort is the service's port, and the pod's.
const ServicePort = 8080

// Config is what is left open in the configuration.
type Config struct {
	// Listen is the address of the proxy's HBONE port.
	Listen netip.Addr
	// VIP is the service's address. Nothing is sent to it: it is what clients name in CONNECT.
	VIP netip.Addr
	// Pod is the address of the one endpoint, where HBONE has to be served.
	Pod    netip.Addr
	Policy Policy
	// Port is what the service's port is declared as.
	Port      Port
	Telemetry Telemetry
	// Edit changes the resources before a proxy gets them; nil: they stay as istiod made them.
	Edit func(*Resources)
}

// Resources are xDS resources as JSON objects, each with its "@type".
type Resources struct {
	Listeners []jsonObject `json:"listeners"`
	Clusters  []jsonObject `json:"clusters"`
	Endpoints []jsonObject `json:"endpoints"`
}

// Resources returns what istiod would send.
func (c Config) Resources() (*Resources, error) {
	rules, err := c.Policy.httpRules()
	if err != nil {
		return nil, err
	}
	text := strings.NewReplacer("@HBONE@", c.Listen.String(), "@VIP@", c.VIP.String(), "@POD@", c.Pod.String(),
		`"@RULES@"`, string(rules)).Replace(c.Port.renameResources(waypointTemplate))
	var r Resources
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return nil, fmt.Errorf("testdata/waypoint.json: %w", err)
	}
	if err := c.Port.applyProtocol(&r, c.Policy); err != nil {
		return nil, err
	}
	if err := c.Telemetry.apply(&r); err != nil {
		return nil, err
	}
	if c.Edit != nil {
		c.Edit(&r)
	}
	return &r, nil
}

// Authority is what a client names in CONNECT.
func (c Config) Authority() string { return netip.AddrPortFrom(c.VIP, ServicePort).String() }

// Address is where the proxy serves HBONE.
func (c Config) Address() string { return netip.AddrPortFrom(c.Listen, HBONEPort).String() }

// EachObject calls f for every JSON object of the listeners and clusters, parents first, for Config.Edit.
func (r *Resources) EachObject(f func(o map[string]any)) {
	walkObjects(r.Listeners, f)
	walkObjects(r.Clusters, f)
}

// AddFilter puts an HTTP filter into the service's chain, before the one with that name.
func (r *Resources) AddFilter(before string, filter map[string]any) {
	r.EachObject(func(o jsonObject) {
		if o["stat_prefix"] != "inbound_0.0.0.0_8080;" {
			return
		}
		filters, _ := o["http_filters"].([]any)
		if i := slices.IndexFunc(filters, func(f any) bool { return f.(jsonObject)["name"] == before }); i >= 0 {
			o["http_filters"] = slices.Insert(filters, i, any(filter))
		}
	})
}

// AddGRPC adds a cluster of one gRPC server, in plaintext, for a filter that asks it.
func (r *Resources) AddGRPCCluster(name string, at netip.AddrPort) {
	c := grpcCluster(name, at)
	c["@type"] = typeCluster
	r.Clusters = append(r.Clusters, c)
}

// walk calls f for every object below v, parents first.
func walkObjects(v any, f func(jsonObject)) {
	switch v := v.(type) {
	case jsonObject:
		f(v)
		for _, child := range v {
			walkObjects(child, f)
		}
	case []any:
		for _, child := range v {
			walkObjects(child, f)
		}
	case []jsonObject:
		for _, child := range v {
			walkObjects(child, f)
		}
	}
}

// istioOnly tells whether a filter is compiled into Istio's Envoy only.
func isIstioOnlyFilter(filter any) bool {
	f, _ := filter.(jsonObject)
	config, _ := f["typed_config"].(jsonObject)
	switch config["@type"] {
	case "type.googleapis.com/stats.PluginConfig":
		return true
	case "type.googleapis.com/udpa.type.v1.TypedStruct":
		url, _ := config["type_url"].(string)
		return strings.HasPrefix(url, "type.googleapis.com/io.istio.") ||
			strings.HasPrefix(url, "type.googleapis.com/envoy.tcp.metadataexchange.")
	}
	return false
}

// Stock makes r one that a stock Envoy takes from a [ControlPlane], its secrets too.
func (r *Resources) AdaptToStockEnvoy() {
	removeIstioExtensions(r, jsonObject{"ads": jsonObject{}, "resource_api_version": "V3"})
}

// withoutIstio takes out of r what a stock Envoy does not know. Secrets come from there; nil: they are static ones, of which a name alone is enough.
func removeIstioExtensions(r *Resources, secrets jsonObject) {
	for _, root := range []any{r.Listeners, r.Clusters} {
		walkObjects(root, func(o jsonObject) {
			for _, key := range []string{"filters", "http_filters"} {
				if list, ok := o[key].([]any); ok {
					o[key] = slices.DeleteFunc(list, isIstioOnlyFilter)
				}
			}
			if o["factory_key"] == "istio.hashable_string" {
				o["factory_key"] = "envoy.string"
			}
			if _, ok := o["sds_config"]; ok && secrets != nil {
				o["sds_config"] = secrets
			} else {
				delete(o, "sds_config")
			}
		})
	}
}

// Envoy makes a bootstrap for a stock Envoy out of r, which is not to be used afterwards. id is the proxy's identity.
func EnvoyBootstrap(r *Resources, id *Identity) ([]byte, error) {
	removeIstioExtensions(r, nil)
	if err := inlineEndpoints(r); err != nil {
		return nil, err
	}
	return json.Marshal(jsonObject{
		"node":                 jsonObject{"id": "bench", "cluster": "bench"},
		"bootstrap_extensions": internalListenerExtension(),
		"static_resources": jsonObject{
			"listeners": r.Listeners, "clusters": r.Clusters, "secrets": staticSecrets(id),
		},
	})
}

func internalListenerExtension() []any {
	return []any{jsonObject{
		"name": "envoy.bootstrap.internal_listener",
		"typed_config": jsonObject{
			"@type": "type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener",
		},
	}}
}

func staticSecrets(id *Identity) []any {
	inline := func(b []byte) jsonObject { return jsonObject{"inline_string": string(b)} }
	return []any{
		jsonObject{"name": "default", "tls_certificate": jsonObject{
			"certificate_chain": inline(id.CertPEM), "private_key": inline(id.KeyPEM)}},
		jsonObject{"name": "ROOTCA", "validation_context": jsonObject{"trusted_ca": inline(id.ca.RootPEM)}},
	}
}

// inlineEndpoints makes static clusters of those that would get their endpoints by EDS.
func inlineEndpoints(r *Resources) error {
	byName := map[any]jsonObject{}
	for _, e := range r.Endpoints {
		delete(e, "@type")
		byName[e["cluster_name"]] = e
	}
	for _, c := range r.Clusters {
		if c["type"] != "EDS" {
			continue
		}
		config, _ := c["eds_cluster_config"].(jsonObject)
		if source, _ := config["eds_config"].(jsonObject); source["path_config_source"] != nil {
			continue // Envoy reads these endpoints from a file.
		}
		assignment, ok := byName[config["service_name"]]
		if !ok {
			return fmt.Errorf("cluster %v has no endpoints", c["name"])
		}
		delete(c, "eds_cluster_config")
		c["type"], c["load_assignment"] = "STATIC", assignment
	}
	for _, list := range [][]jsonObject{r.Clusters, r.Listeners} {
		for _, o := range list {
			delete(o, "@type") // in a bootstrap the place says the type
		}
	}
	return nil
}
