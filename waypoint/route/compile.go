package route

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// Options holds the dependencies and settings of [Compile]. The zero value is
// usable.
type Options struct {
	// CompilePerRoute compiles the typed_per_filter_config entry for the named
	// filter. location is the entry's position, such as
	// "virtual_hosts[0].routes[1]". It returns nil, nil if the chain has no
	// such filter. An error makes the routes that the entry applies to fail
	// closed. If CompilePerRoute is nil, all entries are ignored.
	CompilePerRoute func(location, filter string, config *anypb.Any) (any, error)
	// Format configures the format operators in header values.
	Format format.Options
	// NodeCluster is the bootstrap's node.cluster. Rate limit descriptors use
	// it as source_cluster.
	NodeCluster string
	// SuppressEnvoyHeaders is the router's suppress_envoy_headers. If it is
	// true, rewrites do not add x-envoy-original-path or x-envoy-original-host.
	SuppressEnvoyHeaders bool
	// Checked is true if the caller has found no violation of the protobuf rules
	// and no unsupported field, so that Compile need not look for them again.
	Checked bool
}

// Compile compiles the route configuration rc.
//
// It returns an error if Envoy would also reject rc, for example because of an
// invalid regular expression, a duplicate domain, or weights that sum to zero.
// The error names the route configuration, virtual host, route and field.
//
// The returned notes list valid but unsupported fields by path. If ignoring
// such a field could allow or misroute a request, the affected routes also fail
// closed; see [Route.ConfigErr].
func Compile(rc *routev3.RouteConfiguration, o Options) (*Config, []string, error) {
	c := newCompiler(o)
	c.config = rc
	cfg, err := c.compile(rc)
	if err != nil {
		return nil, c.warnings, fmt.Errorf("route configuration %q: %w", rc.GetName(), err)
	}
	return cfg, c.warnings, nil
}

// Check returns the error that r by itself would cause in [Compile].
func Check(r *routev3.Route, o Options) error {
	_, err := newCompiler(o).compileRoute(r, "", nil, nil)
	return err
}

// failureSetting is the key in typed_per_filter_config under which a result of
// [Failing] has its reason, so that the reason survives serialization.
const failureSetting = "\x00failure"

// Failing returns a route that matches the same requests as r, and fails closed
// with the text of reason.
func Failing(r *routev3.Route, reason error) *routev3.Route {
	text, _ := anypb.New(wrapperspb.Bytes([]byte(reason.Error()))) // any bytes can be encoded
	return &routev3.Route{
		Name:                 r.GetName(),
		Match:                r.GetMatch(),
		Metadata:             r.GetMetadata(),
		Action:               &routev3.Route_DirectResponse{DirectResponse: &routev3.DirectResponseAction{Status: 500}},
		TypedPerFilterConfig: map[string]*anypb.Any{failureSetting: text},
	}
}

// compiler holds the state of one [Compile] call.
type compiler struct {
	editsResponse bool // some level modifies response headers
	opt           Options
	config        *routev3.RouteConfiguration
	warnings      []string
	seenWarnings  map[string]bool
	// routeErr is the reason why the current route fails closed. It accumulates
	// the errors found so far in the route, its virtual host and the route
	// configuration.
	routeErr error
}

func newCompiler(o Options) *compiler {
	// As in Envoy, an operator without a value does not write "-" to a header.
	o.Format.OmitEmpty = true
	return &compiler{opt: o, seenWarnings: map[string]bool{}}
}

// failRouteClosed makes the route that is being compiled fail closed with err.
// If a virtual host or route configuration is being compiled, all its routes
// fail closed. Compilation then continues.
func (c *compiler) failRouteClosed(err error) {
	c.routeErr = errors.Join(c.routeErr, err)
}

// warnIgnoredField records a warning that the given field is ignored, unless
// the same warning has already been recorded.
func (c *compiler) warnIgnoredField(field, reason string) {
	if n := field + ": " + reason; !c.seenWarnings[n] {
		c.seenWarnings[n] = true
		c.warnings = append(c.warnings, n)
	}
}

// errUnsupported is wrapped by errors about Envoy features that gowaypoint
// lacks. Such an error fails a route rather than the whole configuration.
var errUnsupported = errors.New("is not supported")

// failUnsupported keeps an unsupported feature from invalidating the whole
// route configuration. If err wraps errUnsupported, it makes only the affected
// routes fail closed, and returns nil. It returns any other error unchanged.
// path names the xDS field, for messages.
func (c *compiler) failUnsupported(path string, err error) error {
	if !errors.Is(err, errUnsupported) {
		return err
	}
	c.warnIgnoredField(path, err.Error()+"; matching requests are rejected")
	c.failRouteClosed(wrapFieldError(path, err))
	return nil
}

// wrapFieldError prefixes err with the name of a field. It returns nil if err
// is nil.
func wrapFieldError(field string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", field, err)
}

// indexedField returns the path of element i of a repeated field, such as
// "routes[2]".
func indexedField(field string, i int) string { return fmt.Sprintf("%s[%d]", field, i) }

