package authzcmd

import "testing"

func TestDiffDroppedHosts(t *testing.T) {
	const diff = "diff a.yaml b.yaml"
	entry := func(hosts string) string {
		return istioYAML("ServiceEntry", "api",
			"hosts: ["+hosts+"], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]")
	}
	one := entry("a.example")
	two := entry("a.example, b.example")
	open := waypointMesh()
	guarded := open + policyYAML("get",
		"targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: api}]"+onlyGet)
	runCommandCases(t, []commandCase{
		{"entry deleted", diffSides(guarded+one, guarded), diff, exitError, `apply to ["a.example"]`},
		{"host deleted", diffSides(guarded+two, guarded+one), diff, exitError, `apply to ["b.example"]`},
		{"policy deleted too", diffSides(guarded+one, open), diff, exitDenied, "DENIED -> ALLOWED"},
		{"no policy", diffSides(open+one, open), diff, 0, ""},
	})
}
