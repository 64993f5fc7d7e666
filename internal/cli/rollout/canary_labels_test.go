package rollout

import (
	"fmt"
	"testing"
)

func TestCanaryOf(t *testing.T) {
	const svc, ns, second = `"svc":""`, `"ns":""`, `{"name":"second","namespace":"shop"`
	canary := func(name, weight string) string {
		return `"istio.io/use-waypoint-canary":"` + name + `"},"annotations":{"istio.io/use-waypoint-canary-weight":"` + weight + `"`
	}
	type list = []string
	for _, c := range []struct {
		name  string
		edits list
		want  string
	}{
		{"no canary", nil, "/ 0"},
		{"own", list{svc, half}, "shop/second 50"},
		{"no weight", list{svc, `"istio.io/use-waypoint-canary":"second"`}, "shop/second 0"},
		{"full weight", list{svc, canary("second", "100")}, "shop/second 100"},
		{"excessive weight", list{svc, canary("second", "101")}, "/ 0"},
		{"negative weight", list{svc, canary("second", "-1")}, "/ 0"},
		{"invalid weight", list{svc, canary("second", "5%")}, "/ 0"},
		{"inherited", list{ns, half}, "shop/second 50"},
		{"inherited with an own weight", list{ns, half, svc, `"a":""},"annotations":{"istio.io/use-waypoint-canary-weight":"7"`}, "shop/second 7"},
		{"not inherited with an own waypoint", list{ns, half, svc, `"istio.io/use-waypoint":"waypoint"`}, "/ 0"},
		{"same as the primary", list{svc, canary("waypoint", "50")}, "/ 0"},
		{"missing Gateway", list{svc, canary("gone", "50")}, "/ 0"},
		{"no primary", list{svc, `"istio.io/use-waypoint":"none",` + half}, "/ 0"},
		{"only for pods", list{svc, half, second, second + `,"labels":{"istio.io/waypoint-for":"workload"}`}, "/ 0"},
		{"unread namespace", list{svc, `"istio.io/use-waypoint-canary-namespace":"infra",` + half}, "infra/second 50"},
		{
			"namespace that is not allowed", list{
				svc, `"istio.io/use-waypoint-canary-namespace":"infra",` + half, second, `{"name":"second","namespace":"infra"`,
			}, "/ 0",
		},
	} {
		sn := twoWaypoints(t, nil, c.edits...)
		if got := fmt.Sprint(sn.canaryOf(sn.objects(), objectKey("Service", "shop", "cart"))); got != c.want {
			t.Errorf("%s: canaryOf = %s, want %s", c.name, got, c.want)
		}
	}
}