// compileEachListElement compiles each element of list, which is the value of
// the named repeated field. It stops at the first error, and prefixes it with
// the element's path.
func compileEachListElement[M, C any](field string, list []M, compile func(M) (C, error)) ([]C, error) {
	out := make([]C, 0, len(list))
	for i, m := range list {
		c, err := compile(m)
		if err != nil {
			return nil, wrapFieldError(indexedField(field, i), err)
		}
		out = append(out, c)
	}
	return out, nil
}

// joinFieldPath appends field to the message path, which may be empty.
func joinFieldPath(path, field string) string {
	if path == "" {
		return field
	}
	return path + "." + field
}

func (c *compiler) compile(rc *routev3.RouteConfiguration) (*Config, error) {
	cfg := &Config{
		Name:                            rc.GetName(),
		MostSpecificHeaderMutationsWins: rc.GetMostSpecificHeaderMutationsWins(),
		AddOriginalHeaders:              !c.opt.SuppressEnvoyHeaders,
		IgnorePathParameters:            rc.GetIgnorePathParametersInPathMatching(),
		virtualHosts:                    virtualHostTable{ignorePort: rc.GetIgnorePortInHostMatching()},
	}
	for _, name := range rc.GetInternalOnlyHeaders() {
		cfg.InternalOnlyHeaders = append(cfg.InternalOnlyHeaders, strings.ToLower(name))
	}
	cfg.virtualHosts.vhostHeader = strings.ToLower(rc.GetVhostHeader())
	c.checkFields(rc.ProtoReflect(), "")
	err := c.compileSettings(&cfg.Scope, "", rc.GetRequestHeadersToAdd(), rc.GetRequestHeadersToRemove(),
		rc.GetResponseHeadersToAdd(), rc.GetResponseHeadersToRemove(), rc.GetTypedPerFilterConfig())
	if err != nil {
		return nil, err
	}
	for i, v := range rc.GetVirtualHosts() {
		host, err := c.compileVirtualHost(v, indexedField("virtual_hosts", i), cfg)
		if err != nil {
			return nil, fmt.Errorf("virtual host %q: %w", v.GetName(), err)
		}
		cfg.VirtualHosts = append(cfg.VirtualHosts, host)
	}
	cfg.ChangesResponses = c.editsResponse
	return cfg, nil
}

func (c *compiler) compileVirtualHost(v *routev3.VirtualHost, path string, cfg *Config) (*VirtualHost, error) {
	defer func(outer error) { c.routeErr = outer }(c.routeErr)
	host := &VirtualHost{
		Name:                   v.GetName(),
		Metadata:               v.GetMetadata(),
		Config:                 cfg,
		AttemptCountInRequest:  v.GetIncludeRequestAttemptCount(),
		AttemptCountInResponse: v.GetIncludeAttemptCountInResponse(),
		SendTimeoutRetryHeader: v.GetIncludeIsTimeoutRetryHeader(),
	}
	if len(v.GetDomains()) == 0 {
		return nil, errors.New("domains: must not be empty")
	}
	for _, d := range v.GetDomains() {
		if err := cfg.virtualHosts.add(d, host); err != nil {
			return nil, err
		}
	}
	c.checkFields(v.ProtoReflect(), path)
	err := c.compileSettings(&host.Scope, path, v.GetRequestHeadersToAdd(),
		v.GetRequestHeadersToRemove(),
		v.GetResponseHeadersToAdd(), v.GetResponseHeadersToRemove(), v.GetTypedPerFilterConfig())
	if err != nil {
		return nil, err
	}
	host.RateLimits, err = c.compileRateLimits(path, v.GetRateLimits())
	if err = c.failUnsupported(path, err); err != nil {
		return nil, err
	}
	if v.GetMatcher() != nil {
		// Routes defined through a matcher are not supported, so all requests
		// to the virtual host fail closed.
		host.Routes = []*Route{{VirtualHost: host, ConfigErr: c.routeErr}}
		return host, nil
	}
	for i, r := range v.GetRoutes() {
		compiled, err := c.compileRoute(r, indexedField(path+".routes", i), v, host)
		if err != nil {
			return nil, fmt.Errorf("route %d %q: %w", i, r.GetName(), err)
		}
		host.Routes = append(host.Routes, compiled)
	}
	if len(host.Routes) == 0 && c.routeErr != nil {
		host.Routes = []*Route{{VirtualHost: host, ConfigErr: c.routeErr}}
	}
	host.routeIndex = newRouteIndex(host.Routes)
	host.requireTLS(v.GetRequireTls())
	return host, nil
}

// requireTLS applies the require_tls setting. As in Envoy, it creates a route
// that redirects plaintext requests to HTTPS.
func (v *VirtualHost) requireTLS(want routev3.VirtualHost_TlsRequirementType) {
	if want == routev3.VirtualHost_NONE {
		return
	}
	v.requireTLSExternalOnly = want == routev3.VirtualHost_EXTERNAL_ONLY
	v.tlsRedirect = &Route{VirtualHost: v, Redirect: &Redirect{Status: 301, HTTPS: true}}
}

