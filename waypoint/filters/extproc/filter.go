// Package extproc lets a service of the user's look at requests and answers, and change them: an external processor.
//
// What it does: opens a stream to the service for each request, and tells it what the processing mode says of the head, the body and the trailers of the
// request and of its answer. Each part waits until the service has said what becomes of it; a streamed body goes on piece by piece. The service may answer the
// client itself. Where it fails, so does the request, unless failure_mode_allow is set.
//
//	filter.go        the configuration, and where the request and the answer come by
//	mode.go          which parts the service sees
//	conversation.go  the stream: who sends, who waits for what
//	look.go          one message, from its head to its trailers
//	flow.go          a body that is streamed
//	change.go        what the service wants changed
//	observe.go       a service that only listens
//	overhttp.go      a service that is asked over HTTP
//
// Configured by: envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor, and ExtProcPerRoute at routes; fields/fields.txt has the fields. The service is a
// cluster of the configuration, or an address (google_grpc).
//
// Refuses: google_grpc with credentials, the body mode GRPC, a processing_request_modifier, and modes that Envoy refuses.
//
// Writes: what the service changes; dynamic metadata, where metadata_options allow it; answers with the service's details, or with
// ext_proc_error_…; counters http.<prefix>.ext_proc.*.
//
// # Differences from Envoy
//
// A service may not set headers that frame a message, save the content-length of a body that it has seen whole. A service that ends its stream in the middle of
// a body that it has been given in the mode FULL_DUPLEX_STREAMED ends the message: what it has not given back is lost.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package extproc

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	rulesv3 "github.com/envoyproxy/go-control-plane/envoy/config/common/mutation_rules/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
)

// Envoy's defaults: how long the service may take for an answer, and for the end of its stream when it only listens.
const (
	defaultTimeout  = 200 * time.Millisecond
	defaultDeferred = 5 * time.Second
)

// HTTP returns the compiler.
func HTTP(parts deps.Parts) filter.Compiler[filter.HTTP] {
	o := parts.WithDefaults()
	if o.Routes.Format.CEL == nil { // attributes are compiled in an environment that knows no node
		o.Routes.Format.CEL = cel.NewEnv(nil)
	}
	out := filter.Counting(func(base string, name filter.Named, c *extprocv3.ExternalProcessor) (filter.HTTP, error) {
		return compile(base, name, c, o)
	})
	return filter.WithRoutes(out, func(c *extprocv3.ExtProcPerRoute) (any, error) { return compileRoute(c, o) })
}

// settings are what a route may overrule.
type settings struct {
	service  *rpc.Service // nil: it is asked over HTTP
	mode     mode
	failOpen bool

	tell, take []string         // namespaces of dynamic metadata that the service gets, and that it may write
	attributes [2]attributes    // by side
	overHTTP   *rpc.HTTPService // nil: over gRPC
}

type httpFilter struct {
	*deps.Parts
	settings
	filter.Named
	filter.Noted

	timeout, longest time.Duration // message_timeout, max_message_timeout
	deferred         time.Duration // deferred_close_timeout
	errorStatus      int
	early            bool // send_body_without_waiting_for_header_response
	observes         bool
	noReplies        bool // disable_immediate_response
	keepLength       bool // allow_content_length_header
	rerouting        extprocv3.ExternalProcessor_RouteCacheAction
	overrides        bool // allow_mode_override
	allowed          []mode

	rules           *callout.Rules
	shown, withheld route.Names // forward_rules

	count func(what string)
}

