package filter

import (
	"fmt"

	"google.golang.org/protobuf/proto"
)

// ValidateConfig converts a filter's configuration to the message type M. It
// returns an error if config has another type or fails its Validate method.
func ValidateConfig[M proto.Message](config proto.Message) (M, error) {
	c, ok := config.(M)
	if !ok {
		return c, fmt.Errorf("the filter configuration has type %T instead of %s", config,
			c.ProtoReflect().Descriptor().FullName())
	}
	if v, ok := config.(interface{ Validate() error }); ok {
		return c, v.Validate()
	}
	return c, nil
}

// NewCompiler returns a [ConfigCompiler] that converts a filter's configuration
// to M, validates it and passes it to compile.
func NewCompiler[M proto.Message, F any](compile func(name Named, c M) (F, error)) ConfigCompiler[F] {
	return ConfigCompiler[F]{New: func(name string, config proto.Message) (f F, _ error) {
		c, err := ValidateConfig[M](config)
		if err != nil {
			return f, err
		}
		return compile(Named(name), c)
	}}
}

// NewCompilerWithStatPrefix returns a [ConfigCompiler] for an HTTP filter that
// has separate counters for each HTTP connection manager. It converts the
// configuration to M, validates it and passes it to the function compile. That
// function also receives the prefix of the counter names, for example
// "http.inbound.".
func NewCompilerWithStatPrefix[M proto.Message](
	compile func(stats string, name Named, c M) (HTTPFilter, error),
) ConfigCompiler[HTTPFilter] {
	in := func(prefix, name string, config proto.Message) (HTTPFilter, error) {
		c, err := ValidateConfig[M](config)
		if err != nil {
			return nil, err
		}
		if prefix != "" {
			prefix += "."
		}
		return compile("http."+prefix, Named(name), c)
	}
	return ConfigCompiler[HTTPFilter]{
		New:               func(name string, config proto.Message) (HTTPFilter, error) { return in("", name, config) },
		NewWithStatPrefix: in,
	}
}

// WithPerRouteConfig returns a copy of the compiler k that also supports
// per-route configuration. The function compile builds a value from each
// route's configuration, and [Callbacks.PerRouteFilterConfig] returns that
// value.
func WithPerRouteConfig[M proto.Message, R any](
	k ConfigCompiler[HTTPFilter], compile func(c M) (R, error),
) ConfigCompiler[HTTPFilter] {
	k.NewPerRouteConfig = func(config proto.Message) (any, error) {
		c, err := ValidateConfig[M](config)
		if err != nil {
			return nil, err
		}
		return compile(c)
	}
	return k
}

// PerRouteOr returns the named filter's per-route configuration for the request
// x. If the request's route has no configuration of type T for that filter, it
// returns the given fallback value.
func PerRouteOr[T any](x *Exchange, name string, fallback T) T {
	if perRoute, ok := x.PerRouteFilterConfig(name).(T); ok {
		return perRoute
	}
	return fallback
}
