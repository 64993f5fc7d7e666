package diagnosis

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/redact"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// kubeObjectFromMetadata returns the Kubernetes object from which istiod
// generated the resource with metadata m. It parses a path such as
// "/apis/networking.istio.io/v1/namespaces/shop/virtual-service/cart", and
// returns false if m has none.
func kubeObjectFromMetadata(m *corev3.Metadata) (failures.Object, bool) {
	_, path, _ := strings.Cut(istioConfigPath(m), "/namespaces/")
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

func istioConfigPath(m *corev3.Metadata) string {
	return m.GetFilterMetadata()["istio"].GetFields()["config"].GetStringValue()
}

// RouteSource returns the VirtualService or HTTPRoute from which istiod
// generated the route r.
//
// A VirtualService is named in the route's metadata. An HTTPRoute is not,
// because istiod converts it to a synthetic VirtualService first. Its name is
// instead parsed from the route name, "namespace.name.index". If the HTTPRoute
// rule has its own name, the route name is just that name, and the result can
// identify only the rule.
func RouteSource(r *route.Route) failures.Object {
	o, ok := kubeObjectFromMetadata(r.Metadata)
	if !ok || !strings.Contains(o.Name, "~") { // "~" appears only in synthetic names
		return o
	}
	dot := strings.LastIndexByte(r.Name, '.')
	namespace, name, ok := strings.Cut(r.Name[:max(dot, 0)], ".")
	if _, err := strconv.Atoi(r.Name[dot+1:]); !ok || err != nil {
		return failures.Object{Kind: "the HTTPRoute with the rule", Name: failures.Clean(r.Name)}
	}
	return failures.Object{Kind: "HTTPRoute", Name: name, Namespace: namespace}
}

// maxRouteRulesInDiagnosis limits how many routes the proxy collects for the
// log message about a request that matched no route. The limit matters because
// any client can trigger this work repeatedly. The message lists at most five
// routes. Collecting a sixth reveals that the list is incomplete.
const maxRouteRulesInDiagnosis = 6

// diagnoseNoRoute explains in f why a request matched no route. If a route rule
// matches the request's path but not its other conditions, it names that rule.
// Otherwise it lists the rules that exist for the request's host.
func (facts *Facts) diagnoseNoRoute(f *failures.Failure) {
	if facts.Routes == nil || facts.Request == nil {
		return
	}
	host := facts.Routes.FindVirtualHost(facts.Request)
	if host == nil {
		return
	}
	if r := host.FindRouteByPath(facts.Request); r != nil {
		f.Cause = failures.NoMatch
		f.Rule = RouteSource(r)
		return
	}
	var from []failures.Object
	for i, r := range host.Routes[:min(len(host.Routes), maxRouteRulesInDiagnosis)] {
		mask := redact.MaskPath
		if strings.HasPrefix(r.Match.DescribePath(), "regex ") {
			mask = redact.MaskPathRegex
		}
		f.Has = append(f.Has, failures.Clean(mask(r.Match.DescribePath())))
		// Same VirtualService as the previous rule.
		if i > 0 && r.Name == "" && istioConfigPath(r.Metadata) == istioConfigPath(host.Routes[i-1].Metadata) {
			continue
		}
		if o := RouteSource(r); o.Name != "" && !slices.Contains(from, o) {
			from = append(from, o)
		}
	}
	if len(from) > 0 {
		f.Rule = from[0]
		f.Others = from[1:]
	}
}

// userFacingNameOfTimeout returns the name under which the user configures a
// timeout in the route object o, which is a VirtualService or an HTTPRoute. For
// example, the setting "timeout" is called "timeouts.request" in an HTTPRoute.
func userFacingNameOfTimeout(o failures.Object, setting string) string {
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
