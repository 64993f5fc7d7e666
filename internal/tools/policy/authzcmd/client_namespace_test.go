package authzcmd

import (
	"strings"
	"testing"
)

// TestClientNamespaceLabeledByCommand covers Namespaces that are committed without labels.
func TestClientNamespaceLabeledByCommand(t *testing.T) {
	const check = "check m.yaml --for shop/cart --source web/default --pods sidecar"
	client := strings.ReplaceAll(shopNamespaceYAML("")+cartDeploymentYAML(""), "shop", "web")
	mesh := func(namespace, rule string) map[string]string {
		return filesFromManifests(namespace, serviceYAML("cart", ""), cartDeploymentYAML(""), client, allowRulesYAML("p", cartSelector, rule))
	}
	from := func(source string) string { return "{from: [{source: {" + source + "}}]}" }
	unlabeled := shopNamespaceYAML("")

	runCommandCases(t, []commandCase{
		{"a principal", mesh(unlabeled, from("principals: [cluster.local/ns/web/sa/default]")), check, exitOK, "ALLOW"},
		{"a prefix of principals", mesh(unlabeled, from("principals: ['cluster.local/ns/web/*']")), check, exitOK, "ALLOW"},
		{"a namespace", mesh(unlabeled, from("namespaces: [web]")), check, exitOK, "ALLOW"},
		{"a prefix of namespaces", mesh(unlabeled, from("namespaces: ['w*']")), check, exitOK, "ALLOW"},
		{"an account", mesh(unlabeled, from("serviceAccounts: [web/default]")), check, exitOK, "ALLOW"},
		{"a condition", mesh(unlabeled, "{when: [{key: source.namespace, values: [web]}]}"), check, exitOK, "ALLOW"},
		{"a missing Namespace", mesh("", from("namespaces: [web]")), check, exitOK, "ALLOW"},
		{"any identity", mesh(unlabeled, from("principals: ['*']")), check, exitError, "DENY"},
		{"another client", mesh(unlabeled, from("namespaces: [jobs]")), check, exitDenied, "DENY"},
		{"labels are committed", mesh(shopNamespaceYAML(sidecarInjectionLabel), from("namespaces: [web]")), check, exitDenied, "DENY"},
	})
}
