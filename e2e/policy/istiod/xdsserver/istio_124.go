//go:build istio124

package xdsserver

// Up to 1.25, istiod reads Gateway API objects from its configuration store.
const gatewayAPIInStore = true
