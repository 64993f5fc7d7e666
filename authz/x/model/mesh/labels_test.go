package mesh

import (
	"fmt"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

// decode returns the value that text, which is YAML, describes.
func decode[T any](t *testing.T, text string) (v T) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return v
}

// labels parses a list such as "a=b c=d".
func labels(text string) map[string]string {
	all := map[string]string{}
	for pair := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(pair, "=")
		all[name] = value
	}
	return all
}

func TestAllowedRoutes(t *testing.T) {
	expression := func(text string) string { return "{from: Selector, selector: {matchExpressions: [{" + text + "}]}}" }
	for text, want := range map[string]bool{
		"{}":               false,
		"{from: All}":      true,
		"{from: Selector}": false,
		"{from: Selector, selector: {matchLabels: {team: a}}}":                          true,
		"{from: Selector, selector: {matchLabels: {team: b}}}":                          false,
		`{from: Selector, selector: {matchLabels: {tier: ""}}}`:                         false,
		"{from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: web}}}": true,
		expression("key: team, operator: In, values: [a]"):                              true,
		expression("key: team, operator: In, values: [b]"):                              false,
		expression(`key: tier, operator: In, values: [""]`):                             false,
		expression("key: team, operator: NotIn, values: [a]"):                           false,
		expression("key: team, operator: NotIn, values: [b]"):                           true,
		expression("key: team, operator: Exists"):                                       true,
		expression("key: team, operator: DoesNotExist"):                                 false,
		expression("key: tier, operator: DoesNotExist"):                                 true,
	} {
		if got := decode[AllowedRoutes](t, text).Allows("infra", "web", labels("team=a")); got != want {
			t.Errorf("%s allows namespace web: got %v, want %v", text, got, want)
		}
	}
	if !(AllowedRoutes{}).Allows("web", "web", nil) {
		t.Error("the zero value does not allow the Gateway's own namespace")
	}
}

func TestLabels(t *testing.T) {
	const (
		use     = LabelUseWaypoint + "="
		ambient = LabelDataplaneMode + "=ambient"
		ingress = LabelIngressUseWaypoint + "="
	)
	for _, c := range []struct{ own, annotations, inherited, want string }{
		{"", "", "", ""},
		{"", "", use + "a", "shop/a"},
		{use + "b", "", use + "a " + LabelUseWaypointNamespace + "=infra", "shop/b"},
		{use + "b " + LabelUseWaypointNamespace + "=infra", "", "", "infra/b"},
		{use + "none", "", use + "a", ""},
		{"", "", ingress + "true", "ingress"},
		{ingress + "false", "", ingress + "true", ""},
		{"", "", ambient, "ambient"},
		{LabelDataplaneMode + "=none", "", ambient, ""},
		{"", "", "istio-injection=enabled", "sidecar"},
		{"", LabelInject + "=false", "istio-injection=enabled", ""},
		{"", LabelInject + "=true", "", ""},
		{LabelInject + "=true", "", "", "sidecar"},
		{LabelInject + "=true", "", "istio-injection=disabled", ""},
		{"istio.io/rev=a", "", "", "sidecar"},
		{"", "", "istio.io/rev=a", "sidecar"},
		{"", "", "istio.io/rev=a istio-injection=other", ""},
		{"", "", "istio.io/rev=a " + ambient, "sidecar"},
	} {
		own, inherited := labels(c.own), labels(c.inherited)
		got := ""
		if namespace, name := Waypoint("shop", own, inherited); namespace+name != "" {
			got = namespace + "/" + name
		}
		hasSidecar := Injects(own, labels(c.annotations), inherited)
		for name, is := range map[string]bool{
			"ingress": IngressUsesWaypoint(own, inherited),
			"ambient": IsAmbient(own, inherited) && !hasSidecar,
			"sidecar": hasSidecar,
		} {
			if is {
				got += name
			}
		}
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestPortProtocol(t *testing.T) {
	for _, c := range []struct {
		number            uint16
		name, appProtocol string
		want              Protocol
	}{
		{80, "", "", Sniffed}, {3306, "", "", TCP}, {3306, "http-admin", "", HTTP}, {80, "http", "GRPC", HTTP2},
		{80, "https", "", TCP}, {80, "httpd", "", Sniffed},
	} {
		if got := PortProtocol(c.number, c.name, c.appProtocol); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestUnknownFields(t *testing.T) {
	for _, c := range []struct{ kind, spec, want string }{
		{"Gateway", "{anything: 1}", "[]"},
		{"VirtualService", "{hosts: [a], exportTo: ['*'], tls: null, http: [{match: [{uri: {prefix: /}}]}]}", "[]"},
		{"VirtualService", "{exportTo: [.], tcp: [{route: []}], http: [{}, {match: [{sourceLabels: {a: b}}]}]}", "[exportTo http.match.sourceLabels tcp]"},
		{"DestinationRule", "{trafficPolicy: {loadBalancer: {simple: RANDOM}, tls: {mode: ISTIO_MUTUAL}}}", "[]"},
		{"DestinationRule", "{subsets: [{trafficPolicy: {tls: {mode: DISABLE}}}]}", "[subsets.trafficPolicy.tls.mode]"},
	} {
		if got := fmt.Sprint(UnknownFields(c.kind, decode[any](t, c.spec))); got != c.want {
			t.Errorf("UnknownFields(%s, %s) = %s, want %s", c.kind, c.spec, got, c.want)
		}
	}
	if !Understands("Sidecar") || Understands("EnvoyFilter") {
		t.Error("Understands must accept Sidecar and reject EnvoyFilter")
	}
	for group, want := range map[string]bool{"security.istio.io": true, "gateway.networking.k8s.io": true, "apps": false} {
		if got := IsMeshGroup(group); got != want {
			t.Errorf("IsMeshGroup(%q) = %v, want %v", group, got, want)
		}
	}
}
