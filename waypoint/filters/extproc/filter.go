// Package extproc implements Envoy's external processing filter, which lets a
// user's service inspect and modify requests and responses.
//
// The filter opens one stream to the external processor for each request. It
// sends the headers, body and trailers of the request and the response, as
// selected by the processing mode. Each part is held until the processor has
// responded, and a streamed body is forwarded chunk by chunk. The processor may
// also respond to the client itself. If the processor fails, the request fails
// unless failure_mode_allow is set. Except in observability_mode, that setting
// does not apply to a message that cannot be sent because of its content.
//
//	filter.go              configuration and filter entry points
//	processing_mode.go     processing modes
//	processor_session.go   the stream to the processor, and timeouts
//	process_message.go     processing of one message, from headers to trailers
//	streamed_body.go       streamed bodies
//	mutations.go           header and body mutations, and attributes
//	observability_mode.go  observability_mode
//	http.go                processors that are called over HTTP
//
// The filter is configured by
// envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor, and by
// ExtProcPerRoute on routes. xdsfields/fields.txt lists the supported fields. The
// processor is a configured cluster, or an address (google_grpc).
//
// The filter chain fails closed on google_grpc with credentials, the body mode
// GRPC, a processing_request_modifier, and modes that Envoy rejects.
//
// The filter writes the processor's mutations, dynamic metadata if
// metadata_options allows it, local replies with the processor's details or
// with ext_proc_error_*, and the counters http.<prefix>.ext_proc.*.
//
// # Differences from Envoy
//
// A processor may not set framing headers, except the content-length of a body
// that it has seen in full. If a processor closes its stream in the middle of a
// FULL_DUPLEX_STREAMED body, the message is aborted, because the bytes that the
// processor has not returned are lost.
package extproc

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	rulesv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/mutation_rules/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
)

// These are Envoy's defaults for message_timeout, which limits the wait for
// each response, and for deferred_close_timeout, which limits the wait for the
// end of the stream in observability_mode.
const (
	defaultMessageTimeout       = 200 * time.Millisecond
	defaultDeferredCloseTimeout = 5 * time.Second
)

// NewHTTPCompiler returns the compiler for the ext_proc HTTP filter.
func NewHTTPCompiler(parts deps.Deps) filter.ConfigCompiler[filter.HTTPFilter] {
	o := parts.WithDefaults()
	if o.RouteOptions.Format.CEL == nil { // an environment without node attributes
		o.RouteOptions.Format.CEL = cel.NewEnv(nil)
	}
	out := filter.NewCompilerWithStatPrefix(
		func(base string, name filter.Named, c *extprocv3.ExternalProcessor) (filter.HTTPFilter, error) {
			return compile(base, name, c, o)
		})
	return filter.WithPerRouteConfig(out, func(c *extprocv3.ExtProcPerRoute) (any, error) { return compileRoute(c, o) })
}

// routeOverridableSettings holds the configuration that a route can override.
type routeOverridableSettings struct {
	grpcService    *rpc.GRPCService // nil if httpService is set
	processingMode processingMode
	failOpen       bool

	// forwardedMetadataNamespaces and receivedMetadataNamespaces are the
	// dynamic metadata namespaces that the processor receives and that it may
	// write.
	forwardedMetadataNamespaces, receivedMetadataNamespaces []string
	attributes                                              [2]celAttributePrograms // by direction
	// nil for a gRPC processor.
	httpService *rpc.HTTPService
}

type httpFilter struct {
	*deps.Deps
	routeOverridableSettings
	filter.Named
	filter.ConfigWarningList

	messageTimeout, maxMessageTimeout time.Duration
	deferredCloseTimeout              time.Duration
	errorStatus                       int
	eagerBody                         bool
	observabilityMode                 bool
	disableImmediateResponse          bool
	allowContentLengthHeader          bool
	routeCacheAction                  extprocv3.ExternalProcessor_RouteCacheAction
	allowModeOverride                 bool
	allowedModes                      []processingMode

	mutationRules                     *callout.MutationRules
	allowedHeaders, disallowedHeaders route.NameMatcher // forward_rules

	incCounter func(counter string)
}

