// Package extauthz implements Envoy's external authorization filters, which
// enforce AuthorizationPolicies with the action CUSTOM.
//
// The filter is active if filter_enabled and filter_enabled_metadata match. In
// istiod's configuration, that means that a rule of a CUSTOM policy matches.
// The filter then sends the request to the authorization service as other
// policies see it, after normalization, and applies the decision. Without a
// decision, the request does not pass. That applies to an error, a timeout, an
// invalid response, a client disconnect, an oversized body and a check that
// cannot be sent because of its content. failure_mode_allow overrides this only
// for failures of the service.
//
// The HTTP filter is configured by
// envoy.extensions.filters.http.ext_authz.v3.ExtAuthz, and by ExtAuthzPerRoute
// on routes. xdsfields/fields.txt lists the supported fields. The service is
// either a configured cluster, which is called over gRPC (envoy_grpc) or HTTP
// with its TLS and HBONE settings, or an address (google_grpc). Envoy's runtime
// is not supported, so runtime keys have their default values.
//
// The filter chain fails closed on google_grpc with credentials, and on
// unsupported settings that would withhold information that the service may
// need for its decision.
//
// The filter writes:
//   - the response flag UAEX, with the details ext_authz_denied,
//     ext_authz_error or ext_authz_invalid
//   - the service's mutations of the request and the response
//   - dynamic metadata in envoy.filters.http.ext_authz
//   - Record.Authz and a log line
//   - the counters ok, denied, error, disabled, failure_mode_allowed and
//     invalid, under http.<prefix>.ext_authz and cluster.<route's
//     cluster>.ext_authz
//
// With shadow_mode, the service's decision is not enforced. It is stored in the
// filter state <filter name>.shadow, and counted in shadow_denied and
// shadow_error.
//
// # Safer than Envoy
//
// A service may change headers and query parameters. A response that changes a
// pseudo-header or contains a line break is rejected, as Envoy does with
// validate_mutations. Mutations of framing headers are ignored. A request
// without a route is checked too, because a later filter may find a route for
// it.
package extauthz

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
)

// metadataNamespace is the namespace of the dynamic metadata that the service
// returns.
const metadataNamespace = "envoy.filters.http.ext_authz"

// defaultTimeout is Envoy's default timeout for a call to the service. istiod
// sends ten minutes unless the provider specifies a timeout.
const defaultTimeout = 200 * time.Millisecond

// NewHTTPCompiler returns the compiler for the ext_authz HTTP filter.
func NewHTTPCompiler(parts deps.Deps) filter.ConfigCompiler[filter.HTTPFilter] {
	o := parts.WithDefaults()
	out := filter.NewCompilerWithStatPrefix(
		func(base string, name filter.Named, c *authzv3.ExtAuthz) (filter.HTTPFilter, error) {
			return compile(base, name, c, o)
		})
	return filter.WithPerRouteConfig(out, func(c *authzv3.ExtAuthzPerRoute) (any, error) { return compileRoute(c, o) })
}

// bodySettings determines how much of a request body is sent to the
// authorization service.
type bodySettings struct {
	maxBytes     int // in bytes; 0 sends no body
	allowPartial bool
	packAsBytes  bool
}

func newBodySettings(c *authzv3.BufferSettings) bodySettings {
	return bodySettings{int(c.GetMaxRequestBytes()), c.GetAllowPartialMessage(), c.GetPackAsBytes()}
}

type httpFilter struct {
	*baseFilter
	filter.ConfigWarningList
	service             authzService
	requestBodySettings bodySettings

	enabledFraction   callout.RequestFraction
	denyWhenDisabled  bool
	errorStatus       int
	addFailOpenHeader bool // failure_mode_allow_header_add

	authzRequestOptions   checkRequestConfig
	validateMutations     bool
	mutationRules         *callout.MutationRules
	clearRouteCache       bool
	rerouteHeaders        map[string]bool
	ignoreServiceMetadata bool // enable_dynamic_metadata_ingestion is false
	maxDeniedBodyBytes    int  // 0 means no limit

	counters filterCounters
}

