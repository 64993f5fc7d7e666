package authzcmd

import (
	"strings"
	"testing"
)

func peerAuthnYAML(name, spec string) string {
	return objectYAML("security.istio.io/v1", "PeerAuthentication", name, "", spec)
}

func annotatedDeploymentYAML(name, labels, annotations string) string {
	return objectYAML("apps/v1", "Deployment", name, "",
		"selector: {}, template: {metadata: {labels: {app: "+name+", "+labels+
			"}, annotations: {"+annotations+"}}, spec: {serviceAccountName: "+name+", containers: [{name: a}]}}")
}

func TestSidecarMTLSAndPortExclusions(t *testing.T) {
	const (
		check       = "check . --for Service/shop/cart --source cluster.local/ns/shop/sa/web"
		disable     = "mtls: {mode: DISABLE}"
		strict      = "mtls: {mode: STRICT}"
		annotations = "traffic.sidecar.istio.io/"
	)
	own := policyYAML("own", cartSelector+", rules: [{from: [{source: {namespaces: [shop]}}]}]")
	web, cart := annotatedDeploymentYAML("web", "", ""), annotatedDeploymentYAML("cart", "", "")
	base := shopNamespaceYAML(sidecarInjectionLabel) + serviceYAML("cart", "") + own + web + cart
	outsider := annotatedDeploymentYAML("web", `sidecar.istio.io/inject: "false"`, "")
	closed := func(annotation string) map[string]string {
		return filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""),
			policyYAML("none", cartSelector), annotatedDeploymentYAML("cart", "", annotations+annotation))
	}
	onPort := func(port string) string {
		return peerAuthnYAML("cart", cartSelector+", portLevelMtls: {"+port+": {mode: DISABLE}}")
	}
	podIP := strings.Replace(check, "Service", "Deployment", 1)
	runCommandCases(t, []commandCase{
		{"default", filesFromManifests(base), check, exitOK, "shop/own"},
		{"STRICT", filesFromManifests(base, peerAuthnYAML("p", strict)), check, exitOK, "shop/own"},
		{
			"DISABLE", filesFromManifests(base, peerAuthnYAML("p", disable)), check + " -o json", exitDenied,
			"PeerAuthentication shop/p",
		},
		{
			"DISABLE for the mesh", filesFromManifests(base, peerAuthnYAML("istio-system/p", disable)), check,
			exitDenied, "DENY",
		},
		{
			"the namespace overrides it", filesFromManifests(base, peerAuthnYAML("istio-system/p", disable),
				peerAuthnYAML("p", strict)), check, exitOK, "ALLOW",
		},
		{
			"UNSET inherits",
			filesFromManifests(base, peerAuthnYAML("p", disable), peerAuthnYAML("q", cartSelector)), check,
			exitDenied, "DENY",
		},
		{
			"competing modes", filesFromManifests(base, peerAuthnYAML("p", disable), peerAuthnYAML("q", strict)), check,
			exitError, "if the mTLS mode is DISABLE: DENY",
		},
		{"DISABLE for the target port", filesFromManifests(base, onPort("8080")), check, exitDenied, "DENY"},
		{"DISABLE for another port", filesFromManifests(base, onPort("80")), check, exitOK, "ALLOW"},
		{
			"ztunnel ignores DISABLE",
			filesFromManifests(shopNamespaceYAML(ambientLabel), serviceYAML("cart", ""), own, web,
				cart, peerAuthnYAML("p", disable)), check, exitOK, "ALLOW",
		},
		{
			"DISABLE spares a client whose Namespace is in ambient mode",
			filesFromManifests(shopNamespaceYAML(ambientLabel), serviceYAML("cart", ""), own,
				annotatedDeploymentYAML("cart", `sidecar.istio.io/inject: "true"`, ""), peerAuthnYAML("p", disable)),
			check, exitOK, "ALLOW",
		},
		{
			"DISABLE affects a client of which nothing is known",
			filesFromManifests(base, peerAuthnYAML("p", disable)), strings.Replace(check, "ns/shop", "ns/other", 1),
			exitDenied, "no mTLS identity",
		},
		{
			"STRICT rejects an outsider",
			filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""),
				outsider, cart, peerAuthnYAML("p", strict)), check, exitDenied, "requires mutual TLS",
		},
		{"an excluded port", closed(`excludeInboundPorts: "22, 8080"`), check, exitOK, "ALLOW"},
		{"another excluded port", closed(`excludeInboundPorts: "80"`), check, exitDenied, "DENY"},
		{"a port that is not included", closed(`includeInboundPorts: "9090"`), check, exitOK, "ALLOW"},
		{"an unknown port", closed(`excludeInboundPorts: "22"`), podIP, exitError, "if the port bypasses the sidecar"},
		{
			"excluded by the client",
			filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""), own,
				cart, annotatedDeploymentYAML("web", "", annotations+`excludeOutboundPorts: "80"`)), check,
			exitDenied, "DENY",
		},
		{"a pod IP", filesFromManifests(base), podIP, exitDenied, "DENY"},
		{
			// On an HTTP port, the client's sidecar finds the Service by its name.
			"a pod IP of a headless HTTP Service", filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel),
				serviceYAML("cart", "clusterIP: None, "), own, web, cart), podIP, exitDenied, "no mTLS identity",
		},
		{
			"diff sees DISABLE", diffInputFiles(base, peerAuthnYAML("p", disable)), "diff a.yaml b.yaml", exitDenied,
			"ALLOWED -> DENIED",
		},
		{
			"diff sees STRICT", diffInputFiles(shopNamespaceYAML(sidecarInjectionLabel)+serviceYAML("cart", "")+
				policyYAML("d", cartSelector+denyAdminSpec)+outsider+cart, peerAuthnYAML("p", strict)),
			"diff a.yaml b.yaml", exitDenied, "requires mutual TLS",
		},
	})
}

// TestInjectAnnotationDependsOnRelease covers a pod that opts out of its sidecar with an
// annotation, which Istio 1.33 ignores. A sidecar enforces the policy that denies everything.
func TestInjectAnnotationDependsOnRelease(t *testing.T) {
	const (
		optOut = `sidecar.istio.io/inject: "false"`
		check  = "check m.yaml --for Service/shop/cart --source cluster.local/ns/shop/sa/web"
	)
	meshWith := func(labels, annotations string) map[string]string {
		return filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""),
			policyYAML("none", cartSelector), annotatedDeploymentYAML("cart", labels, annotations))
	}
	runCommandCases(t, []commandCase{
		{"annotation", meshWith("", optOut), check, exitOK, "ALLOW"},
		{"annotation in 1.32", meshWith("", optOut), check + " --istio 1.32.9", exitOK, "ALLOW"},
		{"annotation in 1.33", meshWith("", optOut), check + " --istio 1.33", exitDenied, "DENY"},
		{"annotation in a prerelease", meshWith("", optOut), check + " --istio 1.33.0-beta.1", exitDenied, "DENY"},
		{"label in 1.33", meshWith(optOut, ""), check + " --istio 1.33", exitOK, "ALLOW"},
	})
}
