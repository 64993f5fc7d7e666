package route

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	metadatav3 "github.com/envoyproxy/go-control-plane/envoy/type/metadata/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// CompileRateLimits compiles the rate_limits of a filter's configuration. It
// also returns a warning for each setting that it ignores.
func CompileRateLimits(list []*routev3.RateLimit, o Options) (limits []RateLimit, notes []string, err error) {
	c := newCompiler(o)
	for i, l := range list {
		if l.GetStage() != nil || l.GetDisableKey() != "" { // as in Envoy
			return nil, nil, wrapFieldError(indexedField("rate_limits", i),
				errors.New("stage and disable_key are only allowed in a route's rate_limits"))
		}
	}
	if limits, err = c.compileRateLimits("", list); err != nil {
		return nil, nil, err
	}
	for i, l := range list {
		fieldPath := indexedField("rate_limits", i)
		if limits[i].hitsAddend, err = c.compileHitsAddend(l.GetHitsAddend()); err != nil {
			return nil, nil, wrapFieldError(fieldPath+".hits_addend", err)
		}
	}
	return limits, c.warnings, nil
}

// CompileHeaders compiles the list of headers that a filter is configured to
// add. field is the name of the xDS field without its "_to_add" suffix, such as
// "response_headers". It also returns a warning for each setting that it
// ignores.
func CompileHeaders(
	field string, add []*corev3.HeaderValueOption, o Options,
) (ops HeaderOps, notes []string, err error) {
	c := newCompiler(o)
	ops, err = c.compileHeaderOps("", field, add, nil)
	return ops, c.warnings, err
}

// compileRateLimits compiles a list of xDS rate_limits. path is the field path
// of the enclosing route or virtual host, for warnings. If the returned error
// wraps errUnsupported, the caller must fail closed. Ignoring the limit would
// allow requests that it should reject.
func (c *compiler) compileRateLimits(path string, list []*routev3.RateLimit) ([]RateLimit, error) {
	var out []RateLimit
	for i, l := range list {
		fieldPath := indexedField("rate_limits", i)
		if err := l.Validate(); err != nil {
			return nil, wrapFieldError(fieldPath, err)
		}
		r, err := c.compileRateLimit(joinFieldPath(path, fieldPath), l)
		if err != nil {
			return nil, wrapFieldError(fieldPath, err)
		}
		if l.GetHitsAddend() != nil && path != "" {
			c.warnIgnoredField(joinFieldPath(path, fieldPath)+".hits_addend",
				"is ignored outside a filter's rate_limits, "+configwarning.AsInEnvoy)
		}
		out = append(out, r)
	}
	return out, nil
}

func (c *compiler) compileRateLimit(path string, l *routev3.RateLimit) (RateLimit, error) {
	r := RateLimit{
		Stage:        l.GetStage().GetValue(),
		DisableKey:   l.GetDisableKey(),
		OnStreamDone: l.GetApplyOnStreamDone(),
	}
	switch o := l.GetXRatelimitOption(); o {
	case routev3.RateLimit_UNSPECIFIED:
	case routev3.RateLimit_OFF:
		r.HeaderMode = LimitHeadersOff
	case routev3.RateLimit_DRAFT_VERSION_03:
		r.HeaderMode = LimitHeadersOn
	default:
		return r, fmt.Errorf("unknown x_ratelimit_option %d", o)
	}
	for i, a := range l.GetActions() {
		fieldPath := indexedField("actions", i)
		action, err := c.compileRateLimitAction(joinFieldPath(path, fieldPath), a)
		if err != nil {
			return r, wrapFieldError(fieldPath, err)
		}
		r.actions = append(r.actions, action)
	}
	var err error
	r.overrideFor, err = compileLimitOverride(l.GetLimit())
	return r, wrapFieldError("limit", err)
}

