// Package extauthz asks an authorization service whether a request may pass.
//
// What it does: AuthorizationPolicy with action CUSTOM. Where filter_enabled and filter_enabled_metadata hold, which for istiod's
// configuration means that a rule of such a policy matches, it describes the request to the service as the rest of policy sees it, after
// normalisation, and does what the service says. No answer is no permission: an error, a timeout, an answer that makes no sense, a client
// that left or a body that is too long lets nothing pass, unless failure_mode_allow is set, which is for failures of the service alone.
//
// Configured by: envoy.extensions.filters.http.ext_authz.v3.ExtAuthz, and ExtAuthzPerRoute at routes; fields/fields.txt has the fields. The
// service is a cluster of the configuration, over gRPC (envoy_grpc) or over HTTP, whose TLS and HBONE hold; or an address (google_grpc). There is no runtime: keys have
// their default value.
//
// Refuses: google_grpc with credentials, and what would keep from the service what it may decide by.
//
// Writes: response flag UAEX with details ext_authz_denied, ext_authz_error or ext_authz_invalid; what the service adds to request and
// response; dynamic metadata envoy.filters.http.ext_authz; Record.Authz and a line in the log; counters http.<prefix>.ext_authz.* and
// cluster.<the route's>.ext_authz.*: ok, denied, error, disabled, failure_mode_allowed, invalid. With shadow_mode every request passes; what
// would have been done is in filter state <the filter's name>.shadow, and in counters shadow_denied and shadow_error.
//
// # Safer than Envoy
//
// A service may change headers and query parameters, but not pseudo-headers, and nothing that would break a line: such an answer is refused,
// as validate_mutations does in Envoy. Fields that frame a message are left out. A request without a route is asked about too: a filter that
// comes later may find it one.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
)

// namespace is where the service's dynamic metadata goes.
const metadataNamespace = "envoy.filters.http.ext_authz"

// defaultTimeout is Envoy's for a call to the service. istiod sends ten minutes unless the provider says otherwise.
const defaultTimeout = 200 * time.Millisecond

// HTTP returns the compiler of the HTTP filter.
func HTTP(parts deps.Deps) filter.Compiler[filter.HTTP] {
	o := parts.WithDefaults()
	out := filter.NewStatsCompiler(func(base string, name filter.Named, c *authzv3.ExtAuthz) (filter.HTTP, error) {
		return compile(base, name, c, o)
	})
	return filter.WithPerRoute(out, func(c *authzv3.ExtAuthzPerRoute) (any, error) { return compileRoute(c, o) })
}

// bodySettings say how much of a body the service sees.
type bodySettings struct {
	limit        int // 0: nothing
	allowPartial bool
	packAsBytes  bool // pack_as_bytes
}

func newBodySettings(c *authzv3.BufferSettings) bodySettings {
	return bodySettings{int(c.GetMaxRequestBytes()), c.GetAllowPartialMessage(), c.GetPackAsBytes()}
}

type httpFilter struct {
	*baseFilter
	filter.NoteList
	service authzService
	body    bodySettings

	enabledFraction  callout.Fraction
	denyAtDisable    bool // deny_at_disable
	errorStatus      int
	addFailureHeader bool // failure_mode_allow_header_add

	attributes         attributeConfig
	validateMutations  bool // validate_mutations
	mutationRules      *callout.MutationRules
	clearRouteCache    bool // clear_route_cache
	clearRouteHeaders  map[string]bool
	ignoreMetadata     bool // enable_dynamic_metadata_ingestion is false
	maxDeniedBodyBytes int  // max_denied_response_body_bytes; 0: any

	counters counters
}

