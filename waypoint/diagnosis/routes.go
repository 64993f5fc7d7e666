package diagnosis

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// objectOf names the object that istiod has made something of: /apis/networking.istio.io/v1/namespaces/shop/virtual-service/cart
func sourceObjectOf(m *corev3.Metadata) (failures.Object, bool) {
	_, path, _ := strings.Cut(configPath(m), "/namespaces/")
	namespace, path, _ := strings.Cut(path, "/")
	kind, name, ok := strings.Cut(path, "/")
	switch kind {
	case "virtual-service":
		kind = "VirtualService"
	case "destination-rule":
		kind = "DestinationRule"
	}
	return failures.Object{Kind: kind, Name: name, Namespace: namespace}, ok
}

func configPath(m *corev3.Metadata) string {
	return m.GetFilterMetadata()["istio"].GetFields()["config"].GetStringValue()
}

// ruleOf names the object that a route comes from. istiod makes VirtualServices of the routes of the Gateway API; of these only the route's name,
// namespace.name.index, tells which it was.
func routeSourceOf(r *route.Route) failures.Object {
	o, ok := sourceObjectOf(r.Metadata)
	if !ok || !strings.Contains(o.Name, "~") { // which no name of Kubernetes has
		return o
	}
	namespace, name, _ := strings.Cut(r.Name[:max(strings.LastIndexByte(r.Name, '.'), 0)], ".")
	return failures.Object{Kind: "HTTPRoute", Name: name, Namespace: namespace}
}

// mostRules bounds what is said of rules that do not match: a client can ask for what is not there as often as it likes. It is one more than a
// sentence has, so that it can say that there are more.
const maxRulesListed = 6

// nearest says what rules there are, for a request that none matches.
func (c *Case) diagnoseNoRoute(f *failures.Failure) {
	if c.Routes == nil || c.Request == nil {
		return
	}
	host := c.Routes.FindVirtualHost(c.Request)
	if host == nil {
		return
	}
	if r := host.FindRouteByPath(c.Request); r != nil {
		f.Cause, f.Rule = failures.NoMatch, routeSourceOf(r)
		return
	}
	var from []failures.Object
	for i, r := range host.Routes[:min(len(host.Routes), maxRulesListed)] {
		f.Has = append(f.Has, failures.Clean(r.Match.DescribePath()))
		if i > 0 && r.Name == "" && configPath(r.Metadata) == configPath(host.Routes[i-1].Metadata) { // the next rule of a VirtualService
			continue
		}
		if o := routeSourceOf(r); o.Name != "" && !slices.Contains(from, o) {
			from = append(from, o)
		}
	}
	if len(from) > 0 {
		f.Rule, f.Others = from[0], from[1:]
	}
}

// settingOf is what a timeout of a VirtualService is called in the object that sets it.
func timeoutFieldName(o failures.Object, setting string) string {
	virtualService := o.Kind == "VirtualService"
	switch {
	case setting == "timeout" && !virtualService:
		return "timeouts.request"
	case setting == "perTryTimeout" && virtualService:
		return "retries.perTryTimeout"
	case setting == "perTryTimeout":
		return "timeouts.backendRequest"
	}
	return setting
}
