// Package controlplane takes the place of istiod in the demo. It translates
// manifests into the xDS resources that istiod would send to a waypoint, and
// serves them over delta ADS.
//
//	resources, err := controlplane.Build(mesh, controlplane.Options{}) // has no side effects
//	server.Set(resources)                                              // pushes the changes
//
// The structure, names and defaults of the resources match istiod's. A test
// compares them with the output of a real istiod for the same manifests.
// [Options] can add an access log, from which the demo prints its request
// lines, and a trace collector. An Istio user would configure both with a
// Telemetry resource.
package controlplane
