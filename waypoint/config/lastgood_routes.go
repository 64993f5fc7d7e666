package config

import (
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/xdsfields"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// # What cannot be honoured
//
// A push gives what a waypoint gives that starts with it. No filter, option or route of the configuration before goes on, so nobody gets through
// whom a fresh waypoint would refuse. What cannot be honoured refuses by itself: a route the requests that come to it, anything else its chain or
// listener. All that is beside it is in force. What is known to decide nothing is left out.
//
// One mistake takes nothing down: a route whose match is not valid, such as a regular expression with a typing error. Envoy would not take it
// either, and goes on with the routes that it has. So does the chain, with all else that is new in it, if its valid routes are those from before
// and some that answer by themselves: then it forwards no request that Envoy would not. Otherwise the chain refuses.
//
// Clusters stay as they were while their newest version cannot be honoured: see holdcluster.go.

// succeed completes a newly compiled chain. last is the previous version of the
// chain, or nil.
func (g *resourceGraph) finishChain(ch, last *compiledChain) {
	if last != nil {
		if ch.invalid {
			g.applyLastGoodRoutes(ch, last)
		}
		ch.everServed = last.everServed || errors.Join(last.result.ConfigErr, last.routeErr) == nil
	}
	ch.hasFaults = ch.status("").hasFaults()
	if g.opt.WarmChains {
		startWarming(ch, last)
	}
}

// heldRoutes are the last valid routes of a chain whose newest ones are not valid.
type lastGoodRoutes struct {
	config *routev3.RouteConfiguration
	reason error // why they serve; nil: they do not, and the chain refuses
}

// holdRoutes lets the last valid routes serve on in a chain whose newest ones are not valid, if that is safe. last is what had the chain's name before.
func (g *resourceGraph) applyLastGoodRoutes(ch, last *compiledChain) {
	good := last.lastGood.routeConfig()
	if !last.invalid {
		_, m := decodeChainManager(last.raw)
		good = m.GetRouteConfig()
	}
	fc, m := decodeChainManager(ch.raw)
	if g.disableLastGood || good == nil || m.GetRouteConfig() == nil {
		return
	}
	ch.lastGood = &lastGoodRoutes{config: good}
	rc := g.revertInvalidRoutes(good, m.GetRouteConfig())
	if rc == nil {
		return
	}
	m.RouteSpecifier = &hcmv3.HttpConnectionManager_RouteConfig{RouteConfig: rc}
	packed, err := anypb.New(m)
	if err != nil {
		return
	}
	fc.Filters[len(fc.Filters)-1].ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: packed}
	if !isValidMessage(fc) { // there is another mistake
		return
	}
	x := g.compileChain(fc)
	if x.result.ConfigErr != nil {
		return
	}
	x.raw, x.invalid, x.lastGood = ch.raw, true, &lastGoodRoutes{good, ch.result.ConfigErr}
	*ch = *x
}

func (h *lastGoodRoutes) routeConfig() *routev3.RouteConfiguration {
	if h == nil {
		return nil
	}
	return h.config
}

// managerOf decodes a chain and the connection manager at its end, nil if it has none.
func decodeChainManager(chain []byte) (*listenerv3.FilterChain, *hcmv3.HttpConnectionManager) {
	fc, err := decodeChain(chain)
	if err != nil || len(fc.GetFilters()) == 0 {
		return nil, nil
	}
	m := &hcmv3.HttpConnectionManager{}
	if fc.GetFilters()[len(fc.GetFilters())-1].GetTypedConfig().UnmarshalTo(m) != nil {
		return nil, nil
	}
	return fc, m
}

// withoutMistakes takes back what is not valid in new: a route that was there before gets the match that it had, another one goes. It returns nil if
// what remains is more than the routes of old and some that answer by themselves.
func (g *resourceGraph) revertInvalidRoutes(old, new *routev3.RouteConfiguration) *routev3.RouteConfiguration {
	if len(old.GetVirtualHosts()) != len(new.GetVirtualHosts()) {
		return nil
	}
	out, same := proto.CloneOf(new), proto.CloneOf(new)
	for i, v := range new.GetVirtualHosts() {
		before := old.GetVirtualHosts()[i].GetRoutes()
		same.VirtualHosts[i].Routes, out.VirtualHosts[i].Routes = before, nil
		for _, r := range v.GetRoutes() {
			switch ok := isValidMessage(r); {
			case len(before) > 0 && (proto.Equal(r, before[0]) || !ok && onlyMatchDiffers(r, before[0])):
				r, before = before[0], before[1:]
			case !ok && g.canNeverDeny(r):
				continue
			case !ok || r.GetDirectResponse() == nil:
				return nil
			}
			out.VirtualHosts[i].Routes = append(out.VirtualHosts[i].Routes, r)
		}
		if len(before) > 0 {
			return nil
		}
	}
	if !proto.Equal(same, old) { // something beside the routes is new
		return nil
	}
	return out
}

func onlyMatchDiffers(a, b *routev3.Route) bool {
	a = proto.CloneOf(a)
	a.Match = b.GetMatch()
	return proto.Equal(a, b)
}

// onlyForwards tells whether a route could refuse no request that comes to it.
func (g *resourceGraph) canNeverDeny(r *routev3.Route) bool {
	if r.GetRoute() == nil || len(r.GetRoute().GetRateLimits()) > 0 || len(r.GetTypedPerFilterConfig()) > 0 {
		return false
	}
	return !slices.ContainsFunc(g.counter.countFields(newAnyDecoder(), r).unsupported, func(f fieldOccurrence) bool {
		return f.Class == xdsfields.FailClosed
	})
}