func compile(base string, name filter.Named, c *extprocv3.ExternalProcessor, o *deps.Parts) (*httpFilter, error) {
	f := &httpFilter{
		Parts: o, Named: name, longest: c.GetMaxMessageTimeout().AsDuration(),
		errorStatus: http.StatusInternalServerError, early: c.GetSendBodyWithoutWaitingForHeaderResponse(), observes: c.GetObservabilityMode(),
		noReplies: c.GetDisableImmediateResponse(), keepLength: c.GetAllowContentLengthHeader(), overrides: c.GetAllowModeOverride(),
		rerouting: c.GetRouteCacheAction(),
		timeout:   xdsvalue.Duration(c.GetMessageTimeout(), defaultTimeout), deferred: xdsvalue.Duration(c.GetDeferredCloseTimeout(), defaultDeferred),
		settings: settings{
			failOpen: c.GetFailureModeAllow(), tell: c.GetMetadataOptions().GetForwardingNamespaces().GetUntyped(),
			take: c.GetMetadataOptions().GetReceivingNamespaces().GetUntyped(),
		},
	}
	if s := int(c.GetStatusOnError().GetCode()); s >= http.StatusBadRequest && s <= 599 {
		f.errorStatus = s
	}
	if c.GetDisableClearRouteCache() {
		if f.rerouting != extprocv3.ExternalProcessor_DEFAULT {
			return nil, errors.New("disable_clear_route_cache and route_cache_action may not both be set")
		}
		f.rerouting = extprocv3.ExternalProcessor_RETAIN
	}
	if c.GetProcessingRequestModifier() != nil {
		return nil, errors.New("processing_request_modifier: not supported; the external processor would receive different input")
	}
	if err := f.compileService(c); err != nil {
		return nil, err
	}
	return f, f.compileRest(base, c)
}

func (f *httpFilter) compileService(c *extprocv3.ExternalProcessor) (err error) {
	switch {
	case c.GetGrpcService() != nil && c.GetHttpService() != nil:
		return errors.New("grpc_service and http_service may not both be set")
	case c.GetGrpcService() != nil:
		f.service, err = rpc.NewService(c.GetGrpcService())
	case c.GetHttpService() != nil:
		f.overHTTP, err = rpc.NewHTTPService(c.GetHttpService().GetHttpService())
	default:
		err = errors.New("grpc_service or http_service is required")
	}
	if err != nil {
		return err
	}
	if f.mode, err = newMode(c.GetProcessingMode()); err != nil {
		return fmt.Errorf("processing_mode.%w", err)
	}
	if f.overHTTP != nil && !f.mode.headsOnly() {
		return errors.New("http_service: only headers can be sent over HTTP, but processing_mode includes bodies or trailers")
	}
	if f.observes && (f.mode[ofRequest].duplex() || f.mode[ofAnswer].duplex()) {
		return errors.New("observability_mode: cannot be combined with FULL_DUPLEX_STREAMED")
	}
	for _, m := range c.GetAllowedOverrideModes() {
		allowed, err := newMode(m)
		if err != nil {
			return fmt.Errorf("allowed_override_modes.%w", err)
		}
		f.allowed = append(f.allowed, allowed)
	}
	return nil
}

func (f *httpFilter) compileRest(base string, c *extprocv3.ExternalProcessor) (err error) {
	if f.rules, err = callout.NewRules(cmp.Or(c.GetMutationRules(), &rulesv3.HeaderMutationRules{})); err != nil { // none: Envoy's defaults, not everything
		return fmt.Errorf("mutation_rules.%w", err)
	}
	forward := c.GetForwardRules()
	if f.shown, err = route.CompileNames(forward.GetAllowedHeaders()); err != nil {
		return fmt.Errorf("forward_rules.allowed_headers.%w", err)
	}
	if f.withheld, err = route.CompileNames(forward.GetDisallowedHeaders()); err != nil {
		return fmt.Errorf("forward_rules.disallowed_headers.%w", err)
	}
	if f.attributes, f.Noted, err = newAttributes(f.Routes.Format.CEL, c.GetRequestAttributes(), c.GetResponseAttributes()); err != nil {
		return err
	}
	base += "ext_proc."
	if c.GetStatPrefix() != "" {
		base += c.GetStatPrefix() + "."
	}
	f.count = func(what string) { f.Stats.EnvoyCounter(base + what).Inc() }
	return nil
}

