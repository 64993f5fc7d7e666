package policydiff_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
)

// These tests cover the functions that decide which destinations and clients are compared.

// A listCase has the sorted items that a function returns for an edit, joined by "; ".
type listCase struct {
	edit edit
	want string
}

func checkLists(t *testing.T, list func(before, after *manifest.Set) []string, cases map[string]listCase) {
	t.Helper()
	for name, test := range cases {
		before, after := test.edit.revisions(t)
		items := list(before.Manifests, after.Manifests)
		slices.Sort(items)
		if got := strings.Join(slices.Compact(items), "; "); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func serviceEntry(name, hosts string) string {
	return object(istioAPI, "ServiceEntry", name, "hosts: ["+hosts+"], resolution: DNS, ports: [{name: http, number: 80, protocol: HTTP}]")
}

func TestRenames(t *testing.T) {
	cart := service("cart", "app: cart")
	route := func(gateway string) string { return httpRoute("r", "name: "+gateway, routeTo("cart", "/")) }
	using := func(name string) string { return namespace("shop", "istio.io/use-waypoint: "+name) + cart }
	checkLists(t, func(before, after *manifest.Set) (all []string) {
		for added, deleted := range policydiff.Renames(before, after) {
			all = append(all, deleted.Name+" -> "+added.Name)
		}
		return all
	}, map[string]listCase{
		"same pods":            {edit{cart, service("basket", "app: cart")}, "cart -> basket"},
		"other pods":           {edit{cart, service("cart-v2", "app: other")}, ""},
		"old one stays":        {adding(cart, service("basket", "app: cart")), ""},
		"label added":          {edit{cart, service("cart-v2", "app: cart, v: b")}, "cart -> cart-v2"},
		"label removed":        {edit{service("cart-v2", "app: cart, v: b"), cart}, "cart-v2 -> cart"},
		"unrelated name":       {edit{cart, service("basket", "app: cart, v: b")}, ""},
		"no selectors":         {edit{service("a", ""), service("b", "")}, ""},
		"other namespace":      {edit{cart, service("web/cart", "app: cart")}, "cart -> cart"},
		"namespace and name":   {edit{cart, service("web/cart-v2", "app: cart")}, ""},
		"other kind":           {edit{cart, deployment("basket", "a", "app: cart")}, ""},
		"workload":             {edit{deployment("a", "a", "app: cart"), deployment("b", "a", "app: cart")}, "a -> b"},
		"pods before the name": {edit{service("cart", "app: cart, v: a") + service("b", "app: cart"), service("cart-v2", "app: cart")}, "b -> cart-v2"},
		"name breaks a tie":    {edit{service("b", "app: cart") + cart + service("d", "app: cart"), service("cart-v2", "app: cart")}, "cart -> cart-v2"},
		"same hosts":           {edit{serviceEntry("a", "a.example"), serviceEntry("b", "a.example")}, "a -> b"},
		"other hosts":          {edit{serviceEntry("a", "a.example"), serviceEntry("b", "b.example")}, ""},
		"gateway":              {edit{ingress("a"), ingress("b")}, "a -> b"},
		"gateway that stays":   {adding(ingress("a"), ingress("b")), ""},
		"waypoint for gateway": {edit{ingress("a"), waypoint("b")}, ""},
		"gateway of a route":   {edit{ingress("a") + ingress("b") + route("b"), ingress("c") + route("c")}, "b -> c"},
		"waypoint in use":      {edit{waypoint("a") + waypoint("b") + using("b"), waypoint("c") + using("c")}, "b -> c"},
	})
}

func TestAliases(t *testing.T) {
	alias := service("alias", "app: cart")
	changed := func(oldAndNew ...string) string { return replacing(t, alias, oldAndNew...)[1] }
	noWaypoint := namespace("shop", ambient) + application("cart")
	headless := strings.Replace(shop(), "selector:", "clusterIP: None, selector:", 1)
	labeled := strings.Replace(shop(), "labels: {app: cart", "labels: {part: shop, app: cart", 1)
	checkLists(t, func(before, after *manifest.Set) (all []string) {
		for added, services := range policydiff.SecondServices(before, after) {
			for _, old := range services {
				all = append(all, added.Name+" for "+old.Name)
			}
		}
		return all
	}, map[string]listCase{
		"same port":              {adding(noWaypoint, alias), "alias for cart"},
		"some of the pods":       {adding(noWaypoint, changed("app: cart", "app: cart, v: a")), "alias for cart"},
		"other port":             {adding(noWaypoint, changed("port: 80,", "port: 81,")), ""},
		"other port, a waypoint": {adding(shop(), changed("port: 80,", "port: 81,")), "alias for cart"},
		"other target port":      {adding(shop(), changed("port: 80,", "port: 81,", "8080", "9090")), ""},
		"other label":            {adding(labeled, changed("app: cart", "part: shop")), "alias for cart"},
		"other pods":             {adding(shop(), changed("app: cart", "app: blog")), ""},
		"other namespace":        {adding(shop(), service("web/alias", "app: cart")+deployment("web/cart", "a", "app: cart")), ""},
		"no selector":            {adding(shop(), changed("app: cart", "")), ""},
		"old without a selector": {adding(shop()+service("manual", ""), alias), "alias for cart"},
		"headless":               {adding(shop(), changed("selector:", "clusterIP: None, selector:")), ""},
		"old is headless":        {adding(headless, alias), ""},
		"not new":                {edit{shop() + alias, shop() + alias}, ""},
	})
}

func TestStandIns(t *testing.T) {
	cart, onlyWeb := service("cart", "app: cart"), allow(atWaypoint, "namespaces: [web]")
	checkLists(t, func(before, after *manifest.Set) (all []string) {
		for o, assumed := range policydiff.AbsentDestinations(before, after) {
			all = append(all, fmt.Sprintf("%s, %d policies, defined: %t", o.Name, len(assumed.Policies), assumed.Defines(o)))
		}
		return all
	}, map[string]listCase{
		"new Service":       {adding(cart+onlyWeb, service("pay", "app: pay")+deny(atPay, "paths: [/a]")), "pay, 1 policies, defined: true"},
		"first Service":     {adding(namespace("shop", ambient), cart+onlyWeb), "cart, 0 policies, defined: true"},
		"only policies":     {adding(onlyWeb, cart), ""},
		"a deleted Service": {adding(cart, service("pay", "app: pay")).reversed(), ""},
	})
}

func TestOtherPods(t *testing.T) {
	base := namespace("shop", ambient)
	pods := deployment("cart", "a", "app: cart")
	strict := func(name, selector string) string {
		return object(securityAPI, "PeerAuthentication", name, selector+", mtls: {mode: STRICT}")
	}
	changed := policy("changed", atCart)
	checkLists(t, func(before, after *manifest.Set) (all []string) {
		for _, o := range policydiff.OtherPods(before, after, func(name string) bool { return strings.HasSuffix(name, "/changed") }) {
			all = append(all, o.Namespace+" "+o.Name)
		}
		return all
	}, map[string]listCase{
		"a Namespace":           {edit{base, base}, "shop *"},
		"a Service":             {edit{service("cart", ""), service("cart", "")}, "shop *"},
		"new Namespace":         {adding(base, namespace("web", ambient)), "shop *"},
		"new Service":           {adding(base, service("web/cart", "")), "shop *"},
		"unchanged policy":      {adding(base, policy("same", atCart)), "shop *"},
		"new policy":            {adding(base, changed), "shop *; shop app=cart"},
		"deleted policy":        {adding(base, changed).reversed(), "shop *; shop app=cart"},
		"deleted, pods stay":    {adding(base+pods, changed).reversed(), "shop *; shop app=cart"},
		"deleted with its pods": {adding(base, changed+pods).reversed(), "shop *"},
		"pods deleted":          {edit{base + changed + pods, base + changed}, "shop *; shop app=cart"},
		"root namespace":        {adding(base, policy("istio-system/changed", atCart)), "shop *; shop app=cart"},
		"PeerAuthentication":    {adding(base, strict("web/p", atCart)), "shop *; web *; web app=cart"},
	})
}

func TestAccountChanges(t *testing.T) {
	cart := deployment("cart", "a", "app: cart")
	checkLists(t, func(before, after *manifest.Set) (all []string) {
		for _, c := range policydiff.AccountChanges(before, after) {
			all = append(all, strings.ReplaceAll(c.Before+" -> "+c.After, "cluster.local/ns/", ""))
		}
		return all
	}, map[string]listCase{
		"same":            {edit{cart, cart}, ""},
		"new workload":    {adding(cart, deployment("pay", "b", "app: pay")), ""},
		"other account":   {edit{cart, deployment("cart", "b", "app: cart")}, "shop/sa/a -> shop/sa/b"},
		"renamed":         {edit{cart, deployment("basket", "b", "app: cart")}, "shop/sa/a -> shop/sa/b"},
		"other namespace": {edit{cart, deployment("web/cart", "a", "app: cart")}, "shop/sa/a -> web/sa/a"},
		"gateway":         {edit{ingress("a"), ingress("b")}, "shop/sa/a-istio -> shop/sa/b-istio"},
		"waypoint":        {edit{waypoint("a"), waypoint("b")}, ""},
	})
}

func TestWorkloads(t *testing.T) {
	outside := func(name string) string { return namespace(name, "") + deployment(name+"/w", "a", "") }
	all := outside("legacy") + outside("kube-system") + outside("istio-system") + namespace("shop", ambient) +
		deployment("cart", "a", "") + deployment("waypoint", "a", "gateway.istio.io/managed: istio.io-mesh-controller")
	before, after := edit{all, all}.revisions(t)
	var got []string
	for _, w := range policydiff.Workloads(before.Manifests, after.Manifests) {
		got = append(got, w.Name)
	}
	if want := []string{"shop/cart", "legacy/w"}; !slices.Equal(got, want) {
		t.Errorf("workloads = %q, want %q", got, want)
	}
}

func TestPortsOfDestination(t *testing.T) {
	cart := istio.Object{Kind: "Service", Namespace: "shop", Name: "cart"}
	with := func(was, is string) edit {
		return edit{object("v1", "Service", "cart", "ports: ["+was+"]"), object("v1", "Service", "cart", "ports: ["+is+"]")}
	}
	const http, tcp, undeclared = "{name: http, port: 80}", "{name: tcp, port: 80}", "{port: 80}"
	checkLists(t, func(before, after *manifest.Set) (all []string) {
		for _, traffic := range policydiff.TrafficTo(cart, before, after) {
			protocol := "HTTP"
			if traffic.TCP {
				protocol = "TCP"
			}
			if traffic.Undeclared {
				protocol = "undeclared " + protocol
			}
			all = append(all, fmt.Sprint(protocol, " ", traffic.Ports))
		}
		if ports := policydiff.RedeclaredPorts(cart, before, after); ports != nil {
			all = append(all, fmt.Sprint("redeclared ", ports))
		}
		return all
	}, map[string]listCase{
		"unknown":            {edit{waypoint("a"), waypoint("a")}, "HTTP []; undeclared TCP []"},
		"HTTP":               {with(http, http), "HTTP [80]"},
		"TCP":                {with(tcp, tcp), "TCP [80]"},
		"renumbered":         {with(http, "{name: http, port: 81}"), "HTTP [80 81]"},
		"redeclared":         {with(tcp, http), "HTTP [80]; TCP [80]; redeclared [80]"},
		"declared":           {with(undeclared, tcp), "HTTP [80]; TCP [80]; undeclared TCP [80]"},
		"no longer declared": {with(tcp, undeclared), "HTTP [80]; TCP [80]; undeclared TCP [80]"},
	})
}
