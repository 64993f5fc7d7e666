// Package manifests converts Kubernetes manifests into the [Mesh] that the demo
// simulates.
//
//	mesh, err := manifests.Load(files)
//
// Invalid manifests are errors that name the file, line and field. Valid
// configuration that the demo cannot simulate is skipped and listed in
// [Mesh.Warnings], unless skipping it could change which requests are allowed.
// In that case it is an error.
//
// Istio's rules for labels, ports and routes come from package authz/x/model/mesh, and
// those for attaching policies and plugins from package authz/istio.
//
// Addresses that the manifests do not specify are derived from object names, so
// they stay the same across reloads.
package manifests
