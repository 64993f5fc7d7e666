// Package preflight says, before an Envoy waypoint is replaced, what would stay the same, what would differ in a way that somebody could notice, and
// what would be refused.
//
// [Read] reads the config_dump of the Envoy that runs today, [Check] compiles it as our waypoint would and tells by service what it does not honour, and
// [Result.Text] is that for people. Who asks for a setting stands in the configuration itself: istiod notes VirtualServices and DestinationRules in
// metadata, and names policies in their rules. For the rest the kind of field tells the kind of object.
package preflight
