package manifests

import (
	"cmp"
	"math"
	"slices"
	"strings"

	securityv1 "istio.io/api/security/v1beta1"
	typev1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A Plugin is a WasmPlugin or a TrafficExtension.
type Plugin struct {
	Namespace, Name string
	// URL locates a Wasm module or names a compiled-in Go filter. It is empty
	// for a Lua script.
	URL        string
	LuaSource  string
	Phase      string // AUTHN, AUTHZ, STATS or empty
	Priority   int32
	ConfigJSON string
	FailOpen   bool

	source *manifestDocument
	// targets holds the plugin's targetRefs, which attach as a policy's do.
	targets *securityv1.AuthorizationPolicy
}

// PluginsFor returns the plugins that run for requests to s. Within a phase,
// they run in the order of the result.
func (m *Mesh) PluginsFor(s *Service) []Plugin {
	all := slices.DeleteFunc(slices.Clone(m.Plugins), func(p Plugin) bool {
		return !m.Target(s).IsSelectedBy(p.Namespace, p.targets)
	})
	order := []string{m.Waypoint.Namespace, rootNamespace, s.Namespace}
	slices.SortFunc(all, func(p, q Plugin) int {
		return cmp.Or(cmp.Compare(q.Priority, p.Priority),
			cmp.Compare(slices.Index(order, p.Namespace), slices.Index(order, q.Namespace)),
			compareAge(p.source, q.source))
	})
	return all
}

// checkPlugins warns about the plugins that run for no Service.
func (r *meshReader) checkPlugins() {
	for _, p := range r.mesh.Plugins {
		if !r.mesh.Target(r.mesh.Services...).IsSelectedBy(p.Namespace, p.targets) {
			r.warnf(p.source, "skipped because %s", notTargetedMessage)
		}
	}
}

type targetRef struct {
	Group     string `json:"group"`
	Kind      string `json:"kind"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
}

// PluginTargetSelector holds the fields that select where an extension runs. It
// is exported because the decoder sets it as an embedded struct.
type PluginTargetSelector struct {
	TargetRef  *targetRef       `json:"targetRef"`
	TargetRefs []targetRef      `json:"targetRefs"`
	Selector   manifest.RawJSON `json:"selector"`
	Match      manifest.RawJSON `json:"match"`
	Phase      string           `json:"phase"`
	Priority   *int32           `json:"priority"`
}

// WasmModule holds the manifest fields that configure a Wasm module. It is
// exported only so that the decoder can set it as an embedded struct.
type WasmModule struct {
	URL          string           `json:"url"`
	PluginConfig manifest.RawJSON `json:"pluginConfig"`
	FailStrategy string           `json:"failStrategy"`
	Type         string           `json:"type"`
	VMConfig     manifest.RawJSON `json:"vmConfig"`
	SHA256       string           `json:"sha256"`

	_ struct{} `others:"pluginName imagePullPolicy imagePullSecret verificationKey"`
}

const unsupportedAuthzFeatureMessage = "the demo does not simulate this, and skipping it could change which requests are allowed"

func (r *meshReader) readWasmPlugin(d *manifestDocument) error {
	var spec struct {
		PluginTargetSelector
		WasmModule
	}
	if err := d.DecodeSpec(&spec); err != nil {
		return err
	}
	return r.addPlugin(d, &spec.PluginTargetSelector, &spec.WasmModule, "spec", "")
}

func (r *meshReader) readTrafficExtension(d *manifestDocument) error {
	var spec struct {
		PluginTargetSelector
		Wasm *WasmModule `json:"wasm"`
		Lua  *struct {
			InlineCode string `json:"inlineCode"`
		} `json:"lua"`
	}
	if err := d.DecodeSpec(&spec); err != nil {
		return err
	}
	switch {
	case (spec.Wasm == nil) == (spec.Lua == nil):
		return d.Errorf("spec", "exactly one of wasm and lua must be set")
	case spec.Wasm != nil:
		return r.addPlugin(d, &spec.PluginTargetSelector, spec.Wasm, "spec.wasm", "")
	}
	return r.addPlugin(d, &spec.PluginTargetSelector, nil, "", spec.Lua.InlineCode)
}

// addPlugin adds the plugin that the manifest d defines to the mesh. The plugin
// is the Wasm module wasm, or the Lua source lua if wasm is nil. wasmPath is
// the path of the module's fields within the manifest.
func (r *meshReader) addPlugin(
	d *manifestDocument, a *PluginTargetSelector, wasm *WasmModule, wasmPath, lua string,
) error {
	refs := a.TargetRefs
	if len(refs) == 0 && a.TargetRef != nil {
		refs = []targetRef{*a.TargetRef}
	}
	switch {
	case a.Selector != nil:
		r.warnf(d, "skipped because waypoints ignore a selector; use targetRefs")
		return nil
	case len(refs) == 0:
		r.warnf(d, "skipped because waypoints run only extensions with targetRefs")
		return nil
	}
	p := Plugin{
		Namespace: d.Namespace,
		Name:      d.Name,
		LuaSource: lua,
		Phase:     a.Phase,
		source:    d,
		Priority:  math.MinInt32, // istiod runs a plugin without a priority last
		targets:   &securityv1.AuthorizationPolicy{},
	}
	if a.Priority != nil {
		p.Priority = *a.Priority
	}
	for _, t := range refs {
		p.targets.TargetRefs = append(p.targets.TargetRefs,
			&typev1.PolicyTargetReference{Group: t.Group, Kind: t.Kind, Namespace: t.Namespace, Name: t.Name})
	}
	if !slices.ContainsFunc(refs, func(t targetRef) bool { return t.Kind == "Service" }) &&
		!r.mesh.Target().IsSelectedBy(d.Namespace, p.targets) {
		r.warnf(d, "skipped because %s", notTargetedMessage)
		return nil
	}
	switch {
	case a.Match != nil:
		return d.Errorf("spec.match", unsupportedAuthzFeatureMessage)
	case !slices.Contains([]string{"", "UNSPECIFIED", "UNSPECIFIED_PHASE", "AUTHN", "AUTHZ", "STATS"}, a.Phase):
		return d.Errorf("spec.phase", "invalid value %q; must be AUTHN, AUTHZ or STATS", a.Phase)
	case wasm == nil:
	case wasm.URL == "":
		return d.Errorf(wasmPath+".url", "missing")
	case wasm.Type == "NETWORK":
		return d.Errorf(wasmPath+".type", unsupportedAuthzFeatureMessage)
	case wasm.VMConfig != nil:
		return d.Errorf(wasmPath+".vmConfig", unsupportedAuthzFeatureMessage)
	default:
		p.URL = wasm.URL
		p.ConfigJSON = string(wasm.PluginConfig)
		p.FailOpen = cmp.Or(wasm.FailStrategy, "FAIL_CLOSE") == "FAIL_OPEN"
		if !strings.Contains(p.URL, "://") {
			p.URL = "oci://" + p.URL // Istio's default scheme
		}
		if wasm.SHA256 != "" {
			r.warnIgnoredField(d, wasmPath+".sha256")
		}
	}
	if strings.HasPrefix(p.Phase, "UNSPECIFIED") {
		p.Phase = ""
	}
	r.mesh.Plugins = append(r.mesh.Plugins, p)
	return nil
}

// readEnvoyFilter returns an error for an EnvoyFilter that patches the
// waypoint, because a patch can add or remove access control.
func (r *meshReader) readEnvoyFilter(d *manifestDocument) error {
	var spec struct {
		TargetRefs []targetRef `json:"targetRefs"`

		_ struct{} `others:"workloadSelector configPatches priority"`
	}
	if err := d.DecodeSpec(&spec); err != nil {
		return err
	}
	for _, t := range spec.TargetRefs {
		if t.Kind != "Gateway" || r.mesh.Waypoint == (Waypoint{d.Namespace, t.Name}) {
			return d.Errorf("spec.configPatches", unsupportedAuthzFeatureMessage)
		}
	}
	r.warnf(d, "skipped because its targetRefs do not name the waypoint or a Service")
	return nil
}
