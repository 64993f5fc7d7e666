package authzcmd

import "testing"

func TestCommandsFollowConnectionSettings(t *testing.T) {
	const check = "check . --for shop/cart --port 80 --path //admin"
	const merging = "pathNormalization: {normalization: MERGE_SLASHES}, "
	settings := func(fields string) string { return "defaultConfig: {connectionSettings: {" + fields + "}}" }
	merge, keep := settings("httpMergeSlashes: true"), settings("httpMergeSlashes: false")
	slashes := func(action string) string { return settings("httpPathWithEscapedSlashesAction: " + action) }
	noAdmin := shopYAML() + denyYAML("p", serviceRef("cart"), "paths: ['/admin*']")
	mesh := func(config string) map[string]string { return filesFromManifests(noAdmin, operatorYAML(config)) }
	configured := func(policies, was, is string) map[string]string {
		return diffSides(policies+operatorYAML(was), policies+operatorYAML(is))
	}
	anyPath := shopYAML() + allowYAML("p", serviceRef("cart"), "namespaces: [web]")
	gateway := shopYAML() + ingressYAML("edge") + denyYAML("p", gatewayRef("edge"), "paths: ['/admin*']")
	environments := map[string]string{"prod/m.yaml": noAdmin + operatorYAML(merge), "test/m.yaml": noAdmin + operatorYAML(keep)}

	runCommandCases(t, []commandCase{
		{"merges", mesh(merge), check, exitDenied, "DENY"},
		{"names the effective mode", mesh(merge), check + " -o json", exitDenied, `"pathNormalization": "MERGE_SLASHES"`},
		{"overrides the mode", mesh(merging + keep), check, exitOK, "ALLOW"},
		{"advises a mode", mesh(""), check + " -o json", exitOK, "with pathNormalization MERGE_SLASHES it would be denied"},
		{"names the stricter waypoint", mesh(""), "check . --for shop/cart --port 80 --path /ADMIN -o json", exitOK, "gowaypoint denies this request, but Envoy does not"},
		{"is silent about an ordinary path", mesh(""), "check . --for shop/cart --port 80 --path /a%2Fadmin -o json", exitOK, "!gowaypoint"},
		{"advises against the override", mesh(merging + keep), check + " -o json", exitOK, "MERGE_SLASHES, and without the connectionSettings"},
		{"is overridden by the flag", mesh(merge), check + " --path-normalization BASE", exitOK, "ALLOW"},
		{"unescapes", mesh(slashes("UNESCAPE_AND_FORWARD")), "check . --for shop/cart --port 80 --path /a%2F../admin", exitDenied, "DENY"},
		{"beside an unknown field", mesh("defaultConfig: {future: 1, connectionSettings: {httpMergeSlashes: true}}"), check, exitDenied, "DENY"},
		{"differs between environments", environments, check, exitError, "DENY"},
		{"removed", configured(noAdmin, merge, ""), diffFiles, exitDenied, "DENIED -> ALLOWED  GET //admin"},
		{"removed without an example", configured(shopYAML()+denyYAML("p", serviceRef("cart"), "paths: ['*x']"), merge, ""), diffFiles, exitError, "httpMergeSlashes"},
		{"removed without a path rule", configured(anyPath, merge, ""), diffFiles, exitOK, "httpMergeSlashes"},
		{"replaces the mode", configured(noAdmin, merging, merge), diffFiles, exitOK, "!depends on"},
		{"stops rejecting", configured(noAdmin, slashes("REJECT_REQUEST"), slashes("UNESCAPE_AND_FORWARD")), diffFiles, exitError, "httpPathWithEscapedSlashesAction"},
		{"of a Gateway", edited(t, gateway, "name: edge, ", "name: edge, annotations: {proxy.istio.io/config: 'connectionSettings: {httpMergeSlashes: false}'}, "), diffFiles, exitError, "httpMergeSlashes of Gateway/shop/edge"},
	})
}
