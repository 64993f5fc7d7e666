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

// A filterRecheckRole specifies how a change to a filter affects in-flight
// requests. See package recheck.
type filterAccessControlRole uint8

const (
	// filterRoleAccessControl is for a filter that can deny a request based on
	// its attributes. It is the default, so that a newly implemented filter is
	// safe.
	filterRoleAccessControl filterAccessControlRole = iota
	// filterRoleChangesAttributes is for a filter that changes attributes that
	// a later policy or guard can read.
	filterRoleChangesAttributes
	// filterRolePassive is for a filter that observes, delays or limits
	// traffic, or changes only bodies and responses. Changing it does not
	// affect in-flight requests.
	filterRolePassive
)

// recheckRoleForType returns the role of a filter by the type of its
// configuration.
func accessControlRoleOfFilterType(configType string) filterAccessControlRole {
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
		"envoy.tcp.metadataexchange.config.MetadataExchange",
		"io.istio.http.peer_metadata.Config",
		"stats.PluginConfig":
		return filterRolePassive
	}
	return filterRoleAccessControl
}

// A recheckPlanEntry describes one compiled filter for a
// [recheck.AccessFilters], which determines how a configuration change affects
// in-flight requests.
type filterRecheckInfo struct {
	filterConfigHash  recheck.FilterConfigHash
	accessControlRole filterAccessControlRole
	rbacPolicy        filter.ReevaluablePolicy // nil unless the filter can be evaluated again
}

// newRecheckPlanEntry returns the recheck plan entry for the filter f, which
// was compiled from the decoded configuration e. The argument packed is the
// serialized form of e.
func newFilterRecheckInfo(f any, e decodedAny, packed *anypb.Any) filterRecheckInfo {
	entry := filterRecheckInfo{accessControlRole: accessControlRoleOfFilterType(e.TypeName)}
	if _, ok := f.(filter.NeverDeniesAccess); ok {
		entry.accessControlRole = filterRolePassive
	}
	if p, ok := f.(filter.ReevaluablePolicy); ok {
		entry.rbacPolicy, entry.accessControlRole = p, filterRolePassive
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
	copy(entry.filterConfigHash[:], h.Sum(nil))
	return entry
}

// addToPlan adds the filter to p, the list of filters that in-flight requests
// are compared against after a configuration change. It reports whether the
// filter is one that can reject or modify requests, as opposed to a passive
// one.
func (e filterRecheckInfo) addToAccessFilters(p *recheck.AccessControlFilters) (isStage bool) {
	if e.rbacPolicy != nil {
		p.AddRBACFilter(e.filterConfigHash, e.rbacPolicy)
	}
	switch e.accessControlRole {
	case filterRoleAccessControl:
		p.AddRejectingFilter(e.filterConfigHash)
	case filterRoleChangesAttributes:
		p.AddRequestMutatingFilter(e.filterConfigHash)
	case filterRolePassive:
	}
	return e.accessControlRole != filterRolePassive
}

// addRoutesToRecheckPlan adds per-route filter settings to h.RecheckPlan, the
// list of filters that decides whether in-flight requests may continue after a
// configuration push. It does nothing unless a route configures or disables a
// filter. It must run before applyPerRouteFilterToggles replaces the filters.
//
// An in-flight request is not routed again after a push, so a change to a
// filter's per-route settings counts as a change to the filter. For the same
// reason, an RBAC filter with per-route settings cannot be evaluated again, and
// is treated like any other access control filter.
func (c *filterChainCompiler) addRouteConfigToAccessFilters(h *compiled.HTTPManager, rc *routev3.RouteConfiguration) {
	if len(c.disabledFilters) == 0 && len(c.filtersWithPerRouteConfig) == 0 {
		return
	}
	h.RecheckPlan, h.Filters = new(recheck.AccessControlFilters), slices.Clone(h.Filters)
	for i, entry := range c.filterRecheckInfos {
		name := h.Filters[i].Name()
		off := slices.Contains(c.disabledFilters, name)
		if off && !c.filtersToggledByRoutes[name] {
			continue
		}
		if c.filtersWithPerRouteConfig[name] && (entry.accessControlRole != filterRolePassive || entry.rbacPolicy != nil) {
			if entry.rbacPolicy != nil {
				entry.rbacPolicy, entry.accessControlRole = nil, filterRoleAccessControl
			}
			entry.filterConfigHash = hashFilterAndPerRouteConfig(entry.filterConfigHash, name, off, rc)
		}
		h.Filters[i].IsRecheckStage = entry.addToAccessFilters(h.RecheckPlan)
	}
}

// filterKeyWithPerRouteConfig returns a hash that identifies the named filter's
// whole configuration, so that a change to it can be detected. It combines key,
// the hash of the filter's own configuration, with the filter's per-route
// settings in rc and the conditions of those routes. Routes that do not mention
// the filter do not affect the result.
func hashFilterAndPerRouteConfig(
	key recheck.FilterConfigHash, name string, off bool, rc *routev3.RouteConfiguration,
) recheck.FilterConfigHash {
	h := sha256.New()
	hashLengthPrefixedBytes(h, key[:])
	if off {
		hashLengthPrefixedBytes(h, []byte("disabled"))
	}
	add := func(configs map[string]*anypb.Any, scope ...proto.Message) {
		config, ok := configs[name]
		if !ok {
			return
		}
		hashMessage(h, config)
		for _, m := range scope {
			hashMessage(h, m)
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
	copy(key[:], h.Sum(nil))
	return key
}

// hashLengthPrefixedBytes writes b with its length, so that adjacent values
// cannot run together.
func hashLengthPrefixedBytes(h hash.Hash, b []byte) {
	h.Write(binary.AppendUvarint(nil, uint64(len(b))))
	h.Write(b)
}

func hashMessage(h hash.Hash, m proto.Message) {
	// The message was decoded from valid bytes, so encoding it cannot fail.
	b, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	hashLengthPrefixedBytes(h, b)
}
