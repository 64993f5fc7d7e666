package rollout

import (
	"cmp"
	"errors"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

const (
	networking = "networking.istio.io/v1"
	gatewayAPI = "gateway.networking.k8s.io/v1"
	cartParent = `"parentRefs":[{"group":"","kind":"Service","name":"cart"}]`
)

func TestDeleteReportsLostRoutes(t *testing.T) {
	for _, c := range []struct{ object, unsafe, lost string }{
		{object: objectJSON(gatewayAPI, "HTTPRoute", "r", cartParent), unsafe: "stop applying HTTPRoute r to Service shop/cart"},
		{object: objectJSON(gatewayAPI, "GRPCRoute", "r", cartParent), unsafe: "GRPCRoute r"},
		{object: objectJSON(gatewayAPI, "HTTPRoute", "r", `"parentRefs":[{"name":"cart"}]`)},
		{object: objectJSON(networking, "VirtualService", "v", `"hosts":["cart"]`), unsafe: "VirtualService v"},
		{object: objectJSON(networking, "VirtualService", "v", `"hosts":["cart.shop.svc.cluster.local"],"gateways":["mesh"]`), unsafe: "VirtualService v"},
		{object: objectJSON(networking, "VirtualService", "v", `"hosts":["cart"],"gateways":["ingress"]`)},
		{object: objectJSON(networking, "VirtualService", "v", `"hosts":["cart.shop.example"]`)},
		{object: objectJSON(networking, "DestinationRule", "d", `"host":"cart"`), lost: "DestinationRule d will no longer apply"},
		{
			object: objectJSON(networking, "ServiceEntry", "e", `"hosts":["a.example"],"ports":[{"number":80,"name":"http","protocol":"HTTP"}]`) + "\n" +
				objectJSON(networking, "DestinationRule", "d", `"host":"a.example","trafficPolicy":{"tls":{"mode":"SIMPLE"}}`),
			unsafe: "DestinationRule d to ServiceEntry shop/e",
		},
	} {
		sn := twoWaypoints(t, []string{c.object})
		steps, _, err := DeleteSteps(sn, "waypoint")
		if err != nil {
			t.Fatal(err)
		}
		e := sn.Effects(nil, "waypoint", steps)
		expectLine(t, c.object+": unsafe", e.Unsafe, c.unsafe)
		expectLine(t, c.object+": lost", e.Lost, c.lost)
	}
}

func TestMoveComparesWholeWaypoint(t *testing.T) {
	const (
		trusted    = `"proxy.istio.io/config":"proxyMetadata: {GOWAYPOINT_TRUSTED_GATEWAYS: none}"`
		oldPods    = `{"matchLabels":{"gateway.networking.k8s.io/gateway-name":"waypoint"}}`
		allWaypods = `{"matchLabels":{"gateway.istio.io/managed":"istio.io-mesh-controller"}}`
	)
	server := func(principals string) string {
		return objectJSON("v1", "Service", "authz", `"selector":{"app":"authz"},"ports":[{"name":"http","port":80}]`) + "\n" +
			`{"kind":"Pod","apiVersion":"v1","metadata":{"name":"authz-0","namespace":"shop","labels":{"app":"authz"}},"spec":{"containers":[{"name":"a"}]}}` + "\n" +
			policyJSON("authz", `"selector":{"matchLabels":{"app":"authz"}},"rules":[{"from":[{"source":{"principals":[`+principals+`]}}]}]`) + "\n"
	}
	keepsSlashes := func(service string) string {
		return requestsOurs + `,"proxy.istio.io/config":"proxyMetadata: {GOWAYPOINT_KEEP_ESCAPED_SLASHES: ` + service + `}"`
	}
	const onlyOld = `"cluster.local/ns/shop/sa/waypoint"`
	custom := func(provider string) string {
		return policyJSON("custom", onCart+`,"action":"CUSTOM","provider":{"name":"`+provider+`"},"rules":[{}]`)
	}
	outputs := golden.NewCases(t, "")
	for _, c := range []struct {
		name, objects string
		gateway       edit
		second        edit
		toEnvoy       bool
		existing      bool // move to the Gateway "second" with canary
		manifest      string
		want          Effects
	}{
		{name: "nothing"},
		{name: "settings are inherited", gateway: withAnnotations(firstGateway, requestsOurs+","+trusted), manifest: "GOWAYPOINT_TRUSTED_GATEWAYS: none"},
		{
			name:     "from the infrastructure too",
			gateway:  withSpec(firstGateway, `"infrastructure":{"annotations":{"team":"a",`+trusted+`}}`),
			manifest: "GOWAYPOINT_TRUSTED_GATEWAYS: none",
			want:     Effects{Lost: []string{"lacks team in its infrastructure.annotations"}},
		},
		{
			name:    "Envoy ignores them",
			gateway: withAnnotations(firstGateway, requestsOurs+","+trusted),
			toEnvoy: true,
			want:    Effects{ProxyChanges: []string{"from gowaypoint to Envoy at waypoint shop/cart-waypoint"}},
		},
		{
			name:     "an existing waypoint would deny escaped slashes",
			gateway:  withAnnotations(firstGateway, keepsSlashes("shop/cart")),
			second:   withAnnotations(secondGateway, keepsSlashes("shop/web")),
			existing: true,
			want:     Effects{Unsafe: []string{"the setting GOWAYPOINT_KEEP_ESCAPED_SLASHES"}, Fixes: []string{"the same"}},
		},
		{
			name:     "escaped slashes of another Service",
			gateway:  withAnnotations(firstGateway, keepsSlashes("shop/cart shop/web")),
			second:   withAnnotations(secondGateway, keepsSlashes("shop/cart")),
			existing: true,
		},
		{name: "Envoy keeps escaped slashes", gateway: withAnnotations(firstGateway, keepsSlashes("shop/cart")), toEnvoy: true},
		{name: "as the old Envoy did", gateway: withAnnotations(firstGateway, trusted), existing: true},
		{
			name:     "an existing waypoint lacks them",
			gateway:  withAnnotations(firstGateway, `"proxy.istio.io/config":"gatewayTopology: {numTrustedProxies: 1}"`),
			existing: true,
			want:     Effects{Unsafe: []string{"the setting gatewayTopology"}, Fixes: []string{"give waypoint shop/second the same"}},
		},
		{
			name:     "a harmless setting",
			gateway:  withAnnotations(firstGateway, `"proxy.istio.io/config":"concurrency: 2"`),
			existing: true,
			want:     Effects{Lost: []string{"the setting concurrency"}},
		},
		{
			name:     "parameters",
			gateway:  withSpec(firstGateway, `"infrastructure":{"parametersRef":{"name":"big"}}`),
			existing: true,
			want:     Effects{Lost: []string{"ConfigMap shop/big"}},
		},
		{
			name:    "Go filter on Envoy",
			gateway: withAnnotations(firstGateway, requestsOurs),
			toEnvoy: true,
			objects: objectJSON("extensions.istio.io/v1alpha1", "WasmPlugin", "p", onCart+`,"url":"oci://gowaypoint.invalid/a"`),
			want:    Effects{Unsafe: []string{"the Go filter of WasmPlugin p"}, Fixes: []string{"delete WasmPlugin p"}},
		},
		{
			name:    "DestinationRule for the old pods",
			objects: objectJSON(networking, "DestinationRule", "d", `"host":"cart","workloadSelector":`+oldPods),
			want:    Effects{Lost: []string{"DestinationRule d will no longer apply"}},
		},
		{
			name:    "the same with TLS",
			objects: objectJSON(networking, "DestinationRule", "d", `"host":"cart","trafficPolicy":{"tls":{"mode":"MUTUAL"}},"workloadSelector":`+oldPods),
			want:    Effects{Unsafe: []string{"DestinationRule d"}, Fixes: []string{"create a copy"}},
		},
		{name: "ProxyConfig for all waypoints", objects: objectJSON(networking, "ProxyConfig", "p", `"selector":`+allWaypods)},
		{
			name:    "ProxyConfig for the old pods",
			objects: objectJSON(networking, "ProxyConfig", "p", `"environmentVariables":{"GOWAYPOINT_TRUSTED_GATEWAYS":"none"},"selector":`+oldPods),
			want:    Effects{Unsafe: []string{"ProxyConfig p"}, Fixes: []string{"create a copy"}},
		},
		{name: "a server that nothing calls", objects: server(onlyOld)},
		{name: "a server that admits both", objects: server(onlyOld+`,"cluster.local/ns/shop/sa/cart-waypoint"`) + custom("near")},
		{name: "a server that admits neither", objects: server(`"cluster.local/ns/a/sa/b"`) + custom("near")},
		{
			name:    "a server that admits the old waypoint",
			objects: server(onlyOld) + custom("near"),
			want:    Effects{Unsafe: []string{"pods of Service shop/authz"}, Fixes: []string{`"cluster.local/ns/shop/sa/cart-waypoint"`}},
		},
		{
			name:    "the server of an EnvoyFilter",
			objects: server(onlyOld) + objectJSON(networking, "EnvoyFilter", "f", onCart+`,"configPatches":[{"patch":{"value":{"cluster":"outbound|80||authz.shop.svc.cluster.local"}}}]`),
			want:    Effects{Unsafe: []string{"calls for EnvoyFilter f"}, Fixes: []string{"kubectl patch"}},
		},
		{
			name:    "a collector",
			objects: server(onlyOld) + objectJSON("telemetry.istio.io/v1", "Telemetry", "t", onCart+`,"tracing":[{"providers":[{"name":"near"}]}]`),
			want:    Effects{Lost: []string{"will not receive the telemetry"}},
		},
		{name: "a server in an unreadable namespace", objects: custom("far"), want: Effects{NotChecked: []string{"whether Service auth/authz admits"}}},
	} {
		sn := twoWaypoints(t, []string{c.objects},
			edit{firstGateway, c.gateway.patch}, edit{secondGateway, c.second.patch})
		sn.istio.MeshConfigMap = []byte(`{"data":{"mesh":"extensionProviders: [` +
			`{name: near, envoyExtAuthzHttp: {service: authz.shop.svc.cluster.local, port: 80}},` +
			`{name: far, envoyExtAuthzHttp: {service: authz.auth.svc.cluster.local, port: 80}}]"}}`)
		sn.readOther = func(name string) *Snapshot {
			return cmp.Or(sn.in(name), &Snapshot{unread: map[string]error{podKind: errors.New("forbidden")}})
		}
		o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100, Image: "a/ours"}
		plan := Apply
		if c.toEnvoy {
			o.Image = ""
		}
		if c.existing {
			o.WaypointName = "second"
			plan = PlanCanaryTrafficShift
		}
		steps, _, err := plan(sn, o)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(steps[0].StdinManifest, c.manifest) {
			t.Errorf("%s: the Gateway lacks %q:\n%s", c.name, c.manifest, steps[0].StdinManifest)
		}
		e := sn.Effects(kubectl.DefaultCommand, o.GatewayName(), steps)
		outputs.Add(c.name, formatEffects(&e))
		expectLine(t, c.name+": unsafe", e.Unsafe, strings.Join(c.want.Unsafe, ""))
		expectLine(t, c.name+": fixes", e.Fixes, strings.Join(c.want.Fixes, ""))
		expectLine(t, c.name+": lost", e.Lost, strings.Join(c.want.Lost, ""))
		expectLine(t, c.name+": not checked", e.NotChecked, strings.Join(c.want.NotChecked, ""))
		if c.want.ProxyChanges != nil {
			expectLine(t, c.name+": proxy", e.ProxyChanges, c.want.ProxyChanges[0])
		}
	}
}

