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
// Addresses are derived from object names, so they stay the same across
// reloads.
package manifests