func compile(base string, name filter.Named, c *authzv3.ExtAuthz, o *deps.Deps) (*httpFilter, error) {
	if v := c.GetTransportApiVersion(); v != corev3.ApiVersion_V3 && c.GetGrpcService() != nil {
		return nil, fmt.Errorf("transport_api_version: must be V3, not %v", v)
	}
	f := &httpFilter{
		body:              newBodySettings(c.GetWithRequestBody()),
		enabledFraction:   callout.RuntimeFraction(c.GetFilterEnabled(), callout.AllRequests),
		denyAtDisable:     c.GetDenyAtDisable().GetDefaultValue().GetValue(),
		errorStatus:       statusOr(int(c.GetStatusOnError().GetCode()), http.StatusForbidden),
		addFailureHeader:  c.GetFailureModeAllowHeaderAdd(),
		validateMutations: c.GetValidateMutations(), clearRouteCache: c.GetClearRouteCache(),
		clearRouteHeaders:  lowercaseSet(c.GetClearRouteCacheHeaders()),
		ignoreMetadata:     !xdsvalue.Or(c.GetEnableDynamicMetadataIngestion(), true),
		maxDeniedBodyBytes: int(c.GetMaxDeniedResponseBodyBytes()),
		counters:           newCounters(o.Stats, base, c.GetStatPrefix()),
	}
	var err error
	if f.baseFilter, err = newBaseFilter(name, c, o); err != nil {
		return nil, err
	}
	if f.attributes, err = newAttributeConfig(c); err != nil {
		return nil, err
	}
	if f.mutationRules, err = callout.NewMutationRules(c.GetDecoderHeaderMutationRules()); err != nil {
		return nil, wrapFieldError("decoder_header_mutation_rules", err)
	}
	if f.service, f.NoteList, err = newService(c.GetGrpcService(), c.GetHttpService(), o); err == nil &&
		f.service == nil {
		err = errors.New("grpc_service or http_service is required")
	}
	return f, err
}

// perRoute is an ExtAuthzPerRoute.
type perRoute struct {
	filter.NoteList
	disabled    bool
	extensions  map[string]string
	disableBody bool
	body        *bodySettings // nil: the filter's
	service     authzService  // nil: the filter's
}

func compileRoute(c *authzv3.ExtAuthzPerRoute, o *deps.Deps) (any, error) {
	s := c.GetCheckSettings()
	r := &perRoute{
		disabled: c.GetDisabled(), extensions: s.GetContextExtensions(),
		disableBody: s.GetDisableRequestBodyBuffering(),
	}
	if b := s.GetWithRequestBody(); b != nil {
		if r.disableBody {
			return nil, errors.New(
				"check_settings: disable_request_body_buffering and with_request_body may not both be set")
		}
		settings := newBodySettings(b)
		r.body = &settings
	}
	var err error
	r.service, r.NoteList, err = newService(s.GetGrpcService(), s.GetHttpService(), o)
	return r, wrapFieldError("check_settings", err)
}

// service is who decides.
type authzService interface {
	// check asks about a request. An error is no answer; consult.ErrGone: nobody waits for one.
	check(x *filter.Exchange, f *httpFilter, q *checkInput) (*checkResult, error)
	// name is that of its cluster.
	clusterName() string
}

// newService compiles the one that is set; nil: neither is.
func newService(
	g *corev3.GrpcService, h *authzv3.HttpService, o *deps.Deps,
) (s authzService, notes []string, err error) {
	if g != nil {
		s, err = newGRPCService(g)
	} else if h != nil {
		s, notes, err = newHTTPService(h, o.Routes)
	}
	return s, notes, err
}

// statusOr is a status that an answer can have.
func statusOr(status, fallback int) int {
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

// wrap puts the name of a field before the error about something in it; nil stays.
func wrapFieldError(field string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s.%w", field, err)
}

// counters count under Envoy's names: of the connection manager, and by the cluster that the request would go to.
type counters struct {
	stats        *metrics.Stats
	base, prefix string
	disabled     *metrics.Counter // at hand: in a mesh that asks about few requests it counts all others
}

func newCounters(stats *metrics.Stats, base, prefix string) counters {
	c := counters{stats: stats, base: base, prefix: "ext_authz."}
	if prefix != "" {
		c.prefix += prefix + "."
	}
	c.disabled = stats.EnvoyCounter(c.base + c.prefix + "disabled")
	return c
}

// inc counts; a cluster of "" is none.
func (c *counters) inc(name, cluster string) {
	c.stats.EnvoyCounter(c.base + c.prefix + name).Inc()
	if cluster != "" {
		c.stats.Counter("cluster.{cluster_name}."+c.prefix+name, cluster).Inc()
	}
}