// compileRateLimitAction compiles one rate limit action into a function that
// produces a descriptor entry.
func (c *compiler) compileRateLimitAction(path string, a *routev3.RateLimit_Action) (descriptorEntryFunc, error) {
	switch a := a.GetActionSpecifier().(type) {
	case *routev3.RateLimit_Action_SourceCluster_:
		e := DescriptorEntry{"source_cluster", c.opt.NodeCluster}
		return func(*filter.Exchange) (DescriptorEntry, bool) { return e, true }, nil
	case *routev3.RateLimit_Action_DestinationCluster_:
		return destinationClusterAction, nil
	case *routev3.RateLimit_Action_RequestHeaders_:
		name := strings.ToLower(a.RequestHeaders.GetHeaderName())
		key := a.RequestHeaders.GetDescriptorKey()
		skip := a.RequestHeaders.GetSkipIfAbsent()
		return func(x *filter.Exchange) (DescriptorEntry, bool) {
			v, ok := x.Request.Get(name)
			return optionalEntry(key, v, ok, skip)
		}, nil
	case *routev3.RateLimit_Action_QueryParameters_:
		name := a.QueryParameters.GetQueryParameterName()
		key := a.QueryParameters.GetDescriptorKey()
		skip := a.QueryParameters.GetSkipIfAbsent()
		return func(x *filter.Exchange) (DescriptorEntry, bool) {
			v, _, ok := x.Request.QueryParam(name, message.PercentDecode)
			return optionalEntry(key, v, ok, skip)
		}, nil
	case *routev3.RateLimit_Action_RemoteAddress_:
		return remoteAddressAction, nil
	case *routev3.RateLimit_Action_MaskedRemoteAddress_:
		m := a.MaskedRemoteAddress
		return newMaskedAddressAction(int(xdsvalue.ValueOr(m.GetV4PrefixMaskLen(), 32)),
			int(xdsvalue.ValueOr(m.GetV6PrefixMaskLen(), 128))), nil
	case *routev3.RateLimit_Action_GenericKey_:
		e := DescriptorEntry{cmp.Or(a.GenericKey.GetDescriptorKey(), "generic_key"), a.GenericKey.GetDescriptorValue()}
		return func(*filter.Exchange) (DescriptorEntry, bool) { return e, true }, nil
	case *routev3.RateLimit_Action_DynamicMetadata:
		m := a.DynamicMetadata
		return newMetadataAction(m.GetDescriptorKey(), m.GetMetadataKey(), m.GetDefaultValue(), false, false), nil
	case *routev3.RateLimit_Action_Metadata:
		m := a.Metadata
		fromRoute := m.GetSource() == routev3.RateLimit_Action_MetaData_ROUTE_ENTRY
		return newMetadataAction(m.GetDescriptorKey(), m.GetMetadataKey(), m.GetDefaultValue(), fromRoute,
			m.GetSkipIfAbsent()), nil
	case *routev3.RateLimit_Action_HeaderValueMatch_:
		m := a.HeaderValueMatch
		headers, err := compileEachListElement("header_value_match.headers", m.GetHeaders(), compileHeaderMatch)
		return matcherAction(cmp.Or(m.GetDescriptorKey(), "header_match"), m.GetDescriptorValue(),
			m.GetExpectMatch(),
			headers, (*HeaderMatch).Match), err
	case *routev3.RateLimit_Action_QueryParameterValueMatch_:
		m := a.QueryParameterValueMatch
		query, err := compileEachListElement("query_parameter_value_match.query_parameters", m.GetQueryParameters(),
			compileQueryMatch)
		return matcherAction(cmp.Or(m.GetDescriptorKey(), "query_match"), m.GetDescriptorValue(),
			m.GetExpectMatch(),
			query, (*QueryMatch).matchDecoded), err
	case *routev3.RateLimit_Action_RemoteAddressMatch_:
		return c.compileAddressMatchAction(path+".remote_address_match", a.RemoteAddressMatch)
	}
	return nil, wrapFieldError("extension", errUnsupported)
}

func newMetadataAction(
	key string, at *metadatav3.MetadataKey, defaultValue string, fromRoute, skip bool,
) descriptorEntryFunc {
	find := newMetadataLookup(at, fromRoute)
	return func(x *filter.Exchange) (DescriptorEntry, bool) {
		v := cmp.Or(find(x).GetStringValue(), defaultValue)
		return optionalEntry(key, v, v != "", skip)
	}
}

// newMetadataLookup returns a function that looks up k in a request's dynamic
// metadata, or in its route's metadata if fromRoute is true.
func newMetadataLookup(k *metadatav3.MetadataKey, fromRoute bool) func(x *filter.Exchange) *structpb.Value {
	namespace, path := k.GetKey(), make([]string, 0, len(k.GetPath()))
	for _, segment := range k.GetPath() {
		path = append(path, segment.GetKey())
	}
	if !fromRoute {
		return func(x *filter.Exchange) *structpb.Value { return x.Metadata.Get(namespace, path...) }
	}
	return func(x *filter.Exchange) *structpb.Value {
		if r, _ := x.Route(); r == nil || x.Record.Metadata == nil {
			return nil
		}
		return x.Record.Metadata.Lookup(telemetry.MetadataRoute, namespace, path)
	}
}

