package policydiff_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
)

// Each setting makes the result incomplete beside the policies that depend on it, and
// beside no others.
func TestPoliciesDependOnSettings(t *testing.T) {
	source := func(field string) string { return "rules: [{from: [{source: {" + field + "}}]}]" }
	condition := func(key string) string { return "rules: [{when: [{key: '" + key + "', values: [a]}]}]" }
	rules := map[string]string{
		"address":     source("ipBlocks: [10.0.0.0/8]"),
		"any-path":    "rules: [{to: [{operation: {paths: ['*', '/*']}}]}]",
		"certificate": condition("request.headers[x-forwarded-client-cert]"),
		"domain":      source("notPrincipals: [a.example/ns/a/sa/a]"),
		"local":       source("principals: [cluster.local/ns/a/sa/a]"),
		"path":        "rules: [{to: [{operation: {paths: ['/*', /admin]}}]}]",
		"provider":    "action: CUSTOM, provider: {name: sso}, rules: [{}]",
		"remote":      source("remoteIpBlocks: [10.0.0.0/8]"),
		"sni":         condition("connection.sni"),
	}
	all := strings.Join(slices.Sorted(maps.Keys(rules)), " ")
	base := namespace("shop", withWaypoint) + waypoint("waypoint") + ingress("edge") + service("cart", "app: cart")
	configured := func(was, is string) edit { return edit{base + meshConfig(was), base + meshConfig(is)} }
	annotated := func(before, name, config string) edit {
		metadata := "name: " + name + ", namespace: shop}"
		return replacing(t, before, metadata, "annotations: {proxy.istio.io/config: '"+config+"'}, "+metadata)
	}
	released := func(was, is string) edit {
		values := func(config string) string {
			return base + object("helm.toolkit.fluxcd.io/v2", "HelmRelease", "istiod", "valuesFrom: [{kind: Secret, name: more}]") +
				"---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: v}, data: {values.yaml: 'meshConfig: {" + config + "}'}}\n"
		}
		return edit{values(was), values(is)}
	}
	const (
		hops    = "gatewayTopology: {numTrustedProxies: 2}"
		details = "gatewayTopology: {forwardClientCertDetails: FORWARD_ONLY}"
		merging = "pathNormalization: {normalization: MERGE_SLASHES}"
		merges  = "connectionSettings: {httpMergeSlashes: true}"
		atPods  = "selector: {matchLabels: {istio: ingressgateway}}"
	)
	providers := "extensionProviders: [" + provider("sso") + ", " + provider("opa") + "]"
	loadBalancer := func(selector string) edit {
		before := base + object("v1", "Service", "lb", "selector: {"+selector+"}, externalTrafficPolicy: Local, ports: [{port: 80}]")
		return replacing(t, before, "Local", "Cluster")
	}
	podSetting := func(labels string) edit {
		return replacing(t, base+deployment("pods", "a", labels),
			"metadata: {labels:", "metadata: {annotations: {proxy.istio.io/config: '"+hops+"'}, labels:")
	}
	classic := base + classicGateway("classic", "ingressgateway")

	for name, test := range map[string]struct {
		edit         edit
		target, want string
		foundChanges bool
	}{
		"provider":                 {replacing(t, base+meshConfig(providers), "sso.auth", "sso.other"), atWaypoint, "provider", true},
		"other provider":           {replacing(t, base+meshConfig(providers), "opa.auth", "opa.other"), atWaypoint, "", false},
		"hops":                     {configured("", "defaultConfig: {"+hops+"}"), atWaypoint, "remote", true},
		"PROXY protocol":           {configured("", "defaultConfig: {gatewayTopology: {proxyProtocol: {}}}"), atEdge, "address remote", false},
		"certificate details":      {configured("", "defaultConfig: {"+details+"}"), atWaypoint, "certificate", false},
		"automatic mutual TLS":     {configured("", "enableAutoMtls: false"), atWaypoint, "domain local", false},
		"default replaced":         {configured("enableAutoMtls: true", "enableAutoMtls: false"), atWaypoint, "domain local", false},
		"default restated":         {configured("", "enableAutoMtls: true"), atWaypoint, "", false},
		"trust domain":             {configured("", "trustDomain: a.example"), atWaypoint, "domain", true},
		"trust domain kept":        {configured("trustDomain: a.example", "trustDomain: b.example, trustDomainAliases: [a.example]"), atWaypoint, "", false},
		"alias":                    {configured("", "trustDomainAliases: [a.example]"), atWaypoint, "domain", false},
		"alias with changes":       {configured("", "trustDomainAliases: [a.example]"), atWaypoint, "", true},
		"unread trust domain":      {released("trustDomain: b.example", "trustDomain: c.example"), atWaypoint, "domain local", false},
		"normalization":            {configured(merging, ""), atWaypoint, "path", false},
		"normalization, changes":   {configured(merging, ""), atWaypoint, "", true},
		"unread normalization":     {released(merging, "a: b"), atWaypoint, "path", false},
		"overridden normalization": {configured("defaultConfig: {"+merges+"}", "defaultConfig: {"+merges+"}, "+merging), atWaypoint, "", false},
		"restated normalization":   {configured(merging, "defaultConfig: {"+merges+"}, "+merging), atWaypoint, "", false},
		"discovery":                {configured("", "discoverySelectors: [{matchExpressions: [{key: a, operator: Exists}]}]"), atWaypoint, all, false},
		"still discovered":         {configured("", "discoverySelectors: [{matchLabels: {"+ambient+"}}, {matchLabels: {a: b}}]"), atWaypoint, "", false},
		"unread discovery":         {released("a: b", "discoverySelectors: [{matchLabels: {"+ambient+"}}]"), atWaypoint, all, false},
		"new root namespace":       {configured("", "rootNamespace: shop"), atWaypoint, all, false},
		"old root namespace":       {configured("rootNamespace: shop", ""), atWaypoint, all, false},
		"other root namespace":     {configured("", "rootNamespace: mesh"), atWaypoint, "", false},
		"hops before a Service":    {annotated(base, "edge", hops), atWaypoint, "remote", false},
		"details before a Service": {annotated(base, "edge", details), atWaypoint, "certificate", false},
		"paths of a gateway":       {annotated(base, "edge", merges), atEdge, "path", false},
		"paths of another gateway": {annotated(base, "edge", merges), atWaypoint, "", false},
		"gateway's load balancer":  {loadBalancer("istio: ingressgateway"), atWaypoint, "address remote", false},
		"other load balancer":      {loadBalancer("app: other"), atWaypoint, "", false},
		"hops of a gateway's pods": {podSetting("istio: ingressgateway"), atWaypoint, "remote", false},
		"hops of other pods":       {podSetting("app: other"), atWaypoint, "", false},
		"hops of the same pods":    {podSetting("app: cart"), atCart, "remote", false},
		"class of Istio":           {replacing(t, base, "ClassName: istio,", "ClassName: istio-internal,"), atEdge, "", false},
		"other controller":         {replacing(t, base, "ClassName: istio,", "ClassName: nginx,"), atEdge, all, false},
		"protocol":                 {replacing(t, base, "protocol: HTTP", "protocol: HTTPS"), atEdge, "domain local sni", false},
		"new listener":             {replacing(t, base, "listeners: [", "listeners: [{name: b, port: 1, protocol: HTTPS}, "), atEdge, "", false},
		"TLS mode":                 {replacing(t, classic, "MUTUAL", "SIMPLE"), atPods, "domain local sni", false},
		"TLS mode, other pods":     {replacing(t, classic, "MUTUAL", "SIMPLE"), atCart, "", false},
		"selector of unseen pods":  {replacing(t, classic, "{istio: ingressgateway}", "{istio: other}"), atPods, all, false},
		"selector of known pods": {
			replacing(t, classic+deployment("gateway", "a", "istio: ingressgateway, a: b"), "{istio: ingressgateway}", "{a: b}"), atPods, "", false,
		},
	} {
		var policies string
		for _, kind := range slices.Sorted(maps.Keys(rules)) {
			policies += policy(kind, test.target+", "+rules[kind])
		}
		before, after := edit{test.edit[0] + policies, test.edit[1]}.revisions(t)
		was, is := before.Manifests, after.Manifests
		var got []string
		for p := range slices.Chunk(was.Policies, 1) {
			before.Manifests = was.WithPolicies(p)
			after.Manifests = is.WithPolicies(p)
			o := policydiff.ResourceOptions{FoundChanges: test.foundChanges}
			edits, _ := policydiff.FindResourceEdits(before, after, o)
			if edits != nil {
				got = append(got, p[0].Name)
			}
		}
		if strings.Join(got, " ") != test.want {
			t.Errorf("%s: the dependent policies are %q, want %q", name, got, test.want)
		}
	}
}

