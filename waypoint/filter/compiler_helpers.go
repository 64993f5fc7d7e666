package filter

import (
	"fmt"

	"google.golang.org/protobuf/proto"
)

// ConfigAs converts a filter's configuration to the message type M. It returns
// an error if config has another type or fails its Validate method.
func ConfigAs[M proto.Message](config proto.Message) (M, error) {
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

// NewCompiler returns a [Compiler] that converts a filter's configuration to M,
// validates it and passes it to compile.
func NewCompiler[M proto.Message, F any](compile func(name Named, c M) (F, error)) Compiler[F] {
	return Compiler[F]{New: func(name string, config proto.Message) (f F, _ error) {
		c, err := ConfigAs[M](config)
		if err != nil {
			return f, err
		}
		return compile(Named(name), c)
	}}
}

// NewCompilerWithStatPrefix returns a [Compiler] for an HTTP filter that has
// separate counters for each HTTP connection manager. It converts the
// configuration to M, validates it and passes it to the function compile. That
// function also receives the prefix of the counter names, for example
// "http.inbound.".
func NewCompilerWithStatPrefix[M proto.Message](
	compile func(stats string, name Named, c M) (HTTP, error),
) Compiler[HTTP] {
	in := func(prefix, name string, config proto.Message) (HTTP, error) {
		c, err := ConfigAs[M](config)
		if err != nil {
			return nil, err
		}
		if prefix != "" {
			prefix += "."
		}
		return compile("http."+prefix, Named(name), c)
	}
	return Compiler[HTTP]{
		New:               func(name string, config proto.Message) (HTTP, error) { return in("", name, config) },
		NewWithStatPrefix: in,
	}
}

// WithPerRouteConfig returns a copy of the compiler k that also supports
// per-route configuration. The function compile builds a value from each
// route's configuration, and [Callbacks.PerRoute] returns that value.
func WithPerRouteConfig[M proto.Message, R any](k Compiler[HTTP], compile func(c M) (R, error)) Compiler[HTTP] {
	k.NewPerRouteConfig = func(config proto.Message) (any, error) {
		c, err := ConfigAs[M](config)
		if err != nil {
			return nil, err
		}
		return compile(c)
	}
	return k
}

// PerRouteConfigOr returns the named filter's per-route configuration for the
// request x. If the request's route has no configuration of type T for that
// filter, it returns the given fallback value.
func PerRouteConfigOr[T any](x *Exchange, name string, fallback T) T {
	if perRoute, ok := x.PerRoute(name).(T); ok {
		return perRoute
	}
	return fallback
}
