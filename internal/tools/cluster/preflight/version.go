package preflight

import (
	"cmp"
	"fmt"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/envoyfilter"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// A versionChange describes how the switch changes the Istio version that the
// waypoint reports, and which EnvoyFilters depend on that.
type versionChange struct {
	from, to string // from is empty if it is unknown
	// switched is true if the waypoint already runs gowaypoint.
	switched bool
	gateway  *envoyfilter.Gateway
	kubectl  kubectl.Command

	conditions []envoyfilter.Condition
	// unread says why conditions may be incomplete. It is empty if all
	// EnvoyFilters were read.
	unread string
}

// versionChange returns the change as far as the dump shows it.
func (d *ConfigDump) versionChange() *versionChange {
	metadata := d.Node.GetMetadata().AsMap()
	text := func(v any, key string) string {
		o, _ := v.(object)
		s, _ := o[key].(string)
		return s
	}
	config, _ := metadata["PROXY_CONFIG"].(object)
	g := &envoyfilter.Gateway{}
	g.Metadata.Namespace = cmp.Or(text(metadata, "NAMESPACE"), "NAMESPACE")
	g.Metadata.Name = cmp.Or(text(metadata["LABELS"], "gateway.networking.k8s.io/gateway-name"), "GATEWAY")
	return &versionChange{
		from:    text(metadata, "ISTIO_VERSION"),
		to:      cmp.Or(text(config["proxyMetadata"], envoyfilter.PinVariable), bootstrap.IstioVersion),
		gateway: g,
		kubectl: kubectl.DefaultCommand,
		unread:  `a dump does not contain them; "waypoint preflight -n NAMESPACE" reads them`,
	}
}

func (v *versionChange) pinCommand() string {
	return v.gateway.PinCommand(v.kubectl, cmp.Or(v.from, "VERSION"))
}

// findings returns the EnvoyFilters that the switch turns off or on.
func (v *versionChange) findings() (out []IncompatibleSetting) {
	for _, c := range v.conditions {
		if !c.Differs(v.from, v.to) {
			continue
		}
		effect := "matches Envoy's version %s but not gowaypoint's %s, so istiod would stop applying the patch"
		if c.Matches(v.to) {
			effect = "does not match Envoy's version %s but matches gowaypoint's %s, so istiod would start to apply the patch"
		}
		out = append(out, IncompatibleSetting{
			// A patch that is already in force does not prevent an upgrade.
			Blocking:          !v.switched || !c.Matches(v.to),
			Setting:           "proxyVersion " + c.Expression,
			ImpactDescription: fmt.Sprintf(effect, cmp.Or(v.from, "(unknown)"), v.to),
			SourceKubeObjects: []string{"EnvoyFilter " + c.Filter},
			Action:            "change the expression, or keep the reported version, also in any manifest of the Gateway: " + v.pinCommand(),
		})
	}
	return out
}

// isUncertain reports whether an EnvoyFilter that was not read could depend on
// the version.
func (v *versionChange) isUncertain() bool { return v.unread != "" && v.from != v.to }

// patchedFilterFinding returns the finding for a filter that an unread
// EnvoyFilter has added.
func (v *versionChange) patchedFilterFinding(filter string) IncompatibleSetting {
	return IncompatibleSetting{
		Setting: fmt.Sprintf("filter %q", filter),
		ImpactDescription: fmt.Sprintf("disappears if its EnvoyFilter has a proxyVersion that matches Envoy's version %s but not gowaypoint's %s",
			v.from, v.to),
		SourceKubeObjects: []string{"an EnvoyFilter"},
		Action:            "check the EnvoyFilter's proxyVersion, or keep the reported version, also in any manifest of the Gateway: " + v.pinCommand(),
	}
}