// A uncomparedCase has a part of the messages of its gaps, or "" if it has no gap.
type uncomparedCase struct {
	edit edit
	want string
}

func checkUncompared(t *testing.T, o policydiff.ResourceOptions, cases map[string]uncomparedCase) {
	t.Helper()
	for name, test := range cases {
		before, after := test.edit.revisions(t)
		var messages []string
		edits, _ := policydiff.FindResourceEdits(before, after, o)
		for _, g := range edits {
			messages = append(messages, g.Message)
		}
		got := strings.Join(messages, "\n")
		if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%s: gaps = %q, want %q", name, got, test.want)
		}
	}
}

func TestSettingsConcernOnlyEnforcedPolicies(t *testing.T) {
	office := allow(atWaypoint, "remoteIpBlocks: [10.0.0.0/8]")
	hops := meshConfig("defaultConfig: {gatewayTopology: {numTrustedProxies: 2}}")
	dryRun := strings.Replace(office, "metadata: {", "metadata: {annotations: {istio.io/dry-run: 'true'}, ", 1)
	selective := meshConfig("discoverySelectors: [{matchLabels: {" + ambient + "}}]")
	inRoot := namespace("istio-system", "") + policy("istio-system/p", "")
	checkUncompared(t, policydiff.ResourceOptions{}, map[string]uncomparedCase{
		"dry run":                  {adding(shop()+dryRun, hops), ""},
		"new policy":               {adding(shop(), office+hops), "numTrustedProxies"},
		"unknown labels":           {edit{office + meshConfig(""), office + meshConfig("discoverySelectors: [{}]")}, "discoverySelectors"},
		"root namespace is read":   {edit{inRoot + meshConfig(""), inRoot + selective}, ""},
		"namespace relabeled":      {replacing(t, shop()+office+selective, "labels: {"+ambient, "labels: {a: b"), "labels of Namespace shop"},
		"namespace gains a label":  {replacing(t, shop()+office+selective, "labels: {"+ambient, "labels: {a: b, "+ambient), ""},
		"manifest of a namespace":  {adding(office+selective, namespace("shop", ambient)), ""},
		"new policy in a new root": {adding(shop(), office+meshConfig("rootNamespace: shop")), ""},
	})
	checkUncompared(t, policydiff.ResourceOptions{FoundChanges: true}, map[string]uncomparedCase{
		"new policy with changes": {adding(shop(), office+hops), ""},
	})
	checkUncompared(t, policydiff.ResourceOptions{Target: istio.Object{Kind: "Service", Namespace: "shop", Name: "cart"}}, map[string]uncomparedCase{
		"policy of the target":     {adding(shop()+office, hops), "numTrustedProxies"},
		"policy of another target": {adding(shop()+allow(atPay, "remoteIpBlocks: [10.0.0.0/8]"), hops), ""},
		"policy of other pods":     {adding(shop()+allow("selector: {matchLabels: {app: pay}}", "remoteIpBlocks: [10.0.0.0/8]"), hops), ""},
	})
}