func (c *compiler) compileRoute(
	r *routev3.Route, path string, v *routev3.VirtualHost, host *VirtualHost,
) (*Route, error) {
	defer func(outer error) { c.routeErr = outer }(c.routeErr)
	if !c.opt.Checked {
		if err := r.Validate(); err != nil {
			return nil, err
		}
	}
	out := &Route{
		Name:               r.GetName(),
		Metadata:           r.GetMetadata(),
		VirtualHost:        host,
		Operation:          r.GetDecorator().GetOperation(),
		PropagateOperation: r.GetDecorator() != nil && xdsvalue.ValueOr(r.GetDecorator().GetPropagate(), true),
	}
	if out.PropagateOperation && !isSafeHeaderValue(out.Operation) {
		c.warnIgnoredField(path+".decorator.operation", "is not sent in a header, because it has a line break or NUL")
		out.PropagateOperation = false
	}
	if setting := r.GetTypedPerFilterConfig()[failureSetting]; setting != nil {
		var reason wrapperspb.BytesValue
		_ = setting.UnmarshalTo(&reason) // the route fails closed in any case
		c.warnIgnoredField(path, string(reason.GetValue())+"; matching requests are rejected")
		c.failRouteClosed(&MistakeError{Err: errors.New(string(reason.GetValue()))})
	}
	c.checkFields(r.ProtoReflect(), path)
	if err := c.compileMatch(&out.Match, r.GetMatch(), path+".match"); err != nil {
		return nil, wrapFieldError("match", err)
	}
	err := c.compileSettings(&out.Scope, path, r.GetRequestHeadersToAdd(), r.GetRequestHeadersToRemove(),
		r.GetResponseHeadersToAdd(), r.GetResponseHeadersToRemove(), r.GetTypedPerFilterConfig())
	if err != nil {
		return nil, err
	}
	switch action := r.GetAction().(type) {
	case *routev3.Route_Route:
		out.Forward, err = c.compileRouteAction(action.Route, path+".route", &out.Match, v)
		err = wrapFieldError("route", err)
	case *routev3.Route_Redirect:
		out.Redirect, err = c.compileRedirect(action.Redirect, path+".redirect", &out.Match)
		err = wrapFieldError("redirect", err)
	case *routev3.Route_DirectResponse:
		out.Direct, err = compileDirectResponse(action.DirectResponse)
		err = wrapFieldError("direct_response", err)
	default: // usually already reported by checkFields
		c.routeErr = cmp.Or(c.routeErr, errors.New(path+": the route has no supported action"))
	}
	out.ConfigErr = c.routeErr
	return out, err
}

// compileFraction returns the default value of a RuntimeFractionalPercent.
// Envoy's runtime overrides are not supported, so a runtime_key is ignored with
// a warning.
func (c *compiler) compileFraction(f *corev3.RuntimeFractionalPercent, path string) *Fraction {
	if key := f.GetRuntimeKey(); key != "" {
		c.warnIgnoredField(path+".runtime_key",
			fmt.Sprintf("Envoy runtime keys are not supported; using the default value of %q", key))
	}
	n, denominator := xdsvalue.Fraction(f.GetDefaultValue())
	return &Fraction{n, denominator}
}

// checkFields records a warning for each unsupported field that is set in m or
// in its nested route API messages. A field that is unsafe to ignore also makes
// the affected routes fail closed. It does not descend into virtual hosts and
// routes, which are checked separately.
func (c *compiler) checkFields(m protoreflect.Message, path string) {
	if c.opt.Checked {
		return
	}
	all, table := m.Descriptor().Fields(), xdsfields.Load()
	for i := range all.Len() {
		f := all.Get(i)
		if !m.Has(f) {
			continue
		}
		fieldPath, rule := joinFieldPath(path, string(f.Name())), table.RuleForField(f)
		switch {
		case rule.SupportLevel == xdsfields.FailClosed && rule.CompilerFailsClosed:
			// Other such fields fail the whole chain.
			c.warnIgnoredField(fieldPath, "is not supported; matching requests are rejected")
			c.failRouteClosed(errors.New(fieldPath + " is not supported"))
		case rule.SupportLevel == xdsfields.IgnoredAndReported:
			c.warnIgnoredField(fieldPath, "is not supported and is ignored")
		case rule.SupportLevel != xdsfields.Supported || rule.Nested, f.Name() == "virtual_hosts",
			f.Name() == "routes", f.IsMap(), !isEnvoyRouteProtoType(f.Message()):
		case f.IsList():
			list := m.Get(f).List()
			for k := range list.Len() {
				c.checkFields(list.Get(k).Message(), indexedField(fieldPath, k))
			}
		default:
			c.checkFields(m.Get(f).Message(), fieldPath)
		}
	}
}

func isEnvoyRouteProtoType(m protoreflect.MessageDescriptor) bool {
	return m != nil && strings.HasPrefix(string(m.FullName()), "envoy.config.route.v3.")
}
