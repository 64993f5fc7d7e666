package envoyfilter

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
)

func TestConditionsSelectFiltersAsIstiodDoes(t *testing.T) {
	filter := func(namespace, name, target, match string) string {
		return fmt.Sprintf(`{"metadata":{"namespace":%q,"name":%q},"spec":{%s"configPatches":[{"match":%s}]}}`,
			namespace, name, target, match)
	}
	const (
		versioned = `{"proxy":{"proxyVersion":"^1\\.27"}}`
		gateway   = `"targetRefs":[{"kind":"Gateway","name":"waypoint"}],`
		class     = `"targetRefs":[{"kind":"GatewayClass","name":"istio-waypoint"}],`
	)
	list := func(items ...string) string { return `{"items":[` + strings.Join(items, ",") + `]}` }
	k := kubectltest.Fake(t, map[string]string{
		"-n shop": list(
			filter("shop", "gateway", gateway, versioned),
			filter("shop", "metadata", gateway, `{"proxy":{"metadata":{"ISTIO_VERSION":"1.27.3"}}}`),
			filter("shop", "any-version", gateway, `{}`),
			filter("shop", "invalid", gateway, `{"proxy":{"proxyVersion":"("}}`),
			filter("shop", "other-gateway", `"targetRefs":[{"kind":"Gateway","name":"other"}],`, versioned),
			filter("shop", "selected", `"workloadSelector":{"labels":{"app":"waypoint"}},`, versioned),
			filter("shop", "sidecar", `"workloadSelector":{"labels":{"app":"cart"}},`, versioned),
			filter("shop", "ingress", "", `{"context":"GATEWAY","proxy":{"proxyVersion":"1"}}`)),
		"-n root": list(filter("root", "class", class, versioned), filter("root", "gateway", gateway, versioned)),
	})
	for version, want := range map[string]string{
		"1.27.3": "shop/gateway shop/metadata root/class",
		"1.24.6": "shop/gateway shop/metadata shop/other-gateway shop/selected root/class root/gateway",
	} {
		set, err := Read(t.Context(), k, &installation.Istio{Version: version, RootNamespace: "root"}, "shop")
		var names []string
		for _, c := range set.Conditions(Waypoint{"shop", "waypoint", map[string]string{"app": "waypoint"}}) {
			names = append(names, c.Filter)
		}
		if got := strings.Join(names, " "); got != want || err != nil {
			t.Errorf("Istio %s: got conditions of %s and error %v, want %s", version, got, err, want)
		}
	}
}

func TestDiffers(t *testing.T) {
	for _, c := range []struct {
		expression, envoy string
		want              bool
	}{
		{`^1\.27`, "1.27.3", true},
		{`^1\.32`, "1.27.3", true},
		{`^1\.(2[4-9]|3)`, "1.27.3", false},
		{`^1\.26`, "1.27.3", false},
		{`^1\.27\.9$`, "", true},
		{`^1\.`, "", false},
		{`^1\.19`, "", false},
	} {
		condition := Condition{pattern: regexp.MustCompile(c.expression)}
		if got := condition.Differs(c.envoy, "1.32.0"); got != c.want {
			t.Errorf("%s: Differs(%q, 1.32.0) = %t, want %t", c.expression, c.envoy, got, c.want)
		}
	}
}