func compile(base string, name filter.Named, c *extprocv3.ExternalProcessor, o *deps.Deps) (*httpFilter, error) {
	f := &httpFilter{
		Deps:                     o,
		Named:                    name,
		maxMessageTimeout:        c.GetMaxMessageTimeout().AsDuration(),
		errorStatus:              http.StatusInternalServerError,
		eagerBody:                c.GetSendBodyWithoutWaitingForHeaderResponse(),
		observabilityMode:        c.GetObservabilityMode(),
		disableImmediateResponse: c.GetDisableImmediateResponse(),
		allowContentLengthHeader: c.GetAllowContentLengthHeader(),
		allowModeOverride:        c.GetAllowModeOverride(),
		routeCacheAction:         c.GetRouteCacheAction(),
		messageTimeout:           xdsvalue.DurationOr(c.GetMessageTimeout(), defaultMessageTimeout),
		deferredCloseTimeout:     xdsvalue.DurationOr(c.GetDeferredCloseTimeout(), defaultDeferredCloseTimeout),
		routeOverridableSettings: routeOverridableSettings{
			failOpen:                    c.GetFailureModeAllow(),
			forwardedMetadataNamespaces: c.GetMetadataOptions().GetForwardingNamespaces().GetUntyped(),
			receivedMetadataNamespaces:  c.GetMetadataOptions().GetReceivingNamespaces().GetUntyped(),
		},
	}
	if s := int(c.GetStatusOnError().GetCode()); s >= http.StatusBadRequest && s <= 599 {
		f.errorStatus = s
	}
	if c.GetDisableClearRouteCache() {
		if f.routeCacheAction != extprocv3.ExternalProcessor_DEFAULT {
			return nil, errors.New("disable_clear_route_cache and route_cache_action may not both be set")
		}
		f.routeCacheAction = extprocv3.ExternalProcessor_RETAIN
	}
	if c.GetProcessingRequestModifier() != nil {
		return nil, errors.New(
			"processing_request_modifier: not supported; the external processor would receive different input")
	}
	if err := f.compileService(c); err != nil {
		return nil, err
	}
	return f, f.initHeaderRulesAndCounters(base, c)
}

func (f *httpFilter) compileService(c *extprocv3.ExternalProcessor) (err error) {
	switch {
	case c.GetGrpcService() != nil && c.GetHttpService() != nil:
		return errors.New("grpc_service and http_service may not both be set")
	case c.GetGrpcService() != nil:
		f.grpcService, err = rpc.NewService(c.GetGrpcService())
	case c.GetHttpService() != nil:
		f.httpService, err = rpc.NewHTTPService(c.GetHttpService().GetHttpService())
	default:
		err = errors.New("grpc_service or http_service is required")
	}
	if err != nil {
		return err
	}
	if f.processingMode, err = newProcessingMode(c.GetProcessingMode()); err != nil {
		return fmt.Errorf("processing_mode.%w", err)
	}
	if f.httpService != nil && !f.processingMode.sendsOnlyHeaders() {
		return errors.New(
			"http_service: only headers can be sent over HTTP, but processing_mode includes bodies or trailers")
	}
	if f.observabilityMode && (f.processingMode[dirRequest].isDuplex() || f.processingMode[dirResponse].isDuplex()) {
		return errors.New("observability_mode: cannot be combined with FULL_DUPLEX_STREAMED")
	}
	for _, m := range c.GetAllowedOverrideModes() {
		allowed, err := newProcessingMode(m)
		if err != nil {
			return fmt.Errorf("allowed_override_modes.%w", err)
		}
		f.allowedModes = append(f.allowedModes, allowed)
	}
	return nil
}

func (f *httpFilter) initHeaderRulesAndCounters(base string, c *extprocv3.ExternalProcessor) (err error) {
	// Without mutation_rules, Envoy's default restrictions apply.
	f.mutationRules, err = callout.NewMutationRules(cmp.Or(c.GetMutationRules(), &rulesv3.HeaderMutationRules{}))
	if err != nil {
		return fmt.Errorf("mutation_rules.%w", err)
	}
	forward := c.GetForwardRules()
	if f.allowedHeaders, err = route.CompileNameMatcher(forward.GetAllowedHeaders()); err != nil {
		return fmt.Errorf("forward_rules.allowed_headers.%w", err)
	}
	if f.disallowedHeaders, err = route.CompileNameMatcher(forward.GetDisallowedHeaders()); err != nil {
		return fmt.Errorf("forward_rules.disallowed_headers.%w", err)
	}
	f.attributes, f.ConfigWarningList, err = compileAttributes(f.RouteOptions.Format.CEL,
		c.GetRequestAttributes(),
		c.GetResponseAttributes())
	if err != nil {
		return err
	}
	base += "ext_proc."
	if c.GetStatPrefix() != "" {
		base += c.GetStatPrefix() + "."
	}
	f.incCounter = func(counter string) { f.Stats.EnvoyCounter(base + counter).Inc() }
	return nil
}

// routeConfig is a compiled ExtProcPerRoute.
type routeConfig struct {
	overrides       *extprocv3.ExtProcOverrides
	disabled        bool
	initialMetadata []string
	// overriddenSettings holds the overrides that need compiling: the mode, the
	// service and the attributes.
	overriddenSettings routeOverridableSettings
}

