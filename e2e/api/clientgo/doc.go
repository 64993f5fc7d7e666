// Package clientgo tests that a Kubernetes program still builds after it
// imports the policy library. Run it with "make client-go".
package clientgo
