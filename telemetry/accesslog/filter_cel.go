package accesslog

import (
	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	celv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/filters/cel/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
)

// compileExtensionFilter compiles a CEL filter, which istiod generates from
// accessLogging.filter.expression in a Telemetry resource. The filter is
// recognized by the type of its configuration. As in Envoy, a record is not
// logged if the expression fails to evaluate.
func compileExtensionFilter(f *accesslogv3.ExtensionFilter, o filterOptions) (recordFilter, error) {
	c := &celv3.ExpressionFilter{}
	if !f.GetTypedConfig().MessageIs(c) {
		o.reportUnsupported("filter.extension_filter %s (%s) is not supported; all requests are logged", f.GetName(),
			f.GetTypedConfig().GetTypeUrl())
		return matchAll, nil
	}
	if err := f.GetTypedConfig().UnmarshalTo(c); err != nil {
		return nil, err
	}
	program, err := o.celEnv.Compile(c.GetExpression())
	if err != nil {
		// Envoy would reject the listener. Logging too much is better than an
		// outage.
		o.reportUnsupported("%s%v; all requests are logged", configwarning.InvalidLogFilter, err)
		return matchAll, nil
	}
	for _, name := range program.Unavailable() {
		o.reportUnsupported("%sattribute %s %s and is always unset",
			configwarning.InvalidLogFilter, name, configwarning.IsUnsupported)
	}
	return program.Bool, nil
}