// matcherAction returns a rate limit action that produces the descriptor entry
// key=value for requests that match all the given conditions. If expect, the
// action's expect_match field, is false, the entry is produced for the requests
// that do not match instead.
func matcherAction[C any](
	key, value string, expect *wrapperspb.BoolValue, conditions []C, matches func(*C, *message.Head) bool,
) descriptorEntryFunc {
	e, expected := DescriptorEntry{key, value}, xdsvalue.ValueOr(expect, true)
	return func(x *filter.Exchange) (DescriptorEntry, bool) {
		for i := range conditions {
			if !matches(&conditions[i], x.Request) {
				return e, !expected
			}
		}
		return e, expected
	}
}

func (c *compiler) compileAddressMatchAction(
	path string, m *routev3.RateLimit_Action_RemoteAddressMatch,
) (descriptorEntryFunc, error) {
	ranges, err := compileEachListElement("remote_address_match.address_matcher.ranges",
		m.GetAddressMatcher().GetRanges(),
		func(r *xdscorev3.CidrRange) (netip.Prefix, error) {
			a, err := netip.ParseAddr(r.GetAddressPrefix())
			if err != nil {
				return netip.Prefix{}, err
			}
			return a.Prefix(int(r.GetPrefixLen().GetValue()))
		})
	if err != nil {
		return nil, err
	}
	value, err := c.compileFormat(path+".descriptor_value", m.GetDescriptorValue())
	if err != nil {
		return nil, wrapFieldError("remote_address_match.descriptor_value", err)
	}
	key := cmp.Or(m.GetDescriptorKey(), "remote_address_match")
	defaultValue := m.GetDefaultValue()
	invert := m.GetAddressMatcher().GetInvertMatch()
	return func(x *filter.Exchange) (DescriptorEntry, bool) {
		a := downstreamClientIP(x)
		if slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(a) }) == invert {
			return DescriptorEntry{}, false
		}
		v, _ := value.Value(x.Record)
		v = cmp.Or(v, defaultValue)
		return DescriptorEntry{key, v}, v != ""
	}, nil
}

// compileLimitOverride compiles a rate limit's limit field into a function that
// returns the override for a request. It returns nil if the field is not set.
func compileLimitOverride(o *routev3.RateLimit_Override) (func(*filter.Exchange) *LimitOverride, error) {
	switch o := o.GetOverrideSpecifier().(type) {
	case nil:
		return nil, nil
	case *routev3.RateLimit_Override_RateLimit:
		l := &LimitOverride{Requests: o.RateLimit.GetRequestsPerUnit(), Unit: o.RateLimit.GetUnit()}
		return func(*filter.Exchange) *LimitOverride { return l }, nil
	case *routev3.RateLimit_Override_DynamicMetadata_:
		find := newMetadataLookup(o.DynamicMetadata.GetMetadataKey(), false)
		return func(x *filter.Exchange) *LimitOverride {
			f := find(x).GetStructValue().GetFields()
			n, isNumber := f["requests_per_unit"].GetKind().(*structpb.Value_NumberValue)
			unit, known := typev3.RateLimitUnit_value[f["unit"].GetStringValue()]
			if !isNumber || !known || !(n.NumberValue >= 0 && n.NumberValue < 1<<32) {
				return nil
			}
			return &LimitOverride{Requests: uint32(n.NumberValue), Unit: typev3.RateLimitUnit(unit)}
		}, nil
	}
	return nil, errUnsupported
}

// compileHitsAddend compiles hits_addend. It returns nil if h is nil.
func (c *compiler) compileHitsAddend(h *routev3.RateLimit_HitsAddend) (*rateLimitRequestCost, error) {
	if h == nil {
		return nil, nil
	}
	if (h.GetNumber() != nil) == (h.GetFormat() != "") {
		return nil, errors.New("either number or format must be set")
	}
	out := &rateLimitRequestCost{fixedCost: h.GetNumber().GetValue(), subtractsHits: h.GetIsNegativeHits()}
	if h.GetFormat() != "" {
		o := c.opt.Format
		// Treat an unsupported operator as an error, because a missing count
		// would disable the limit.
		o.Report = nil
		var err error
		if out.costFormatString, err = format.Compile(h.GetFormat(), o); err != nil {
			return nil, wrapFieldError("format", fmt.Errorf("%w (%w)", err, errUnsupported))
		}
	}
	return out, nil
}
