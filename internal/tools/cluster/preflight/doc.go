// Package preflight predicts the effect of replacing an Envoy waypoint with
// gowaypoint. For each service, it reports whether the behavior would stay the
// same, differ noticeably, or fail closed.
//
// [ReadConfigDump] parses the config_dump of the running Envoy. [Check]
// compiles that configuration as gowaypoint would and lists the unsupported
// settings by service. [Result.Text] formats the result for the user.
// [CheckCluster] does this for the waypoints of a cluster, and also reads their
// EnvoyFilters.
//
// The resource that configures a setting is found in the xDS itself: istiod
// records VirtualServices and DestinationRules in metadata, and policies in the
// names of their rules. For other settings, the type of the field determines
// the kind of resource.
package preflight
