package authzcmd

import (
	"strings"
	"testing"
)

func peerAuthentication(name, spec string) string {
	return object("security.istio.io/v1", "PeerAuthentication", name, "", spec)
}

func annotatedPods(name, labels, annotations string) string {
	return object("apps/v1", "Deployment", name, "", "selector: {}, template: {metadata: {labels: {app: "+name+", "+labels+
		"}, annotations: {"+annotations+"}}, spec: {serviceAccountName: "+name+", containers: [{name: a}]}}")
}

func TestSidecarTransport(t *testing.T) {
	const (
		check       = "check . --for Service/shop/cart --source cluster.local/ns/shop/sa/web"
		disable     = "mtls: {mode: DISABLE}"
		strict      = "mtls: {mode: STRICT}"
		annotations = "traffic.sidecar.istio.io/"
	)
	own := policy("own", selectsCart+", rules: [{from: [{source: {namespaces: [shop]}}]}]")
	web, cart := annotatedPods("web", "", ""), annotatedPods("cart", "", "")
	base := shop(sidecars) + service("cart", "") + own + web + cart
	outsider := annotatedPods("web", `sidecar.istio.io/inject: "false"`, "")
	closed := func(annotation string) map[string]string {
		return mesh(shop(sidecars), service("cart", ""), policy("none", selectsCart), annotatedPods("cart", "", annotations+annotation))
	}
	onPort := func(port string) string {
		return peerAuthentication("cart", selectsCart+", portLevelMtls: {"+port+": {mode: DISABLE}}")
	}
	podIP := strings.Replace(check, "Service", "Deployment", 1)
	askAll(t, []asking{
		{"default", mesh(base), check, exitOK, "shop/own"},
		{"STRICT", mesh(base, peerAuthentication("p", strict)), check, exitOK, "shop/own"},
		{"DISABLE", mesh(base, peerAuthentication("p", disable)), check + " -o json", exitDenied, "PeerAuthentication shop/p"},
		{"DISABLE for the mesh", mesh(base, peerAuthentication("istio-system/p", disable)), check, exitDenied, "DENY"},
		{"the namespace overrides it", mesh(base, peerAuthentication("istio-system/p", disable), peerAuthentication("p", strict)), check, exitOK, "ALLOW"},
		{"UNSET inherits", mesh(base, peerAuthentication("p", disable), peerAuthentication("q", selectsCart)), check, exitDenied, "DENY"},
		{"competing modes", mesh(base, peerAuthentication("p", disable), peerAuthentication("q", strict)), check, exitError, "if the mTLS mode is DISABLE: DENY"},
		{"DISABLE for the target port", mesh(base, onPort("8080")), check, exitDenied, "DENY"},
		{"DISABLE for another port", mesh(base, onPort("80")), check, exitOK, "ALLOW"},
		{"ztunnel ignores DISABLE", mesh(shop(ambient), service("cart", ""), own, web, cart, peerAuthentication("p", disable)), check, exitOK, "ALLOW"},
		{"STRICT rejects an outsider", mesh(shop(sidecars), service("cart", ""), outsider, cart, peerAuthentication("p", strict)), check, exitDenied, "requires mutual TLS"},
		{"an excluded port", closed(`excludeInboundPorts: "22, 8080"`), check, exitOK, "ALLOW"},
		{"another excluded port", closed(`excludeInboundPorts: "80"`), check, exitDenied, "DENY"},
		{"a port that is not included", closed(`includeInboundPorts: "9090"`), check, exitOK, "ALLOW"},
		{"an unknown port", closed(`excludeInboundPorts: "22"`), podIP, exitError, "if the port bypasses the sidecar"},
		{"excluded by the client", mesh(shop(sidecars), service("cart", ""), own, cart, annotatedPods("web", "", annotations+`excludeOutboundPorts: "80"`)), check, exitDenied, "DENY"},
		{"a pod IP", mesh(base), podIP, exitDenied, "DENY"},
		{"a pod IP of a headless Service", mesh(shop(sidecars), service("cart", "clusterIP: None, "), own, web, cart), podIP, exitOK, "ALLOW"},
		{"diff sees DISABLE", added(base, peerAuthentication("p", disable)), "diff a.yaml b.yaml", exitDenied, "ALLOWED -> DENIED"},
		{"diff sees STRICT", added(shop(sidecars)+service("cart", "")+policy("d", selectsCart+denyAdmin)+outsider+cart, peerAuthentication("p", strict)),
			"diff a.yaml b.yaml", exitDenied, "requires mutual TLS"},
	})
}