func TestDetoursThroughWaypoints(t *testing.T) {
	const parent = "kind: Service, group: '', name: cart"
	noAdmin := shop() + deny(atWaypoint, "paths: ['/admin*']")
	route := func(rules ...string) string { return httpRoute("r", parent, append(rules, routeTo("cart", "/"))...) }
	strip := routeTo("cart", "/v1", replacePrefix("/"))
	twoPorts := strings.Replace(shop(), "8080}", "8080}, {name: http-admin, port: 9090}, {name: tcp, port: 5432}", 1)
	onPort := func(port string) string { return strings.Replace(route(strip), parent, parent+", port: "+port, 1) }
	noAdminOn80 := twoPorts + deny(atWaypoint, "paths: ['/admin*'], ports: ['80']")
	asking := shop() + meshConfig("extensionProviders: ["+provider("sso")+"]") +
		policy("sso", atWaypoint+", action: CUSTOM, provider: {name: sso}, rules: [{to: [{operation: {paths: ['/admin*']}}]}]")
	mirror := func(backend string) string {
		return route(routeTo("cart", "/v1", "{type: RequestMirror, requestMirror: {backendRef: {name: "+backend+", port: 80}}}"))
	}
	guardedPay := shop() + allow(atPay, "namespaces: [web]")
	toHost := func(host string) string {
		return route(routeTo("cart", "/v1", "{type: URLRewrite, urlRewrite: {hostname: "+host+"}}"))
	}
	noHost := shop() + deny(atWaypoint, "hosts: [admin.example]")
	version := service("v2", "app: cart, version: v2")

	checkUncompared(t, policydiff.ResourceOptions{}, map[string]uncomparedCase{
		"prefix stripped":        {adding(noAdmin, route(strip)), "such as GET /v1/admin"},
		"only a route":           {adding(noAdmin, route(routeTo("cart", "/v1"))), ""},
		"outside the match":      {adding(noAdmin, route(routeTo("cart", "/v1/public", replacePrefix("/public")))), ""},
		"other method":           {adding(shop()+deny(atWaypoint, "paths: [/a], methods: [PUT]"), strings.Replace(route(strip), "/v1}", "/v1}, method: GET", 1)), ""},
		"established rewrite":    {replacing(t, noAdmin+route(strip), "/v1}}", "/v1}}, {path: {value: /v1}, method: GET}"), ""},
		"second rewrite":         {edit{noAdmin + route(routeTo("cart", "/v0", replacePrefix("/old"))), noAdmin + route(strip)}, "/v1/admin"},
		"second host":            {edit{noHost + toHost("www.example"), noHost + toHost("admin.example")}, "shop/deny"},
		"only route widened":     {replacing(t, noAdmin+httpRoute("r", parent, strip), "/v1}}", "/v1}, method: GET}").reversed(), ""},
		"past a provider":        {adding(asking, route(strip)), "delegated to provider sso"},
		"on the policy's port":   {adding(noAdminOn80, onPort("80")), "/v1/admin"},
		"on a TCP port":          {adding(noAdminOn80, onPort("5432")), ""},
		"from another port":      {adding(noAdminOn80, onPort("9090")), "to port 9090"},
		"of another Service":     {adding(noAdmin, httpRoute("r", "kind: Service, group: '', name: pay", routeTo("pay", "/v1", replacePrefix("/")))), ""},
		"without a waypoint":     {adding(namespace("shop", ambient)+application("cart")+deny(atWaypoint, "paths: ['/admin*']"), route(strip)), ""},
		"without manifests":      {adding(deny(atWaypoint, "paths: ['/admin*']"), route(strip)), "/v1/admin"},
		"to a version":           {adding(noAdmin+version, route(routeTo("v2", "/v1", replacePrefix("/")))), "/v1/admin"},
		"rewrite deleted":        {adding(noAdmin, httpRoute("r", parent, routeTo("cart", "/", replacePrefix("/app")))).reversed(), "loses its route"},
		"denied host":            {adding(noHost, toHost("admin.example")), "shop/deny"},
		"other host":             {adding(noHost, toHost("www.example")), ""},
		"mirror":                 {adding(guardedPay, mirror("pay")), "starts to mirror"},
		"mirror to a new":        {adding(guardedPay, application("blog")+mirror("blog")), ""},
		"mirror to the same":     {adding(noAdmin, mirror("cart")), ""},
		"backend of another app": {adding(guardedPay, route(routeTo("pay", "/v1"))), ""}, // Compare reports it
	})
}