func compile(base string, name filter.Named, c *authzv3.ExtAuthz, o *deps.Deps) (*httpFilter, error) {
	if v := c.GetTransportApiVersion(); v == corev3.ApiVersion_V2 && c.GetGrpcService() != nil { //nolint:staticcheck // rejected
		return nil, fmt.Errorf("transport_api_version: must be V3, not %v", v)
	}
	f := &httpFilter{
		requestBodySettings:   newBodySettings(c.GetWithRequestBody()),
		enabledFraction:       callout.RuntimeFraction(c.GetFilterEnabled(), callout.HundredPercent),
		denyWhenDisabled:      c.GetDenyAtDisable().GetDefaultValue().GetValue(),
		errorStatus:           validStatusOr(int(c.GetStatusOnError().GetCode()), http.StatusForbidden),
		addFailOpenHeader:     c.GetFailureModeAllowHeaderAdd(),
		validateMutations:     c.GetValidateMutations(),
		clearRouteCache:       c.GetClearRouteCache(),
		rerouteHeaders:        lowercaseSet(c.GetClearRouteCacheHeaders()),
		ignoreServiceMetadata: !xdsvalue.ValueOr(c.GetEnableDynamicMetadataIngestion(), true),
		maxDeniedBodyBytes:    int(c.GetMaxDeniedResponseBodyBytes()),
		counters:              newCounters(o.Stats, base, c.GetStatPrefix()),
	}
	var err error
	if f.baseFilter, err = newBaseFilter(name, c, o); err != nil {
		return nil, err
	}
	if f.authzRequestOptions, err = newCheckRequestConfig(c); err != nil {
		return nil, err
	}
	if f.mutationRules, err = callout.NewMutationRules(c.GetDecoderHeaderMutationRules()); err != nil {
		return nil, wrapFieldError("decoder_header_mutation_rules", err)
	}
	f.service, f.ConfigWarningList, err = newAuthzService(c.GetGrpcService(), c.GetHttpService(), o)
	if err == nil && f.service == nil {
		err = errors.New("grpc_service or http_service is required")
	}
	return f, err
}

// routeSettings is a compiled ExtAuthzPerRoute.
type routeSettings struct {
	filter.ConfigWarningList
	disabled            bool
	contextExtensions   map[string]string
	disableBody         bool
	requestBodySettings *bodySettings // nil selects the filter's settings
	service             authzService  // nil selects the filter's service
}

func compileRoute(c *authzv3.ExtAuthzPerRoute, o *deps.Deps) (any, error) {
	s := c.GetCheckSettings()
	r := &routeSettings{
		disabled:          c.GetDisabled(),
		contextExtensions: s.GetContextExtensions(),
		disableBody:       s.GetDisableRequestBodyBuffering(),
	}
	if b := s.GetWithRequestBody(); b != nil {
		if r.disableBody {
			return nil, errors.New(
				"check_settings: disable_request_body_buffering and with_request_body may not both be set")
		}
		settings := newBodySettings(b)
		r.requestBodySettings = &settings
	}
	var err error
	r.service, r.ConfigWarningList, err = newAuthzService(s.GetGrpcService(), s.GetHttpService(), o)
	return r, wrapFieldError("check_settings", err)
}

// An authzService is a client of an authorization service, over gRPC or HTTP.
type authzService interface {
	// check calls the service about the request x. It returns an error if there
	// is no usable response. The error is [callout.ErrAborted] if the request
	// was aborted during the call.
	check(x *filter.Exchange, f *httpFilter, q *authzCallParams) (*checkResult, error)
	// clusterName returns the name of the service's cluster.
	clusterName() string
}

// newAuthzService compiles the gRPC service g or the HTTP service h, whichever
// is set. It returns a nil service if neither is set.
func newAuthzService(
	g *corev3.GrpcService, h *authzv3.HttpService, o *deps.Deps,
) (s authzService, notes []string, err error) {
	if g != nil {
		s, err = newGRPCService(g)
	} else if h != nil {
		s, notes, err = newHTTPService(h, o.RouteOptions)
	}
	return s, notes, err
}

// validStatusOr returns status if it is a valid final HTTP status, and fallback
// otherwise.
func validStatusOr(status, fallback int) int {
	if status < http.StatusOK || status > 599 {
		return fallback
	}
	return status
}

func lowercaseSet(names []string) map[string]bool {
	if len(names) == 0 {
		return nil
	}
	s := map[string]bool{}
	for _, n := range names {
		s[strings.ToLower(n)] = true
	}
	return s
}

// wrapFieldError prefixes err with the name of the configuration field that it
// refers to. It returns nil if err is nil.
func wrapFieldError(field string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s.%w", field, err)
}

// filterCounters increments the filter's counters under Envoy's names, both for
// the connection manager and for the cluster of the request's route.
type filterCounters struct {
	stats                           *metrics.Stats
	hcmStatPrefix, filterStatPrefix string
	// disabledRequestCount is looked up in advance, because it counts every
	// request that no CUSTOM policy matches.
	disabledRequestCount *metrics.Counter
}

func newCounters(stats *metrics.Stats, base, prefix string) filterCounters {
	c := filterCounters{stats: stats, hcmStatPrefix: base, filterStatPrefix: "ext_authz."}
	if prefix != "" {
		c.filterStatPrefix += prefix + "."
	}
	c.disabledRequestCount = stats.EnvoyCounter(c.hcmStatPrefix + c.filterStatPrefix + "disabled")
	return c
}

// inc increments the named counter. Unless cluster is "", it also increments
// that cluster's counter.
func (c *filterCounters) inc(name, cluster string) {
	c.stats.EnvoyCounter(c.hcmStatPrefix + c.filterStatPrefix + name).Inc()
	if cluster != "" {
		c.stats.Counter("cluster.{cluster_name}."+c.filterStatPrefix+name, cluster).Inc()
	}
}
