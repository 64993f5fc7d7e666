// Package mongo provides a no-op replacement for Envoy's mongo_proxy filter.
//
// In Envoy, the filter inspects the MongoDB protocol to count commands and, if
// configured, to log or delay them. It never changes data or denies a
// connection, and the tcp_proxy after it forwards the traffic. By default,
// istiod inserts the filter before the tcp_proxy of each Mongo port.
//
// The filter is configured by
// envoy.extensions.filters.network.mongo_proxy.v3.MongoProxy. No setting makes
// the proxy fail closed. The proxy reports that the mongo.* counters are
// missing, and reports and ignores the fields access_log, delay, commands and
// emit_dynamic_metadata.
package mongo

import (
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	mongov3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/mongo_proxy/v3"
)

// NewNetworkFilterCompiler returns the compiler that builds the mongo_proxy
// network filter from its xDS configuration.
func NewNetworkFilterCompiler() filter.ConfigCompiler[filter.NetworkFilter] {
	return filter.NewCompiler(
		func(name filter.Named, c *mongov3.MongoProxy) (filter.NetworkFilter, error) {
			f := &filter.Noop{
				Named:             name,
				ConfigWarningList: []string{"stat_prefix: MongoDB commands are not counted"},
			}
			for field, isSet := range map[string]bool{
				"access_log": c.GetAccessLog() != "", "delay": c.GetDelay() != nil,
				"commands": len(c.GetCommands()) > 0, "emit_dynamic_metadata": c.GetEmitDynamicMetadata(),
			} {
				if isSet {
					f.ConfigWarningList = append(f.ConfigWarningList, field+": not supported")
				}
			}
			return f, nil
		})
}
