package config

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
)

// A filterEffectOnAuthorization classifies a filter by its effect on access:
// the filter can deny requests, can change request attributes that later
// filters read, or does neither. When a push changes the filter, the class
// determines whether in-flight requests are affected. See package recheck.
type filterEffectOnAuthorization uint8

const (
	// filterRoleAccessControl is for a filter that can deny a request based on
	// its attributes. It is the default, so that a newly implemented filter is
	// safe.
	filterRoleAccessControl filterEffectOnAuthorization = iota
	// filterRoleChangesAttributes is for a filter that changes attributes that
	// a later policy or guard can read.
	filterRoleChangesAttributes
	// filterRolePassive is for a filter that observes, delays or limits
	// traffic, or changes only bodies and responses. Changing it does not
	// affect in-flight requests.
	filterRolePassive
)

// filterRole classifies the filter with the given protobuf configuration type.
// The filter either can deny requests, changes request attributes, or has no
// effect on access. An unlisted type is assumed to deny requests. The class
// determines whether a change to the filter affects in-flight requests.
func filterRole(configType string) filterEffectOnAuthorization {
	switch configType {
	case "envoy.extensions.filters.http.decompressor.v3.Decompressor",
		"envoy.extensions.filters.http.grpc_json_transcoder.v3.GrpcJsonTranscoder",
		"envoy.extensions.filters.http.grpc_web.v3.GrpcWeb",
		"envoy.extensions.filters.http.header_mutation.v3.HeaderMutation",
		"envoy.extensions.filters.http.header_to_metadata.v3.Config",
		"envoy.extensions.filters.http.ip_tagging.v3.IPTagging",
		"envoy.extensions.filters.http.json_to_metadata.v3.JsonToMetadata",
		"envoy.extensions.filters.http.set_filter_state.v3.Config",
		"envoy.extensions.filters.http.set_metadata.v3.Config",
		"envoy.extensions.filters.network.set_filter_state.v3.Config":
		return filterRoleChangesAttributes
	case "envoy.extensions.filters.http.adaptive_concurrency.v3.AdaptiveConcurrency",
		"envoy.extensions.filters.http.admission_control.v3.AdmissionControl",
		"envoy.extensions.filters.http.body_size_limit.v3.BodySizeLimit",
		"envoy.extensions.filters.http.buffer.v3.Buffer",
		"envoy.extensions.filters.http.compressor.v3.Compressor",
		"envoy.extensions.filters.http.cors.v3.Cors",
		"envoy.extensions.filters.http.fault.v3.HTTPFault",
		"envoy.extensions.filters.http.grpc_stats.v3.FilterConfig",
		"envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit",
		"envoy.extensions.filters.http.ratelimit.v3.RateLimit",
		"envoy.extensions.filters.network.connection_limit.v3.ConnectionLimit",
		"envoy.extensions.filters.network.local_ratelimit.v3.LocalRateLimit",
		"envoy.extensions.filters.network.mongo_proxy.v3.MongoProxy",
		"envoy.extensions.filters.network.wasm.v3.Wasm", // TCP plugins never run
		"envoy.tcp.metadataexchange.config.MetadataExchange",
		"io.istio.http.peer_metadata.Config",
		"stats.PluginConfig":
		return filterRolePassive
	}
	return filterRoleAccessControl
}

// A filterAccessControlInfo holds the facts about one filter that decide
// whether in-flight requests may continue after a configuration change. These
// include a hash of the filter's configuration, and whether the filter can deny
// or modify requests. The entries of a chain are collected in a [recheck.Plan].
type filterAccessControlInfo struct {
	configHash        recheck.ConfigHash
	accessControlRole filterEffectOnAuthorization
	rbacPolicy        filter.Reevaluator // nil unless the filter can be evaluated again
}

// newFilterRecheckInfo classifies the filter f by whether it can deny or modify
// requests, and hashes its configuration if it can. After a push, the proxy
// uses the result to decide whether in-flight requests may continue. e and
// packed are the filter's configuration in decoded and serialized form.
func newFilterRecheckInfo(f any, e decodedAny, packed *anypb.Any) filterAccessControlInfo {
	entry := filterAccessControlInfo{accessControlRole: filterRole(e.TypeName)}
	if _, ok := f.(filter.NonAuthzHTTPFilter); ok {
		entry.accessControlRole = filterRolePassive
	}
	if p, ok := f.(filter.Reevaluator); ok {
		entry.rbacPolicy = p
		entry.accessControlRole = filterRolePassive
		if p.WritesRequestMetadata() {
			entry.accessControlRole = filterRoleChangesAttributes
		}
	} else if entry.accessControlRole == filterRolePassive {
		return entry
	}
	h := sha256.New()
	hashLengthPrefixedBytes(h, []byte(e.TypeName))
	if entry.accessControlRole == filterRolePassive || e.Message == nil {
		// Policies can be large. If only their serialization changes, they are
		// evaluated again, which is harmless.
		hashLengthPrefixedBytes(h, packed.GetValue())
	} else {
		hashMessage(h, e.Message)
	}
	copy(entry.configHash[:], h.Sum(nil))
	return entry
}