func TestDetoursThroughGateways(t *testing.T) {
	gateways := shop() + ingress("edge") + ingress("public")
	office := gateways + allow(atEdge, "remoteIpBlocks: [10.0.0.0/8]")
	on := func(gateway string, rules ...string) string { return httpRoute(gateway, "name: "+gateway, rules...) }
	hosted := func(host, route string) string {
		return strings.Replace(route, "parentRefs:", "hostnames: ['"+host+"'], parentRefs:", 1)
	}
	public, other := routeTo("cart", "/pub"), routeTo("cart", "/other")
	twoPorts := strings.Replace(office, "8080}", "8080}, {name: http-admin, port: 9090}", 1) + on("edge", public)
	onPort := func(port string) string { return on("public", strings.Replace(public, ", port: 80", port, 1)) }
	alias := strings.Replace(service("alias", "app: cart"), "8080}", "8080}, {name: http-admin, port: 9090}", 1)
	mirror := on("edge", routeTo("cart", "/pub", "{type: RequestMirror, requestMirror: {backendRef: {name: pay, port: 80}}}"))
	guardedPay := gateways + allow(atPay, "namespaces: [web]")
	viaWaypoint := strings.Replace(guardedPay, "labels: {", "labels: {istio.io/ingress-use-waypoint: 'true', ", 1)
	tcp := func(gateway string) string {
		return object(gatewayAPI, "TCPRoute", "tcp-"+gateway, "parentRefs: [{name: "+gateway+"}], rules: [{backendRefs: [{name: cart, port: 80}]}]")
	}
	noEdge := func(account, rest string) string {
		return policy("deny", atCart+", action: DENY, rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/"+account+"]}}]"+rest+"}]")
	}
	classic := shop() + classicGateway("edge", "ingressgateway") + classicGateway("public", "eastwestgateway") +
		object(istioAPI, "VirtualService", "in", "hosts: [a.example], gateways: [edge], http: [{route: [{destination: {host: cart}}]}]")
	pods := deployment("edge", "edge", "istio: ingressgateway") + deployment("public", "public", "istio: eastwestgateway")
	classicOffice := allow("selector: {matchLabels: {istio: ingressgateway}}", "remoteIpBlocks: [10.0.0.0/8]")
	moved := func(before string) edit { return replacing(t, before, "[edge]", "[public]") }
	stripped := gateways + deny(atEdge, "paths: ['/app/admin*']") + on("edge", routeTo("cart", "/app", replacePrefix("/")))
	const newWay, newIdentity = "adds access from Gateway/shop/public", "with the identity of"

	checkUncompared(t, policydiff.ResourceOptions{}, map[string]uncomparedCase{
		"same path":               {adding(office+on("edge", public), on("public", public)), "such as GET /pub"},
		"other path":              {adding(office+on("edge", public), on("public", other)), ""},
		"second of two paths":     {adding(office+on("edge", public), on("public", other, public)), newWay},
		"already open":            {adding(office+on("edge", public)+httpRoute("open", "name: public", routeTo("cart", "/")), on("public", public)), ""},
		"open for another path":   {adding(office+on("edge", public)+httpRoute("open", "name: public", other), on("public", public)), newWay},
		"other backend":           {adding(office+on("edge", public), on("public", routeTo("pay", "/pub"))), ""},
		"other port":              {adding(twoPorts, onPort(", port: 9090")), ""},
		"unknown new port":        {adding(twoPorts, onPort("")), newWay},
		"unknown old port":        {adding(strings.Replace(twoPorts, "cart, port: 80}", "cart}", 1), on("public", public)), newWay},
		"alias, unknown port":     {adding(office+on("edge", public), alias+on("public", "{backendRefs: [{name: alias}]}")), newWay},
		"only port":               {adding(office+on("edge", public), onPort("")), newWay},
		"external backend":        {adding(office+on("edge", routeTo("a.example", "/")), on("public", routeTo("a.example", "/"))), newWay},
		"other external backend":  {adding(office+on("edge", routeTo("a.example", "/")), on("public", routeTo("b.example", "/"))), ""},
		"other host":              {adding(office+hosted("a.example", on("edge", public)), hosted("b.example", on("public", public))), "b.example"},
		"beside a wildcard":       {adding(gateways+deny(atEdge, "hosts: ['*.a.example']")+hosted("*.a.example", on("edge", public)), hosted("b.example", httpRoute("b", "name: edge", public))), "b.example"},
		"within a wildcard":       {adding(gateways+deny(atEdge, "hosts: [admin.a.example]")+hosted("*.a.example", on("edge", public)), hosted("www.a.example", httpRoute("b", "name: edge", public))), ""},
		"second prefix":           {adding(stripped, httpRoute("b", "name: edge", routeTo("cart", "/v1", replacePrefix("/")))), "/v1/admin"},
		"no prefix":               {adding(stripped, httpRoute("b", "name: edge", routeTo("cart", "/admin"))), "GET /admin"},
		"prefix of a new app":     {adding(gateways+deny(atEdge, "paths: ['/admin*']"), on("edge", routeTo("cart", "/v1", replacePrefix("/")))), ""},
		"mirror":                  {edit{guardedPay + on("edge", public), guardedPay + mirror}, "starts to mirror"},
		"mirror through waypoint": {edit{viaWaypoint + on("edge", public), viaWaypoint + mirror}, ""},
		"TCP beside HTTP":         {adding(office+on("edge", public), tcp("public")), newWay},
		"TCP beside TCP and HTTP": {adding(office+on("edge", public)+httpRoute("open", "name: public", other)+tcp("edge"), tcp("public")), newWay},
		"HTTP beside TCP":         {adding(office+tcp("edge"), on("public", public)), newWay},
		"more HTTP beside TCP":    {adding(office+tcp("edge")+httpRoute("open", "name: public", other), on("public", public)), ""},
		"identity":                {adding(gateways+noEdge("edge-istio", "")+on("edge", public), on("public", public)), newIdentity},
		"identity, other path":    {adding(gateways+noEdge("edge-istio", "")+on("edge", public), on("public", other)), ""},
		"identity, rewritten":     {adding(gateways+noEdge("edge-istio", "")+on("edge", public), on("public", routeTo("cart", "/other", replacePrefix("/pub")))), newIdentity},
		"identity, same gateway":  {adding(gateways+noEdge("edge-istio", "")+on("edge", public), httpRoute("b", "name: edge", routeTo("cart", "/"))), ""},
		"identity of a third":     {adding(gateways+noEdge("other", "")+on("edge", public), on("public", public)), ""},
		"classic, known pods":     {moved(classic + pods + classicOffice), "adds access from Workload/shop/public"},
		"classic, gains a policy": {moved(classic + pods + classicOffice).reversed(), ""},
		"classic, unseen pods":    {moved(classic + classicOffice), "adds access"},
		"classic, identity":       {moved(classic + pods + noEdge("edge", "")), newIdentity + " Workload/shop/public"},
		"classic, no identity":    {moved(classic + noEdge("edge", "")), ""},
	})
	for target, want := range map[istio.Object]string{
		{Kind: "Service", Namespace: "shop", Name: "cart"}:   newWay,
		{Kind: "Gateway", Namespace: "shop", Name: "public"}: newWay,
		{Kind: "Service", Namespace: "shop", Name: "pay"}:    "",
	} {
		checkUncompared(t, policydiff.ResourceOptions{Target: target}, map[string]uncomparedCase{
			"for " + target.Name: {adding(office+on("edge", public), on("public", public)), want},
		})
	}
}