// perRoute is an ExtProcPerRoute.
type perRoute struct {
	over     *extprocv3.ExtProcOverrides
	disabled bool
	initial  []string
	// compiled are those of the overrides that cannot be used as they are.
	compiled settings
}

func compileRoute(c *extprocv3.ExtProcPerRoute, o *deps.Parts) (_ any, err error) {
	r := &perRoute{over: c.GetOverrides(), disabled: c.GetDisabled()}
	if r.over.GetProcessingRequestModifier() != nil {
		return nil, errors.New("overrides.processing_request_modifier: not supported; the external processor would receive different input")
	}
	if r.compiled.mode, err = newMode(r.over.GetProcessingMode()); err != nil {
		return nil, fmt.Errorf("overrides.processing_mode.%w", err)
	}
	if s := r.over.GetGrpcService(); s != nil {
		if r.compiled.service, err = rpc.NewService(s); err != nil {
			return nil, fmt.Errorf("overrides.grpc_service.%w", err)
		}
	}
	for _, h := range r.over.GetGrpcInitialMetadata() {
		r.initial = append(r.initial, strings.ToLower(h.GetKey()), callout.Text(h)) // HTTP/2 has no capitals in names
	}
	r.compiled.attributes, _, err = newAttributes(o.Routes.Format.CEL, r.over.GetRequestAttributes(), r.over.GetResponseAttributes())
	return r, err
}

// of returns what holds for a request; nil: its route has switched the filter off.
func (f *httpFilter) of(x *filter.Exchange) *settings {
	nearest, ok := x.PerRoute(f.Name()).(*perRoute)
	switch {
	case !ok:
		return &f.settings
	case nearest.disabled:
		return nil
	}
	s := f.settings
	var initial [][]string
	for _, c := range route.ConfigsOf(x, f.Name()) { // as in Envoy, a route overrules only what it names of what its virtual host says
		switch r, ok := c.(*perRoute); {
		case !ok:
		case r.disabled:
			s, initial = f.settings, nil
		default:
			r.overrule(&s)
			initial = append(initial, r.initial)
		}
	}
	for _, metadata := range initial {
		if len(metadata) > 0 && s.service != nil {
			s.service = s.service.With(metadata)
		}
	}
	return &s
}

func (r *perRoute) overrule(s *settings) {
	if r.over.GetProcessingMode() != nil {
		s.mode = r.compiled.mode
	}
	s.service = cmp.Or(r.compiled.service, s.service)
	s.failOpen = xdsvalue.Or(r.over.GetFailureModeAllow(), s.failOpen)
	if n := r.over.GetMetadataOptions().GetForwardingNamespaces(); n != nil {
		s.tell = n.GetUntyped()
	}
	if n := r.over.GetMetadataOptions().GetReceivingNamespaces(); n != nil {
		s.take = n.GetUntyped()
	}
	for k, a := range r.compiled.attributes {
		if len(a) > 0 {
			s.attributes[k] = a
		}
	}
}

// Request shows the service the request.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	s := f.of(x)
	if s == nil || s.mode.nothing() {
		return filter.Continue
	}
	c := f.begin(s, x)
	action := c.look(ofRequest, x.Request)
	if action == filter.Continue && !c.done() {
		f.Services.Note("the external processor", c.target(), false, nil)
	}
	return action
}

func (f *httpFilter) begin(s *settings, x *filter.Exchange) *conversation {
	c := converse(f, s, x)
	x.SetLocal(f, c)
	x.OnEnd(c.close)
	return c
}

// ResponseAlone implements [filter.Bystander].
func (f *httpFilter) ResponseAlone(x *filter.Exchange) {
	if s := f.of(x); s != nil && !s.mode[ofAnswer].nothing() {
		f.begin(s, x)
		f.Response(x)
	}
}

// Response shows it the answer.
func (f *httpFilter) Response(x *filter.Exchange) {
	if c, ok := x.Local(f).(*conversation); ok && !c.done() {
		c.look(ofAnswer, x.Response)
	}
}