// hashPluginName returns the hash for a Wasm plugin or Go filter that ECDS
// delivers under name. All versions of a plugin have the same hash, so an update
// keeps in-flight requests, as in Envoy. Adding a plugin still drains them.
func hashPluginName(name string) recheck.ConfigHash {
	return recheck.ConfigHash(computeDigest([]byte("plugin " + name)))
}

// addToPlan adds the filter that ci describes to p. After a configuration
// change, the proxy compares the old and new p to decide whether in-flight
// requests may continue. The result is true if the filter was added as one that
// can reject requests or change their attributes.
func (ci filterAccessControlInfo) addToPlan(p *recheck.Plan) (isStage bool) {
	if ci.rbacPolicy != nil {
		p.AddRBAC(ci.configHash, ci.rbacPolicy)
	}
	switch ci.accessControlRole {
	case filterRoleAccessControl:
		p.AddGuard(ci.configHash)
	case filterRoleChangesAttributes:
		p.AddTransformer(ci.configHash)
	case filterRolePassive:
	}
	return ci.accessControlRole != filterRolePassive
}

// trackPerRouteFilterConfig makes changes to per-route filter settings apply to
// in-flight requests. It includes those settings in h.RecheckPlan, the list of
// filters that is compared before and after a push. It does nothing unless a
// route configures or disables a filter. It must run before
// applyPerRouteFilterToggles replaces the filters.
//
// The proxy does not route an in-flight request again after a push. Any change
// to a filter's per-route settings therefore counts as a change to the whole
// filter. For the same reason, an RBAC filter with per-route settings is not
// evaluated again, and is treated like any other access control filter.
func (c *chainCompiler) trackPerRouteFilterConfig(h *compiled.HTTPManager, rc *routev3.RouteConfiguration) {
	if len(c.disabledFilters) == 0 && len(c.perRouteFilters) == 0 {
		return
	}
	h.RecheckPlan = new(recheck.Plan)
	for i, entry := range c.accessInfo {
		name := h.Filters[i].Name()
		off := slices.Contains(c.disabledFilters, name)
		if off && !c.routeToggled[name] {
			continue
		}
		if c.perRouteFilters[name] &&
			(entry.accessControlRole != filterRolePassive || entry.rbacPolicy != nil) {
			if entry.rbacPolicy != nil {
				entry.rbacPolicy = nil
				entry.accessControlRole = filterRoleAccessControl
			}
			entry.configHash = hashFilter(entry.configHash, name, off, rc)
		}
		h.Filters[i].IsRecheckStage = entry.addToPlan(h.RecheckPlan)
	}
}

// hashFilter returns a hash of the named filter's configuration including its
// per-route settings, for detecting changes. key is the hash without per-route
// settings, and off is true if the filter is disabled by default. The hash
// covers each route in rc that configures the filter, including the route's
// match conditions. Other routes do not affect it.
func hashFilter(key recheck.ConfigHash, name string, off bool, rc *routev3.RouteConfiguration) recheck.ConfigHash {
	h := sha256.New()
	hashLengthPrefixedBytes(h, key[:])
	if off {
		hashLengthPrefixedBytes(h, []byte("disabled"))
	}
	forEachPerRouteConfig(rc, name, func(config *anypb.Any, scope ...proto.Message) {
		hashMessage(h, config)
		for _, m := range scope {
			hashMessage(h, m)
		}
	})
	copy(key[:], h.Sum(nil))
	return key
}

// forEachPerRouteConfig calls visit for each configuration of the named filter
// in rc. The messages in scope describe the requests that it applies to.
func forEachPerRouteConfig(
	rc *routev3.RouteConfiguration, name string, visit func(config *anypb.Any, scope ...proto.Message),
) {
	add := func(configs map[string]*anypb.Any, scope ...proto.Message) {
		if config, ok := configs[name]; ok {
			visit(config, scope...)
		}
	}
	add(rc.GetTypedPerFilterConfig())
	for _, v := range rc.GetVirtualHosts() {
		host := &routev3.VirtualHost{Domains: v.GetDomains()}
		add(v.GetTypedPerFilterConfig(), host)
		for _, r := range v.GetRoutes() {
			add(r.GetTypedPerFilterConfig(), host, r.GetMatch())
			for _, w := range r.GetRoute().GetWeightedClusters().GetClusters() {
				add(w.GetTypedPerFilterConfig(), host, r.GetMatch(),
					&routev3.WeightedCluster_ClusterWeight{Name: w.GetName()})
			}
		}
	}
}

// hashLengthPrefixedBytes writes b with its length, so that adjacent values
// cannot run together.
func hashLengthPrefixedBytes(h hash.Hash, b []byte) {
	h.Write(binary.AppendUvarint(nil, uint64(len(b))))
	h.Write(b)
}

func hashMessage(h hash.Hash, m proto.Message) {
	hashLengthPrefixedBytes(h, marshalDecoded(m))
}