func compileRoute(c *extprocv3.ExtProcPerRoute, o *deps.Deps) (_ any, err error) {
	r := &routeConfig{overrides: c.GetOverrides(), disabled: c.GetDisabled()}
	if r.overrides.GetProcessingRequestModifier() != nil {
		return nil, errors.New("overrides.processing_request_modifier: not supported; the external processor would receive different input")
	}
	if r.overriddenSettings.processingMode, err = newProcessingMode(r.overrides.GetProcessingMode()); err != nil {
		return nil, fmt.Errorf("overrides.processing_mode.%w", err)
	}
	if s := r.overrides.GetGrpcService(); s != nil {
		if r.overriddenSettings.grpcService, err = rpc.NewService(s); err != nil {
			return nil, fmt.Errorf("overrides.grpc_service.%w", err)
		}
	}
	for _, h := range r.overrides.GetGrpcInitialMetadata() {
		// HTTP/2 header names are lower case.
		r.initialMetadata = append(r.initialMetadata, strings.ToLower(h.GetKey()), callout.HeaderValue(h))
	}
	r.overriddenSettings.attributes, _, err = compileAttributes(o.RouteOptions.Format.CEL,
		r.overrides.GetRequestAttributes(),
		r.overrides.GetResponseAttributes())
	return r, err
}

// settingsFor returns the settings for the request x, with its per-route
// overrides applied. It returns nil if the route disables the filter.
func (f *httpFilter) settingsFor(x *filter.Exchange) *routeOverridableSettings {
	nearest, ok := x.PerRouteFilterConfig(f.Name()).(*routeConfig)
	switch {
	case !ok:
		return &f.routeOverridableSettings
	case nearest.disabled:
		return nil
	}
	s := f.routeOverridableSettings
	var initial [][]string
	// As in Envoy, a route overrides only the virtual host's settings that it
	// specifies.
	for _, c := range route.FilterConfigs(x, f.Name()) {
		r, ok := c.(*routeConfig)
		switch {
		case !ok:
		case r.disabled:
			s = f.routeOverridableSettings
			initial = nil
		default:
			r.overrideFilterSettings(&s)
			initial = append(initial, r.initialMetadata)
		}
	}
	for _, metadata := range initial {
		if len(metadata) > 0 && s.grpcService != nil {
			s.grpcService = s.grpcService.WithInitialMetadata(metadata)
		}
	}
	return &s
}

func (r *routeConfig) overrideFilterSettings(s *routeOverridableSettings) {
	if r.overrides.GetProcessingMode() != nil {
		s.processingMode = r.overriddenSettings.processingMode
	}
	s.grpcService = cmp.Or(r.overriddenSettings.grpcService, s.grpcService)
	s.failOpen = xdsvalue.ValueOr(r.overrides.GetFailureModeAllow(), s.failOpen)
	if n := r.overrides.GetMetadataOptions().GetForwardingNamespaces(); n != nil {
		s.forwardedMetadataNamespaces = n.GetUntyped()
	}
	if n := r.overrides.GetMetadataOptions().GetReceivingNamespaces(); n != nil {
		s.receivedMetadataNamespaces = n.GetUntyped()
	}
	for k, a := range r.overriddenSettings.attributes {
		if len(a) > 0 {
			s.attributes[k] = a
		}
	}
}

// Request implements [filter.HTTPFilter]. It sends the request to the processor
// and applies the processor's response.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := f.settingsFor(x)
	if s == nil || s.processingMode.isProcessingDisabled() {
		return filter.Continue
	}
	x.Remember(x.Request)
	se := f.startSession(s, x)
	action := se.sendAndApply(dirRequest, x.Request)
	if action == filter.Continue && !se.isStopped() {
		f.Outages.RecordCall("the external processor", se.clusterName(), false, nil)
	}
	return action
}

func (f *httpFilter) startSession(s *routeOverridableSettings, x *filter.Exchange) *session {
	se := newProcessorSession(f, s, x)
	x.SetPrivateData(f, se)
	x.OnEnd(se.close)
	return se
}

// OnLocalReply implements [filter.LocalReplyObserver].
func (f *httpFilter) OnLocalReply(x *filter.Exchange) {
	if s := f.settingsFor(x); s != nil && !s.processingMode[dirResponse].sendsNothing() {
		f.startSession(s, x)
		f.Response(x)
	}
}

// Response implements [filter.ResponseFilter]. It sends the response to the
// processor and applies the processor's changes.
func (f *httpFilter) Response(x *filter.Exchange) {
	if se, ok := x.PrivateData(f).(*session); ok && !se.isStopped() {
		x.Remember(x.Response)
		se.sendAndApply(dirResponse, x.Response)
	}
}

// Finish implements [filter.RequestEndObserver]. It reports a failure during a
// streamed body, whose goroutine cannot use x.
func (f *httpFilter) Finish(x *filter.Exchange) {
	if se, ok := x.PrivateData(f).(*session); ok {
		se.recordFailOpen(x)
	}
}
