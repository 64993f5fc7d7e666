package withmatcher

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/matching/common_inputs/network/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// A matchInput returns an attribute of a request, or false if it is absent.
type matchInput func(x *filter.Exchange) (string, bool)

func compileInput(config *anypb.Any) (matchInput, error) {
	m, _ := config.UnmarshalNew() //nolint:errcheck // An unknown type is reported below.
	switch c := m.(type) {
	case *matcherv3.HttpRequestHeaderMatchInput:
		name := strings.ToLower(c.GetHeaderName())
		return func(x *filter.Exchange) (string, bool) { return x.Request.JoinedHeaderValues(name) }, nil
	case *matcherv3.HttpRequestQueryParamMatchInput:
		return func(x *filter.Exchange) (string, bool) {
			value, _, ok := x.Request.QueryParam(c.GetQueryParam(), message.PercentDecode)
			return value, ok
		}, nil
	case *networkv3.FilterStateInput:
		if c.GetField() == "" {
			return func(x *filter.Exchange) (string, bool) { return x.FilterState(c.GetKey()) }, nil
		}
	case *networkv3.SourceIPInput:
		return func(x *filter.Exchange) (string, bool) { return ipString(x.Record.DownstreamRemote) }, nil
	case *networkv3.DirectSourceIPInput:
		return func(x *filter.Exchange) (string, bool) { return ipString(x.Conn.RemoteAddr) }, nil
	case *networkv3.DestinationIPInput:
		return func(x *filter.Exchange) (string, bool) { return ipString(x.Conn.LocalAddr) }, nil
	case *networkv3.DestinationPortInput:
		return func(x *filter.Exchange) (string, bool) {
			return strconv.Itoa(int(x.Conn.LocalAddr.Port())), x.Conn.LocalAddr.Port() != 0
		}, nil
	}
	return nil, fmt.Errorf("input %s is not supported", config.MessageName())
}

func ipString(a netip.AddrPort) (string, bool) { return a.Addr().Unmap().String(), a.IsValid() }
