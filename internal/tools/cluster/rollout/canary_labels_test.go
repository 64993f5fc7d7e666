package rollout

import (
	"fmt"
	"testing"
)

func TestCanaryOf(t *testing.T) {
	type list = []edit
	for _, c := range []struct {
		name  string
		edits list
		want  string
	}{
		{"no canary", nil, "/ 0"},
		{"own", list{halfCanary}, "shop/second 50"},
		{"no weight", list{withLabels(cartService, "istio.io/use-waypoint-canary: second")}, "shop/second 0"},
		{"full weight", list{withCanary(cartService, "second", "100")}, "shop/second 100"},
		{"excessive weight", list{withCanary(cartService, "second", "101")}, "/ 0"},
		{"negative weight", list{withCanary(cartService, "second", "-1")}, "/ 0"},
		{"invalid weight", list{withCanary(cartService, "second", "5%")}, "/ 0"},
		{"inherited", list{withCanary(shopNamespace, "second", "50")}, "shop/second 50"},
		{"inherited with an own weight", list{withCanary(shopNamespace, "second", "50"), withAnnotations(cartService, "istio.io/use-waypoint-canary-weight: '7'")}, "shop/second 7"},
		{"not inherited with an own waypoint", list{withCanary(shopNamespace, "second", "50"), withWaypoint(cartService, "waypoint")}, "/ 0"},
		{"same as the primary", list{withCanary(cartService, "waypoint", "50")}, "/ 0"},
		{"missing Gateway", list{withCanary(cartService, "gone", "50")}, "/ 0"},
		{"no primary", list{withLabels(cartService, "istio.io/use-waypoint: none"), halfCanary}, "/ 0"},
		{"only for pods", list{halfCanary, withLabels(secondGateway, "istio.io/waypoint-for: workload")}, "/ 0"},
		{"unread namespace", list{withLabels(cartService, "istio.io/use-waypoint-canary-namespace: infra"), halfCanary}, "infra/second 50"},
		{
			"namespace that is not allowed", list{
				withLabels(cartService, "istio.io/use-waypoint-canary-namespace: infra"), halfCanary, {secondGateway, "metadata: {namespace: infra}"},
			}, "/ 0",
		},
	} {
		sn := twoWaypoints(t, nil, c.edits...)
		if got := fmt.Sprint(sn.canaryOf(sn.objects(), objectKey("Service", "shop", "cart"))); got != c.want {
			t.Errorf("%s: canaryOf = %s, want %s", c.name, got, c.want)
		}
	}
}
