package manifests

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// readSettings finds the waypoint's settings that affect decisions, wherever "waypoint
// authz" finds them.
func (r *meshReader) readSettings(sources []manifest.SourceFile) error {
	mayHaveSetting := func(f manifest.SourceFile) bool { return bytes.Contains(f.Data, []byte("GOWAYPOINT_")) }
	if !slices.ContainsFunc(sources, mayHaveSetting) {
		return nil
	}
	only := []string{"Gateway", "ProxyConfig", "IstioOperator", "ConfigMap"}
	set, err := manifest.Read(sources, manifest.Options{OnlyKinds: only, Namespace: r.namespace})
	if err != nil {
		return err
	}
	w := r.mesh.Waypoint
	runtime := set.WaypointRuntime(manifest.GatewayObject(w.Namespace, w.Name))
	r.mesh.SettingMistakes = runtime.Mistakes
	for _, mistake := range runtime.Mistakes {
		r.warnings.add("Gateway "+w.String(), "%s", mistake)
	}

	var services []string
	for _, s := range runtime.KeepEscapedSlashes {
		services = append(services, s.String())
	}
	r.mesh.Settings = map[string]string{
		proxysetting.TrustedGateways:    strings.Join(runtime.TrustedGateways, ","),
		proxysetting.KeepEscapedSlashes: strings.Join(services, ","),
	}
	maps.DeleteFunc(r.mesh.Settings, func(_, value string) bool { return value == "" })
	return nil
}

// readProxyConfig warns that the demo applies only the settings of readSettings.
func (r *meshReader) readProxyConfig(d *manifestDocument) error {
	r.warnf(d, "skipped, except for %s and %s", proxysetting.TrustedGateways, proxysetting.KeepEscapedSlashes)
	return nil
}

// HasSameSettings reports whether m and other have the same settings, including the
// invalid entries.
func (m *Mesh) HasSameSettings(other *Mesh) bool {
	return maps.Equal(m.Settings, other.Settings) && slices.Equal(m.SettingMistakes, other.SettingMistakes)
}
