package proxypath

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// This file finds the waypoint of a destination in a running cluster, for the checks that
// examine all destinations and not one that the user has named.

// OptionsTo returns the options that select the HTTP requests or the TCP connections to
// destination.
func OptionsTo(set *manifest.Set, destination istio.Object, tcp bool) Options {
	return Options{
		TargetOptions: manifest.TargetOptions{
			TargetName: manifest.ObjectName(destination),
			TCP:        tcp,
			Version:    set.Mesh.Version,
		},
		SkipNameCheck:  true,
		AssumeEnforced: true, // for a namespace that could not be read
	}
}

// WaypointOf returns the namespace and name of the waypoint of destination, or the zero
// value if it has none.
func WaypointOf(set *manifest.Set, destination istio.Object) istio.Object {
	paths, err := FindPossiblePaths(set, OptionsTo(set, destination, false))
	if err != nil || IsWaypoint(set, destination) {
		return istio.Object{}
	}
	return paths.Waypoint()
}

// Waypoint returns the namespace and name of the first waypoint on the paths of c, or the
// zero value if there is none.
func (c *Chains) Waypoint() istio.Object {
	for _, path := range c.Paths {
		for i := range path.Proxies {
			if p := &path.Proxies[i]; p.Enforcer == istio.ByWaypoint {
				return istio.Object{Namespace: p.GatewayOrWorkload.Namespace, Name: p.GatewayOrWorkload.Name}
			}
		}
	}
	return istio.Object{}
}

// IsWaypoint reports whether destination is the Service or the pods of a waypoint.
func IsWaypoint(set *manifest.Set, destination istio.Object) bool {
	g := set.GatewayByName(destination.Namespace, destination.Name)
	return g != nil && g.IsWaypoint() && destination.Kind != "ServiceEntry"
}

// WaypointPrincipals returns the principal first, and those of the waypoints in set.
func WaypointPrincipals(set *manifest.Set, first string) []string {
	principals := []string{first}
	for _, g := range set.Mesh.Gateways {
		if !g.IsWaypoint() {
			continue
		}
		principal := set.WaypointPrincipal(manifest.GatewayObject(g.Namespace, g.Name))
		if !slices.Contains(principals, principal) {
			principals = append(principals, principal)
		}
	}
	return principals
}
