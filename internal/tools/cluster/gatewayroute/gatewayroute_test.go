package gatewayroute

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

func TestIdentify(t *testing.T) {
	route := func(kind, name, rules string) string {
		return `{"kind":"` + kind + `","metadata":{"name":"` + name + `","namespace":"team"},` +
			`"spec":{"parentRefs":[{"kind":"Service","name":"cart","namespace":"shop"}],"rules":[` + rules + `]}}`
	}
	finder := Finder{Kubectl: kubectltest.Fake(t, map[string]string{
		"httproutes.gateway.networking.k8s.io -n team": `{"items":[` + route("HTTPRoute", "a", `{"name":"reads"},{}`) + `]}`,
		"grpcroutes.gateway.networking.k8s.io -n team": `{"items":[` + route("GRPCRoute", "b", `{},{"name":"reads"}`) + `]}`,
	})}
	const unchanged = "a route"
	for rule, want := range map[problems.RouteRule]string{
		{Namespace: "team", Name: "team.a.1"}: "HTTPRoute team/a",
		{Namespace: "team", Name: "team.b.0"}: "GRPCRoute team/b",
		{Namespace: "team", Name: "reads"}:    "HTTPRoute team/a or GRPCRoute team/b",
		{Namespace: "team", Name: "team.a.0"}: unchanged,
		{Namespace: "hidden", Name: "reads"}:  unchanged,
	} {
		m := problems.Mistake{Source: unchanged, Rule: rule}
		finder.Identify(t.Context(), &m, []string{"cart.shop.svc.cluster.local"})
		if m.Source != want {
			t.Errorf("source of %+v = %q, want %q", rule, m.Source, want)
		}
	}
}

func TestIdentifyAddsRedirectCode(t *testing.T) {
	finder := Finder{Kubectl: kubectltest.Fake(t, map[string]string{
		"virtualservices.networking.istio.io/cart -n shop": `{"spec":{"http":[{},` +
			`{"redirect":{"redirectCode":308}},{"redirect":{"redirectCode":304}},{"redirect":{"redirectCode":304}}]}}`,
	})}
	for source, want := range map[string]string{
		"VirtualService shop/cart":   configwarning.InvalidRedirectCode + ", but is 304",
		"VirtualService hidden/cart": configwarning.InvalidRedirectCode,
	} {
		m := problems.Mistake{Source: source, Detail: configwarning.InvalidRedirectCode}
		finder.Identify(t.Context(), &m, nil)
		if m.Detail != want {
			t.Errorf("detail for %s = %q, want %q", source, m.Detail, want)
		}
	}
}