func TestDetoursToPods(t *testing.T) {
	guardedPay := allow(atPay, "namespaces: [web]")
	withoutPods := namespace("shop", withWaypoint) + waypoint("waypoint") + service("cart", "app: cart") + service("pay", "app: pay")
	const admin, metrics = "{name: http-admin, port: 9090}", "{name: http-metrics, port: 9102}"
	threePorts := strings.Replace(shop(), "8080}", "8080}, "+admin+", "+metrics, 1)
	noAdmin := threePorts + deny(atWaypoint, "ports: ['9090']")
	onlyWaypoint := namespace("shop", withWaypoint) + waypoint("waypoint") + waypoint("open") +
		allow("targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]", "namespaces: [web]")
	alias := service("alias", "app: pay")
	const newWay = "adds access to its pods"

	checkUncompared(t, policydiff.ResourceOptions{}, map[string]uncomparedCase{
		"selector moved":        {replacing(t, shop()+guardedPay, "selector: {app: cart}", "selector: {app: pay}"), newWay},
		"moved to unseen pods":  {replacing(t, withoutPods+guardedPay, "selector: {app: cart}", "selector: {app: pay}"), newWay},
		"moved to other pods":   {replacing(t, withoutPods+guardedPay, "selector: {app: cart}", "selector: {app: blog}"), ""},
		"widened to known pods": {replacing(t, shop()+guardedPay, "selector: {app: cart}", "selector: {part: shop}"), ""},
		"selector removed":      {replacing(t, withoutPods+guardedPay, "selector: {app: cart}", "selector: {}"), ""},
		"selector added":        {replacing(t, shop()+guardedPay+service("alias", ""), "selector: {}", "selector: {app: pay}"), newWay},
		"alias":                 {adding(shop()+guardedPay, alias), ""}, // Compare reports it
		"alias of unseen pods":  {adding(withoutPods+guardedPay, strings.Replace(alias, "port: 80,", "port: 81,", 1)), "port 81"},
		"headless":              {adding(shop()+guardedPay, strings.Replace(alias, "selector:", "clusterIP: None, selector:", 1)), ""},
		"no longer headless":    {replacing(t, shop()+guardedPay+strings.Replace(alias, "selector:", "clusterIP: None, selector:", 1), "clusterIP: None, ", ""), newWay},
		"ports renumbered":      {replacing(t, noAdmin, admin, "{name: http-admin, port: 1}", metrics, "{name: http-metrics, port: 2, targetPort: 9102}"), "port 1 of"},
		"policy of the pods":    {replacing(t, threePorts+deny(atCart, "ports: ['9090']"), "port: 9090", "port: 9091"), "port 9091 of"},
		"open port renumbered":  {replacing(t, noAdmin, "port: 80,", "port: 81,", admin+", ", ""), ""},
		"unseen pods, new port": {replacing(t, withoutPods+deny(atWaypoint, "ports: ['80']"), "8080}", "8080}, {name: http-b, port: 81, targetPort: 8080}"), "port 81 of"},
		"waypoint replaced":     {replacing(t, onlyWaypoint, "use-waypoint: waypoint", "use-waypoint: open"), "stop using"},
		"waypoint adopted":      {replacing(t, onlyWaypoint, "use-waypoint: waypoint", "use-waypoint: none").reversed(), ""},
		"waypoint kept":         {adding(onlyWaypoint, namespace("web", ambient)), ""},
		"waypoint of a Service": {replacing(t, onlyWaypoint+application("cart"), "use-waypoint: waypoint", "use-waypoint: open"), ""}, // Compare reports it
	})
}
