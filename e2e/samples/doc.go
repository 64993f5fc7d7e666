// Package samples starts the demo with the sample manifests of the Istio
// version in go.mod.
package samples
