package authzcmd

import "testing"

func TestDiffReportsRemovedApplication(t *testing.T) {
	const opens, removed = "DENIED -> ALLOWED", "Service/shop/blog was removed"
	const onlyWeb = "rules: [{from: [{source: {namespaces: [web]}}]}]"
	rest := shopYAML() + allowYAML("cart", serviceRef("cart"), "namespaces: [web]")
	blog := applicationYAML("blog")
	atWaypoint := allowYAML("blog", serviceRef("blog"), "namespaces: [web]")
	atPods := policyYAML("blog", "selector: {matchLabels: {app: blog}}, "+onlyWeb)
	shared := allowYAML("all", gatewayRef("waypoint"), "namespaces: [web]")
	runCommandCases(t, []commandCase{
		{"policy of a Service", diffSides(rest+blog+atWaypoint, rest), diffFiles, exitDenied, removed},
		{"policy of a Service opens nothing", diffSides(rest+blog+atWaypoint, rest), diffFiles, exitDenied, "!" + opens},
		{"policy of pods", diffSides(rest+blog+atPods, rest), diffFiles, exitDenied, "Workload/shop/blog was removed"},
		{"policy of pods opens nothing", diffSides(rest+blog+atPods, rest), diffFiles, exitDenied, "!" + opens},
		{"one target", diffSides(rest+blog+atWaypoint, rest), diffFiles + " --for shop/blog", exitDenied, removed},
		{"Markdown", diffSides(rest+blog+atWaypoint, rest), diffFiles + " -o markdown", exitDenied, "!Gains access"},
		{"JSON", diffSides(rest+blog+atWaypoint, rest), diffFiles + " -o json", exitDenied, `"removed": true`},
		{"the pods stay", diffSides(rest+blog+atPods, rest+applicationPodsYAML("blog")), diffFiles, exitDenied, opens},
		{"the policy also covered others", diffSides(rest+blog+shared, rest), diffFiles, exitDenied, opens},
	})
}

func applicationPodsYAML(name string) string {
	return applicationYAML(name)[len(applicationServiceYAML(name)):]
}