func TestStatusChecksOtherKinds(t *testing.T) {
	const cartPods = `"selector":{"matchLabels":{"app":"cart"}}`
	route := func(spec, condition string) string {
		return strings.TrimSuffix(objectJSON(gatewayAPI, "GRPCRoute", "r", cartParent+spec), "}") +
			`,"status":{"parents":[{"parentRef":{"kind":"Gateway","name":"ingress"},"conditions":[{"type":"Accepted","status":"False"}]},` +
			`{"parentRef":{"kind":"Service","name":"cart"},"conditions":[` + condition + `]}]}}`
	}
	const unresolved = `{"type":"ResolvedRefs","status":"False","reason":"BackendNotFound"}`
	editedRoute := func(condition, observedGeneration string) string {
		condition = strings.Replace(condition, "{", `{"observedGeneration":`+observedGeneration+",", 1)
		return strings.Replace(route("", condition), `"metadata":{`, `"metadata":{"generation":2,`, 1)
	}
	const (
		accepted   = `{"type":"Accepted","status":"True"}`
		notChecked = "not checked: whether GRPCRoute r of Service shop/cart is accepted"
	)
	sendsTo := func(rule string) string {
		return objectJSON(networking, "VirtualService", "v", `"hosts":["cart"],"http":[{`+rule+`}]`) + "\n"
	}
	const toV1 = `"route":[{"destination":{"host":"cart","subset":"v1"}}]`
	subset := func(name, app string) string {
		return objectJSON(networking, "DestinationRule", "d", `"host":"cart","subsets":[{"name":"`+name+`","labels":{"app":"`+app+`"}}]`)
	}
	plugin := func(selector string) string {
		return objectJSON("extensions.istio.io/v1alpha1", "WasmPlugin", "p", selector+`,"url":"oci://a/b"`)
	}
	for _, c := range []struct{ name, objects, failure, warning string }{
		{name: "verified tokens", objects: authenticationJSON(onCart) + "\n" + policyJSON("a", onCart+","+needsToken)},
		{
			name:    "tokens verified by a selector",
			objects: authenticationJSON(cartPods) + "\n" + policyJSON("a", onCart+","+needsToken),
			failure: "AuthorizationPolicy a: requestPrincipals requires a RequestAuthentication",
			warning: "RequestAuthentication login: tokens are not verified",
		},
		{name: "a path that never matches", objects: policyJSON("a", onCart+`,"rules":[{"to":[{"operation":{"paths":["admin"]}}]}]`), warning: "AuthorizationPolicy a"},
		{name: "plugin for the pods", objects: plugin(cartPods), warning: "WasmPlugin p has no effect"},
		{name: "plugin for other pods", objects: plugin(`"selector":{"matchLabels":{"app":"ingress"}}`)},
		{
			name:    "plugin for the waypoint's pods",
			objects: plugin(`"selector":{"matchLabels":{"gateway.networking.k8s.io/gateway-name":"waypoint"}}`),
			failure: "waypoints ignore selectors",
		},
		{name: "a deleted Gateway among the targets", objects: gatewayPolicy("a", onlyGET, "waypoint", "gone")},
		{name: "accepted route", objects: route("", accepted)},
		{name: "route without a status", objects: objectJSON(gatewayAPI, "GRPCRoute", "r", cartParent), warning: notChecked},
		{name: "status for another parent only", objects: route("", ""), warning: notChecked},
		{name: "accepted before an edit", objects: editedRoute(accepted, "1"), warning: notChecked},
		{name: "accepted after an edit", objects: editedRoute(accepted, "2")},
		{name: "missing backend before an edit", objects: editedRoute(unresolved, "1"), warning: notChecked},
		{name: "missing backend after an edit", objects: editedRoute(unresolved, "2"), failure: "BackendNotFound"},
		{name: "rejected route", objects: route("", `{"type":"Accepted","status":"False"}`), failure: "GRPCRoute r of Service shop/cart does not work"},
		{name: "missing backend", objects: route("", unresolved), failure: "BackendNotFound"},
		{name: "missing backend without weight", objects: route(`,"rules":[{"backendRefs":[{"weight":0}]}]`, unresolved), warning: "BackendNotFound"},
		{name: "subset with a pod", objects: sendsTo(toV1) + subset("v1", "cart")},
		{name: "empty subset", objects: sendsTo(toV1) + subset("v1", "other"), failure: "subset v1 of Service shop/cart, which selects no pod"},
		{name: "empty subset for previews", objects: sendsTo(`"match":[{"uri":{"exact":"/a"}}],`+toV1) + subset("v1", "other"), warning: "selects no pod"},
		{name: "undefined subset", objects: sendsTo(toV1) + subset("v2", "cart"), failure: "no DestinationRule"},
		{name: "no DestinationRule here", objects: sendsTo(toV1), warning: "no DestinationRule"},
		{name: "missing Service", objects: sendsTo(`"route":[{"destination":{"host":"carts"}}]`), failure: "Service shop/carts, which does not exist"},
		{name: "missing Service without weight", objects: sendsTo(`"route":[{"destination":{"host":"carts"}},{"destination":{"host":"cart"},"weight":1}]`)},
		{name: "other hosts", objects: sendsTo(`"route":[{"destination":{"host":"a.example"},"weight":1},{"destination":{"host":"a.b.svc.cluster.local"},"weight":1}]`)},
	} {
		failed, warnings := policyStatus(twoWaypoints(t, []string{c.objects}), "waypoint")
		expectLine(t, c.name+": failures", failed, c.failure)
		expectLine(t, c.name+": warnings", warnings, c.warning)
	}
}

func TestOriginatesTLS(t *testing.T) {
	const simple = `"tls":{"mode":"SIMPLE"}`
	for spec, want := range map[string]bool{
		`"trafficPolicy":{` + simple + `}`:                                       true,
		`"trafficPolicy":{"portLevelSettings":[{"tls":{"mode":"MUTUAL"}}]}`:      true,
		`"subsets":[{"trafficPolicy":{` + simple + `}}]`:                         true,
		`"subsets":[{"trafficPolicy":{"portLevelSettings":[{` + simple + `}]}}]`: true,
		`"trafficPolicy":{"tls":{"mode":"ISTIO_MUTUAL"}}`:                        false,
		`"subsets":[{"labels":{"mode":"SIMPLE"}}]`:                               false,
	} {
		rule := parseState(t, objectJSON(networking, "DestinationRule", "d", spec)).trafficRules[0]
		if got := rule.originatesTLS(); got != want {
			t.Errorf("originatesTLS() = %t for %s, want %t", got, spec, want)
		}
	}
}
