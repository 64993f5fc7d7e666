//go:build !istio124

package xdsserver

const gatewayAPIInStore = false
