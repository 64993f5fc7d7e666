// Package iptagging implements Envoy's IP tagging filter, which reports in a
// request header which of the configured networks contain the client's address.
// Routes and upstreams can then act on that header.
//
// The filter is configured by
// envoy.extensions.filters.http.ip_tagging.v3.IPTagging and has no per-route
// configuration. The proxy fails closed if the tags are in a file, because that
// file exists only in Envoy's container.
//
// The filter joins the names of the matching tags with commas and writes them
// to x-envoy-ip-tags, or to the header named by ip_tag_header. Its counters are
// http.<prefix>.ip_tagging.<name>.hit, no_hit and total.
package iptagging

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"

	tagv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ip_tagging/v3"
)

// NewHTTPCompiler returns the filter's compiler. The filter registers its
// counters in stats.
func NewHTTPCompiler(stats *metrics.Stats) filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompilerWithStatPrefix(
		func(base string, name filter.Named, c *tagv3.IPTagging) (filter.HTTPFilter, error) {
			if c.GetIpTagsDatasource() != nil || len(c.GetIpTags()) == 0 {
				return nil, errors.New("ip_tags: must not be empty; reading tags from a file is not supported")
			}
			base += "ip_tagging."
			f := &httpFilter{
				Named:            name,
				requestType:      c.GetRequestType(),
				tagHeaderName:    "x-envoy-ip-tags",
				appendTags:       true,
				untaggedRequests: stats.EnvoyCounter(base + "no_hit"),
				totalRequests:    stats.EnvoyCounter(base + "total"),
			}
			if h := c.GetIpTagHeader(); h != nil {
				f.tagHeaderName = strings.ToLower(h.GetHeader())
				f.appendTags = h.GetAction() == tagv3.IPTagging_IpTagHeader_APPEND_IF_EXISTS_OR_ADD
				if !callout.CanSendHeader(f.tagHeaderName, "") {
					return nil, fmt.Errorf("ip_tag_header.header: %q cannot be set", f.tagHeaderName)
				}
			}
			for _, t := range c.GetIpTags() {
				tag := ipTag{name: t.GetIpTagName(), hitCounter: stats.EnvoyCounter(base + t.GetIpTagName() + ".hit")}
				for i, r := range t.GetIpList() {
					a, err := netip.ParseAddr(r.GetAddressPrefix())
					if err != nil {
						return nil, fmt.Errorf("ip_tags %q: ip_list[%d]: %w", tag.name, i, err)
					}
					p, err := a.Prefix(int(r.GetPrefixLen().GetValue()))
					if err != nil {
						return nil, fmt.Errorf("ip_tags %q: ip_list[%d]: %w", tag.name, i, err)
					}
					tag.networks = append(tag.networks, p)
				}
				f.tags = append(f.tags, tag)
			}
			return f, nil
		})
}

type ipTag struct {
	name       string
	networks   []netip.Prefix
	hitCounter *metrics.Counter
}

type httpFilter struct {
	filter.Named
	requestType                     tagv3.IPTagging_RequestType
	tagHeaderName                   string
	appendTags                      bool // keep the header's existing value
	tags                            []ipTag
	untaggedRequests, totalRequests *metrics.Counter
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	v, _ := x.Request.Get("x-envoy-internal")
	if (f.requestType == tagv3.IPTagging_INTERNAL && v != "true") ||
		(f.requestType == tagv3.IPTagging_EXTERNAL && v == "true") {
		return filter.Continue
	}
	client := x.Record.DownstreamRemote.Addr().Unmap()
	var found []string
	for i := range f.tags {
		for _, n := range f.tags[i].networks {
			if n.Contains(client) {
				found = append(found, f.tags[i].name)
				f.tags[i].hitCounter.Inc()
				break
			}
		}
	}
	f.totalRequests.Inc()
	if len(found) == 0 {
		f.untaggedRequests.Inc()
	}
	fields := &x.Request.Fields
	existing, present := fields.Joined(f.tagHeaderName)
	switch {
	case len(found) == 0 && (f.appendTags || !present):
		return filter.Continue
	case len(found) == 0:
		fields.DelByName(f.tagHeaderName)
	case f.appendTags && present:
		fields.SetByName(f.tagHeaderName, existing+","+strings.Join(found, ","))
	default:
		fields.SetByName(f.tagHeaderName, strings.Join(found, ","))
	}
	x.ClearRoute()
	return filter.Continue
}
